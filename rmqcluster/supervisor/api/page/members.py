"""Renders the card that the status page shows for each member."""

from html import escape

from rmqcluster.cluster.core.logins import keeps_clients_out
from rmqcluster.cluster.core.progress import WorkProgress
from rmqcluster.cluster.status.format import duration, name, shown
from rmqcluster.cluster.status.model import MemberStatus, Status
from rmqcluster.cluster.status.progress_text import progress_words
from rmqcluster.supervisor.api.page.words import SIGNS


def card(member: MemberStatus, status: Status, ttl_seconds: float, *, is_linked: bool) -> str:
    """Return a member's card as an HTML list item. A fact that is unknown is marked as such, or left out.

    `is_linked` says whether to link to the member's addresses. `page.js` fills in the two empty spans, with the number
    of queues that the member leads and with its uptime.
    """
    level = _level(member, status)
    state = member.state or _running_in_words(member.running)
    state_and_version = ("HELD" if member.held else state, f"RabbitMQ {member.version}" if member.version else "")
    alarms = [alarm.partition(" ")[0] for alarm in status.alarms if alarm.endswith(f" {member.node}")]
    lines = [
        f"<b>{escape(name(member.node))}</b>{' <em>master</em>' if member.role == 'master' else ''}",
        escape(", ".join(filter(None, map(shown, state_and_version)))),
        *(f'<strong class="unavailable">{escape(alarm)} alarm: it blocks publishers</strong>' for alarm in alarms),
        *(escape(check.finding) for check in member.logins or () if check.has_failed),
        *(_progress(work) for work in status.progress if work.node == member.node),
        _heartbeat(member, status, ttl_seconds),
        f'<span data-kept="{level}" data-node="{escape(member.node)}"></span>',
        f'<span data-kept="{level}" data-uptime="{escape(member.node)}"></span>',
        _places(member, is_linked),
    ]
    text = "".join(f"<div>{line}</div>" for line in lines if line)
    return f'<li class="{level}"><i aria-hidden="true">{SIGNS[level]}</i>{text}</li>'


def _running_in_words(is_running: bool | None) -> str:
    if is_running is None:
        return "unknown"
    return "runs" if is_running else "does not run"


def _level(member: MemberStatus, status: Status) -> str:
    """Rate a member as healthy, degraded, unavailable or unknown, which chooses its card's colour and symbol."""
    if member.held or member.running is False:
        return "unavailable"
    if member.running is None:
        return "unknown"
    if keeps_clients_out(member.logins) or member.limps:
        return "degraded"
    is_heartbeat_fine = member.heartbeat_age_seconds is not None or not status.redis_reachable
    is_member = member.mutual is not False and member.registered is not False
    if not (is_heartbeat_fine and is_member and member.takes_clients):
        return "degraded"
    return "healthy" if member.node in status.claims.serving else "unknown"


def _heartbeat(member: MemberStatus, status: Status, ttl_seconds: float) -> str:
    """Return the age of the member's heartbeat, with a bar that shows how much of its TTL remains."""
    age = member.heartbeat_age_seconds
    if age is None:
        return "no heartbeat" if status.redis_reachable else "heartbeat unknown: Redis does not answer"
    percent_remaining = max(0.0, 100 * (1 - age / ttl_seconds))
    return f"heartbeat {duration(age)} ago{_bar(percent_remaining)}"


def _progress(work: WorkProgress) -> str:
    """Return how far a copy or a boot has come, with a bar if its size is known."""
    return escape(progress_words(work)) + ("" if work.ratio is None else _bar(100 * work.ratio))


def _bar(percent: float) -> str:
    return f'<svg class="beat" aria-hidden="true"><rect width="{percent:.0f}%" height="100%"/></svg>'


def _places(member: MemberStatus, is_linked: bool) -> str:
    """Return links to the member's management console and its own status page, or "" unless `is_linked`."""
    targets = (
        ("console", "https" if member.tls == "only" else "http", member.management),
        ("its page", "http", member.http),
    )
    if not is_linked:
        return ""
    links = [f'<a href="{scheme}://{escape(address)}/">{label}</a>' for label, scheme, address in targets if address]
    return " · ".join(links)
