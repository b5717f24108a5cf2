"""Renders the card that the status page shows for each member."""

from html import escape

from rmqcluster.cluster.core.progress import WorkProgress
from rmqcluster.cluster.status.format import duration, name, shown
from rmqcluster.cluster.status.model import MemberStatus, Status, Verdict
from rmqcluster.cluster.status.progress_text import progress_words
from rmqcluster.cluster.status.ratings import rating, state_words
from rmqcluster.supervisor.api.page.words import SIGNS


def card(member: MemberStatus, status: Status, ttl_seconds: float, *, is_linked: bool) -> str:
    """Return a member's card as an HTML list item. A fact that is unknown is marked as such, or left out.

    `is_linked` says whether to link to the member's addresses.
    """
    level = rating(member, status)
    state_and_version = (state_words(member, status), f"RabbitMQ {member.version}" if member.version else "")
    alarms = [alarm.partition(" ")[0] for alarm in status.alarms if alarm.endswith(f" {member.node}")]
    lines = [
        f"<b>{escape(name(member.node))}</b>{' <em>master</em>' if member.role == 'master' else ''}",
        escape(", ".join(filter(None, map(shown, state_and_version)))),
        *(f'<strong class="unavailable">{escape(alarm)} alarm: it blocks publishers</strong>' for alarm in alarms),
        *(escape(check.finding) for check in member.logins or () if check.has_failed),
        *(_progress(work) for work in status.progress if work.node == member.node),
        _heartbeat(member, status, ttl_seconds),
        *_statistics(member, level),
        _places(member, is_linked),
    ]
    return _card(level, lines)


def unknown_card(member: MemberStatus) -> str:
    """Return the card that replaces a member's while the page gets no answer."""
    return _card(Verdict.UNKNOWN, [f"<b>{escape(name(member.node))}</b>", "unknown"])


def _card(level: Verdict, lines: list[str]) -> str:
    text = "".join(f"<div>{line}</div>" for line in lines if line)
    return f'<li class="{level}"><i aria-hidden="true">{SIGNS[level]}</i>{text}</li>'


def _statistics(member: MemberStatus, level: Verdict) -> list[str]:
    """Return the spans that `page.js` fills from the broker's statistics. Those lag, so the rating chooses them."""
    figures = {Verdict.UNAVAILABLE: ["away"], Verdict.UNKNOWN: []}.get(level, ["leaders", "uptime"])
    return [
        f'<span data-kept="{figure} {escape(member.node)}" data-{figure}="{escape(member.node)}"></span>'
        for figure in figures
    ]


def _heartbeat(member: MemberStatus, status: Status, ttl_seconds: float) -> str:
    """Return the age of the member's heartbeat, with a bar that shows how much of its TTL remains."""
    age = member.heartbeat_age_seconds
    if age is None:
        return "no heartbeat" if status.redis_reachable else "heartbeat unknown: Redis does not answer"
    percent_remaining = max(0.0, 100 * (1 - age / ttl_seconds))
    return f"heartbeat {duration(age)} ago{_bar('beat', percent_remaining)}"


def _progress(work: WorkProgress) -> str:
    """Return how far a copy or a boot has come, with a bar if its size is known."""
    return escape(progress_words(work)) + ("" if work.ratio is None else _bar("progress", 100 * work.ratio))


def _bar(css_class: str, percent: float) -> str:
    return f'<svg class="{css_class}" aria-hidden="true"><rect width="{percent:.0f}%" height="100%"/></svg>'


def _places(member: MemberStatus, is_linked: bool) -> str:
    """Return links to the member's management console and its own status page, or "" unless `is_linked`."""
    console = None if member.running is False else member.management
    targets = (
        ("console", "https" if member.tls == "only" else "http", console),
        ("its page", "http", member.http),
    )
    if not is_linked:
        return ""
    links = [f'<a href="{scheme}://{escape(address)}/">{label}</a>' for label, scheme, address in targets if address]
    return " · ".join(links)
