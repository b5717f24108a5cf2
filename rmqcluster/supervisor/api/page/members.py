"""The card of one member on the page."""

from html import escape

from rmqcluster.cluster.core.logins import keeps_clients_out
from rmqcluster.cluster.status.format import duration, name, shown
from rmqcluster.cluster.status.model import MemberStatus, Status
from rmqcluster.supervisor.api.page.words import SIGNS


def card(member: MemberStatus, status: Status, ttl_seconds: float, *, is_linked: bool) -> str:
    """Whatever is not known is said so, or left out. `is_linked`: the addresses can be reached from the browser."""
    level = _level(member, status)
    state = member.state or ("runs" if member.running else "unknown" if member.running is None else "does not run")
    words = ("HELD" if member.held else state, f"RabbitMQ {member.version}" if member.version else "")
    alarms = [alarm.partition(" ")[0] for alarm in status.alarms if alarm.endswith(f" {member.node}")]
    lines = [
        f"<b>{escape(name(member.node))}</b>{' <em>master</em>' if member.role == 'master' else ''}",
        escape(", ".join(filter(None, map(shown, words)))),
        *(f'<strong class="unavailable">{escape(alarm)} alarm: it blocks publishers</strong>' for alarm in alarms),
        *(escape(check.finding) for check in member.logins or () if check.has_failed),
        _heartbeat(member, status, ttl_seconds),
        f'<span data-kept="{level}" data-node="{escape(member.node)}"></span>',
        f'<span data-kept="{level}" data-uptime="{escape(member.node)}"></span>',
        _places(member, is_linked),
    ]
    text = "".join(f"<div>{line}</div>" for line in lines if line)
    return f'<li class="{level}"><i aria-hidden="true">{SIGNS[level]}</i>{text}</li>'


def _level(member: MemberStatus, status: Status) -> str:
    if member.held or member.running is False:
        return "unavailable"
    if member.running is None:
        return "unknown"
    if keeps_clients_out(member.logins):
        return "degraded"
    is_heard = member.heartbeat_age_seconds is not None or not status.redis_reachable
    is_member = member.mutual is not False and member.registered is not False
    return "healthy" if is_heard and is_member and member.takes_clients else "degraded"


def _heartbeat(member: MemberStatus, status: Status, ttl_seconds: float) -> str:
    """Its age, and as a bar what is left of its life."""
    age = member.heartbeat_age_seconds
    if age is None:
        return "no heartbeat" if status.redis_reachable else "heartbeat unknown: Redis does not answer"
    left = max(0.0, 100 * (1 - age / ttl_seconds))
    bar = f'<svg class="beat" aria-hidden="true"><rect width="{left:.0f}%" height="100%"/></svg>'
    return f"heartbeat {duration(age)} ago{bar}"


def _places(member: MemberStatus, is_linked: bool) -> str:
    """Where its console and its own page are."""
    places = (
        ("console", "https" if member.tls == "only" else "http", member.management),
        ("its page", "http", member.http),
    )
    if not is_linked:
        return ""
    links = [f'<a href="{scheme}://{escape(place)}/">{what}</a>' for what, scheme, place in places if place]
    return " · ".join(links)
