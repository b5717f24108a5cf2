"""The status check for members whose brokers run, but do not let new clients log in.

Each supervisor regularly tries a login on its own broker, and announces the result. Members on which that cannot be
tested are reported too.

A *check* takes a `Picture` of the cluster and yields `Note`s (both in `picture.py`). A note has a fact, what happens
next by itself, and what the operator should do. `summary.py` runs the checks.
"""

from collections import defaultdict
from collections.abc import Iterator

from rmqcluster.base.commands import UP, Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.logins import SETTING, UNANSWERED, LoginCheck, LoginOutcome, keeps_clients_out
from rmqcluster.cluster.core.remarks import NoteKind
from rmqcluster.cluster.status import expiry
from rmqcluster.cluster.status.format import names
from rmqcluster.cluster.status.model import MemberStatus
from rmqcluster.cluster.status.picture import Note, Picture

# For each kind of failure, what in rabbitmq.conf is likely to cause it.
_SUSPECTS: dict[str, str] = {
    LoginOutcome.CLOSED: "listeners",
    LoginOutcome.DROPPED: "proxy_protocol and handshake_timeout",
    LoginOutcome.TLS_FAILED: "the certificates and ssl_options",
    LoginOutcome.DENIED: "auth_backends and loopback_users",
    LoginOutcome.APPLICATION_DENIED: "loopback_users and auth_backends",
    LoginOutcome.REFUSED: "auth_mechanisms, connection_max and frame_max",
}
_UNREMARKABLE = (LoginOutcome.ACCEPTED, LoginOutcome.PENDING, LoginOutcome.DISABLED)


def locked(picture: Picture) -> list[MemberStatus]:
    """List the members that would serve if clients could log in."""
    return [member for member in _open(picture) if keeps_clients_out(member.logins) or expiry.locks_out(member)]


def is_outage(picture: Picture) -> bool:
    """Tell whether every member that is open to clients refuses their logins.

    A login that gets no answer does not count as refused.
    """
    members = locked(picture)
    is_refusal = not any(check.outcome in UNANSWERED for member in members for check in member.logins or ())
    return bool(members) and members == _open(picture) and is_refusal


def headline(picture: Picture) -> str:
    """Return the text that follows the verdict while no member lets clients in or TLS fails, or else ""."""
    if expiry_headline := expiry.headline(picture):
        return expiry_headline
    members = locked(picture)
    if not members or members != _open(picture):
        return ""
    if is_outage(picture):
        return f"0 of {picture.total} members serve: {len(members)} run, and refuse new clients."
    return f"new logins hang on {len(members)} of {picture.total} members; connected clients stay connected."


def notes(picture: Picture) -> Iterator[Note]:
    """Report each notable result of the login checks once, for all members that share it."""
    nodes_by_result: defaultdict[LoginCheck, list[str]] = defaultdict(list)
    for member in _open(picture):
        for check in member.logins or ():
            is_explained = check.outcome == LoginOutcome.TLS_FAILED and expiry.expired_kind(member) is not None
            if check.outcome not in _UNREMARKABLE and not is_explained:
                nodes_by_result[LoginCheck(check.outcome, check.listener, detail=check.detail)].append(member.node)
    for check, nodes in nodes_by_result.items():
        reason = f"{names(nodes)} {check.finding}"
        if check.affects_clients:
            outlook = "connected clients stay connected, and the supervisors keep trying to log in"
            yield Note(reason, outlook, _advice(picture, check), restarts_fix=True, essential=True)
        else:
            yield Note(reason, harmless=True)
    if unchecked := [member.node for member in _open(picture) if member.logins == ()]:
        yield Note(f"logins are not tested on {names(unchecked)}: {SETTING} is 0", harmless=True)


def _open(picture: Picture) -> list[MemberStatus]:
    """List the members that serve, and are neither drained nor stopping."""
    return [member for member in picture.members if member.serves and member.takes_clients]


def _advice(picture: Picture, check: LoginCheck) -> str:
    """Advise on a failed login check, or return "" if another check does."""
    if check.outcome == LoginOutcome.HANGS:
        return "check the authentication backend, such as an LDAP directory: see auth_backends in rabbitmq.conf"
    if check.outcome == LoginOutcome.SILENT:
        return Advice("look for a rush of clients or a limit of connections: ", Command("top"))
    inspection_notes = picture.coordinator.notes if picture.coordinator else ()
    if check.outcome == LoginOutcome.CLOSED and any(note.kind is NoteKind.REFUSING for note in inspection_notes):
        return ""  # A listener has died or was suspended, and the inspection's note has the advice for that.
    check_settings = f"check {_SUSPECTS[check.outcome]} in rabbitmq.conf"
    turn_off_check = f"if your clients can log in, turn this check off: set {SETTING}=0"
    if not picture.has_up:
        return steps(check_settings, turn_off_check)
    return steps(check_settings, turn_off_check, Advice("then apply your edit: ", UP))
