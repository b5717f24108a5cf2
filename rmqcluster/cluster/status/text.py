"""A status as text: the screen and the table for `status`, and the fixed lines of `health`."""

from collections.abc import Sequence

from rmqcluster.base.steps import list_lines, split_steps, step_lines
from rmqcluster.cluster.core.logins import keeps_clients_out
from rmqcluster.cluster.status.format import clock, duration, short_name, shown, utc
from rmqcluster.cluster.status.model import DONT, MemberStatus, Status
from rmqcluster.cluster.status.tasks import tasks_word
from rmqcluster.cluster.status.warnings import summary_line

UP_STATES = ("running", "member", "drained")  # states that contradict a broker that is down
LINES_MAX = 9  # before the table; NEXT, DO and DON'T count as one each
SENTENCES_SHOWN = 3
MOVED_SHOWN_SECONDS = 86400.0  # an older move of the master is history
COLUMNS = ("MEMBER", "ROLE", "STATE", "RUNNING", "MUTUAL", "REGISTERED", "HEARTBEAT", "VERSION", "MANAGEMENT")


def status_text(status: Status, unix_seconds: float | None = None) -> str:
    """Return the headline, the facts, the master, NEXT, DO and DON'T. Only essential facts may make it long.

    `unix_seconds` is when it was read; shown in UTC. No line is wrapped.
    """
    blocks = [[_identity_line(status, unix_seconds)]]
    if status.redis_warnings:
        blocks.append(list_lines("WARN ", status.redis_warnings))
    blocks.append(list_lines("NEXT ", _leading(status.next)))
    to_do, donts = status.to_do
    blocks.append(step_lines("DO   ", split_steps(_leading(to_do, status.essential))))
    if donts:
        blocks.append(list_lines(DONT, _leading(donts)))
    room = LINES_MAX - 1 - len(blocks)
    facts = _first((*status.reasons, *status.notes), room, "facts, see --json", status.essential)
    return "\n".join([status.headline, *facts, *(line for block in blocks for line in block)])


def member_table(status: Status) -> list[tuple[str, ...]]:
    """The headings, and a row for each member."""
    return [COLUMNS, *map(member_cells, status.members)]


def health_text(status: Status, postgres: str) -> str:
    """The health report; `postgres` is its state, for instance `healthy` or `not configured`."""
    registered = [member.node for member in status.members if member.registered]
    lines = ["Service Health"]
    lines += [f"{short_name(member.node)}: {member_word(member)}" for member in status.members]
    lines.append(f"redis: {redis_word(status)}")
    lines.append("Redis Coordinator")
    lines.append(f"Members: {_members_word(status, registered)}")
    lines.append(f"Master:  {_master_word(status)}")
    lines.append(f"postgres: {postgres}")
    if tasks := tasks_word(status.tasks):
        lines.append(f"tasks: {tasks}")
    if status.missing_services:
        lines.append(f"not running: {shown(', '.join(status.missing_services))}")
    if warnings := summary_line(status.workload, status.operator_shell):
        lines.append(warnings)
    return "\n".join(lines)


def member_word(member: MemberStatus) -> str:
    """`healthy`, or what is wrong with this broker."""
    if member.held is not None:
        return f"held: {member.held}"
    if member.running is None:
        return "unknown"
    if not member.running:
        return "down" if member.state in (None, *UP_STATES) else member.state
    if member.drained:
        return "drained"
    if member.mutual is False:
        return "running, but no member of the cluster"
    if member.mutual is None:
        return "running, membership unknown"
    if member.registered is False:
        return "running, not registered"
    if member.registered is True and member.heartbeat_age_seconds is None:
        return "running, no heartbeat"
    if keeps_clients_out(member.logins):
        return "running, but new clients cannot log in"
    return "healthy"


def redis_word(status: Status) -> str:
    """Redis counts as healthy while it answers; warnings follow in parentheses."""
    if status.redis_reachable:
        return "healthy" if not status.redis_warnings else f"healthy ({'; '.join(status.redis_warnings)})"
    return "unknown" if status.redis_reachable is None else "unreachable"


def member_cells(member: MemberStatus) -> tuple[str, ...]:
    """A cell for each of `COLUMNS`; unknown is `?`, nothing is `-`."""
    age = member.heartbeat_age_seconds
    return (
        member.node,
        member.role,
        "HELD" if member.held is not None else member.state or "?",
        _yes(member.running),
        _yes(member.mutual),
        _yes(member.registered),
        "-" if age is None else f"{age:.0f}s ago",
        member.version or "?",
        member.management or "-",
    )


def _yes(value: bool | None) -> str:
    return "?" if value is None else "yes" if value else "no"


def _identity_line(status: Status, unix_seconds: float | None) -> str:
    master = status.master or ("none" if status.redis_reachable else "unknown")
    cluster = status.cluster_id[:8] if status.cluster_id else "unknown"
    epoch = "unknown" if status.epoch is None else str(status.epoch)
    contact = status.redis_last_contact_seconds
    silent = "" if status.redis_reachable or contact is None else f", Redis last heard {duration(contact)} ago"
    age = status.inspected_seconds
    silent += "" if age is None else f", queues inspected {duration(age)} ago"
    days = [left for one in status.members for left in (one.certificate_days, one.ca_days) if left is not None]
    silent += f", certificates valid {min(days)} d" if days else ""
    public_days = [row.public_certificate_days for row in status.members if row.public_certificate_days is not None]
    silent += f", public certificate valid {min(public_days)} d" if public_days else ""
    silent += f", proxies {status.proxies.running} of {status.proxies.wanted}" if status.proxies else ""
    when = "" if unix_seconds is None else f", {utc(unix_seconds)}"
    return f"master {master}{_move(status, unix_seconds)}, cluster {cluster}, epoch {epoch}{silent}{when}"


def _move(status: Status, unix_seconds: float | None) -> str:
    moved = status.moved
    if moved is None or unix_seconds is None or unix_seconds - moved.at > MOVED_SHOWN_SECONDS:
        return ""
    return f" (was {moved.was}, moved {clock(moved.at)})"


def _leading(sentences: Sequence[str], essential: frozenset[str] = frozenset()) -> list[str]:
    return _first(sentences, SENTENCES_SHOWN, "items, see --json", essential) or ["nothing"]


def _first(texts: Sequence[str], count: int, rest: str, essential: frozenset[str]) -> list[str]:
    """All essential texts, and as many of the others as fit into `count` with a remark on the rest."""
    others = [text for text in texts if text not in essential]
    room = max(0, count - 1 - (len(texts) - len(others)))
    dropped = set(others[room:])
    if len(dropped) <= 1:
        return list(texts)
    return [*(text for text in texts if text not in dropped), f"and {len(dropped)} more {rest}"]


def _members_word(status: Status, registered: Sequence[str]) -> str:
    if not status.redis_reachable:
        return "unknown"
    return " ".join(registered) or "none"


def _master_word(status: Status) -> str:
    if status.master:
        return status.master
    return "none" if status.redis_reachable else "unknown"
