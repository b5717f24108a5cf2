"""Format a status as text: the screen and the table of `status`, and the fixed lines of `health`."""

from collections.abc import Sequence

from rmqcluster.base.steps import list_lines, split_steps, step_lines
from rmqcluster.cluster.core.logins import keeps_clients_out
from rmqcluster.cluster.status.format import clock, duration, short_name, shown, utc
from rmqcluster.cluster.status.model import DONT, MemberStatus, Status
from rmqcluster.cluster.status.tasks import tasks_word
from rmqcluster.cluster.status.warnings import summary_line

UP_STATES = ("running", "member", "drained")  # states that contradict a broker that is down
LINES_MAX = 9  # the lines above the table, where NEXT, DO and DON'T count as one each
SENTENCES_SHOWN = 3  # under each of NEXT, DO and DON'T
MOVED_SHOWN_SECONDS = 86400.0  # an older move of the master is not mentioned
COLUMNS = ("MEMBER", "ROLE", "STATE", "RUNNING", "MUTUAL", "REGISTERED", "HEARTBEAT", "VERSION", "MANAGEMENT")


def status_text(status: Status, unix_seconds: float | None = None) -> str:
    """Return the screen of `status`: the headline, the facts, the master, NEXT, DO and DON'T.

    Facts that are not essential are dropped to keep it within `LINES_MAX`, for which each of WARN, NEXT, DO and DON'T
    counts as one line however many it has. No line is wrapped. `unix_seconds` is when the status was read, which is
    shown in UTC.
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
    """Return the headings of the table, and a row for each member."""
    return [COLUMNS, *map(member_cells, status.members)]


def health_text(status: Status, postgres: str) -> str:
    """Return the report of `health`. `postgres` is the database's state, such as `healthy` or `not configured`."""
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
    if status.claims.doubt:
        lines.append(status.claims.doubt)
    if status.missing_services:
        lines.append(f"not running: {shown(', '.join(status.missing_services))}")
    if warnings := summary_line(status.workload, status.operator_shell):
        lines.append(warnings)
    return "\n".join(lines)


def member_word(member: MemberStatus) -> str:
    """Return `healthy`, or a few words on what is wrong with this member."""
    if member.held is not None:
        return f"held: {member.held}"
    if member.running is None:
        return "unknown"
    if not member.running:
        return "down" if member.state in (None, *UP_STATES) else member.state
    if member.has_failed_disk:
        return f"running, but its disk is unusable ({member.disk_state})"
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
    if member.limps:
        return "running, but with a bad link or host"
    return "healthy"


def redis_word(status: Status) -> str:
    """Return the state of Redis. It is healthy while it answers, and any warnings follow in parentheses."""
    if status.redis_reachable:
        return "healthy" if not status.redis_warnings else f"healthy ({'; '.join(status.redis_warnings)})"
    return "unknown" if status.redis_reachable is None else "unreachable"


def member_cells(member: MemberStatus) -> tuple[str, ...]:
    """Return a member's cell for each of `COLUMNS`. `?` stands for unknown, and `-` for none."""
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
    if value is None:
        return "?"
    return "yes" if value else "no"


def _identity_line(status: Status, unix_seconds: float | None) -> str:
    """Return the line with the master, the cluster's id and epoch, a few details of its state, and the time."""
    master = status.master or ("none" if status.redis_reachable else "unknown")
    cluster = status.cluster_id[:8] if status.cluster_id else "unknown"
    epoch = "unknown" if status.epoch is None else str(status.epoch)
    contact_age = status.redis_last_contact_seconds
    details = "" if status.redis_reachable or contact_age is None else f", Redis last heard {duration(contact_age)} ago"
    inspection_age = status.inspected_seconds
    details += "" if inspection_age is None else f", queues inspected {duration(inspection_age)} ago"
    days = [
        days_left
        for member in status.members
        for days_left in (member.certificate_days, member.ca_days)
        if days_left is not None
    ]
    details += f", certificates valid {min(days)} d" if days else ""
    public_days = [
        member.public_certificate_days for member in status.members if member.public_certificate_days is not None
    ]
    details += f", public certificate valid {min(public_days)} d" if public_days else ""
    details += f", proxies {status.proxies.running} of {status.proxies.wanted}" if status.proxies else ""
    time_read = "" if unix_seconds is None else f", {utc(unix_seconds)}"
    return f"master {master}{_move(status, unix_seconds)}, cluster {cluster}, epoch {epoch}{details}{time_read}"


def _move(status: Status, unix_seconds: float | None) -> str:
    """Return a remark on where the master label came from, if it has moved within the last day."""
    moved = status.moved
    if moved is None or unix_seconds is None or unix_seconds - moved.at > MOVED_SHOWN_SECONDS:
        return ""
    return f" (was {moved.was}, moved {clock(moved.at)})"


def _leading(sentences: Sequence[str], essential: frozenset[str] = frozenset()) -> list[str]:
    """Return the sentences to show under NEXT, DO or DON'T: the first few and all essential ones, or `nothing`."""
    return _first(sentences, SENTENCES_SHOWN, "items, see --json", essential) or ["nothing"]


def _first(texts: Sequence[str], count: int, rest_label: str, essential: frozenset[str]) -> list[str]:
    """Shorten `texts` to about `count` lines, of which the last says "and N more", followed by `rest_label`.

    Essential texts are always kept. A single text is never dropped, because the remark would take its line anyway.
    """
    others = [text for text in texts if text not in essential]
    room = max(0, count - 1 - (len(texts) - len(others)))
    dropped = set(others[room:])
    if len(dropped) <= 1:
        return list(texts)
    return [*(text for text in texts if text not in dropped), f"and {len(dropped)} more {rest_label}"]


def _members_word(status: Status, registered: Sequence[str]) -> str:
    if not status.redis_reachable:
        return "unknown"
    return " ".join(registered) or "none"


def _master_word(status: Status) -> str:
    if status.master:
        return status.master
    return "none" if status.redis_reachable else "unknown"
