"""Members whose brokers run, but do not let new clients in; and those on which that could not be tested."""

from collections import defaultdict
from collections.abc import Iterator

from rmqcluster.base.commands import UP, Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.hosts import ClusterKind
from rmqcluster.cluster.core.logins import SETTING, UNANSWERED, LoginCheck, LoginOutcome, keeps_clients_out
from rmqcluster.cluster.core.remarks import NoteKind
from rmqcluster.cluster.status.format import names
from rmqcluster.cluster.status.model import MemberStatus
from rmqcluster.cluster.status.picture import Note, Picture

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
    """List the members that would serve, if clients could log in."""
    return [member for member in _open(picture) if keeps_clients_out(member.logins)]


def is_outage(picture: Picture) -> bool:
    """Does every member that is open to clients refuse them? A login that gets no answer is not refused."""
    members = locked(picture)
    is_refusal = not any(check.outcome in UNANSWERED for member in members for check in member.logins or ())
    return bool(members) and members == _open(picture) and is_refusal


def headline(picture: Picture) -> str:
    """Return what follows the verdict while no member lets clients in, and otherwise nothing."""
    members = locked(picture)
    if not members or members != _open(picture):
        return ""
    if is_outage(picture):
        return f"0 of {picture.total} members serve: {len(members)} run, and refuse new clients."
    return f"new logins hang on {len(members)} of {picture.total} members; connected clients keep working."


def notes(picture: Picture) -> Iterator[Note]:
    """Report each finding once, for all members that share it."""
    sharing: defaultdict[LoginCheck, list[str]] = defaultdict(list)
    for member in _open(picture):
        for check in member.logins or ():
            if check.outcome not in _UNREMARKABLE:
                sharing[LoginCheck(check.outcome, check.listener, detail=check.detail)].append(member.node)
    for check, nodes in sharing.items():
        reason = f"{names(nodes)} {check.finding}"
        if check.has_failed or check.outcome == LoginOutcome.APPLICATION_DENIED:
            then = "connected clients stay connected, and the supervisors keep trying to log in"
            yield Note(reason, then, _advice(picture, check), restarts_fix=True, essential=True)
        else:
            yield Note(reason, harmless=True)
    if unchecked := [member.node for member in _open(picture) if member.logins == ()]:
        yield Note(f"logins are not tested on {names(unchecked)}: {SETTING} is 0", harmless=True)


def _open(picture: Picture) -> list[MemberStatus]:
    return [member for member in picture.members if member.serves and member.takes_clients]


def _advice(picture: Picture, check: LoginCheck) -> str:
    if check.outcome == LoginOutcome.HANGS:
        return "check the authentication backend, such as an LDAP directory: see auth_backends in rabbitmq.conf"
    if check.outcome == LoginOutcome.SILENT:
        return Advice("look for a rush of clients or a limit of connections: ", Command("top"))
    of_inspection = picture.coordinator.notes if picture.coordinator else ()
    if check.outcome == LoginOutcome.CLOSED and any(note.kind is NoteKind.REFUSING for note in of_inspection):
        return ""  # a listener has died or was suspended, which has its own repair and advice
    suspects = f"check {_SUSPECTS[check.outcome]} in rabbitmq.conf"
    intended = f"if your clients can log in, turn this check off: set {SETTING}=0"
    if picture.cluster_kind is ClusterKind.HOSTS:
        return steps(suspects, intended)
    return steps(suspects, intended, Advice("then apply your edit: ", UP))
