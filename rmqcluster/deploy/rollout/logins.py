"""Decides whether a restart has locked clients out of a member, from the login checks before and after. Pure.

In a login check, a supervisor logs in to one listener of its own broker as a client would. Only a turn for the worse
counts. So a rollout can pass over members that refused logins before, and its change can fix them.

The parameter `o` holds the reports of the platform and of the cluster, and a *seat* is the place of one member.
"""

from collections.abc import Sequence

from rmqcluster.cluster.core.logins import SETTING, UNTESTABLE, WORKING, LoginCheck, LoginOutcome
from rmqcluster.deploy.rollout.model import Observed, Seat, Underway

CHANGES_MAX = 20
CHANGE_CHARACTERS_MAX = 200
_WITHOUT_RESULT = (LoginOutcome.PENDING, LoginOutcome.UNKNOWN)


def baseline(o: Observed, seat: Seat) -> tuple[LoginCheck, ...]:
    """Return the login checks with which those after this member's restart will be compared.

    They are its own if they all have a result, or else those of another member. There may be none.
    """
    for node in (seat.node, *sorted(o.survey.members)):
        checks = o.survey.member(node).logins or ()
        if checks and not any(check.outcome in _WITHOUT_RESULT for check in checks):
            return checks
    return ()


def changes(seat: Seat) -> tuple[str, ...]:
    """Return the differences to name if the restart locks clients out, shortened to fit into a Swarm label."""
    lines = [line[:CHANGE_CHARACTERS_MAX] for line in seat.differences[:CHANGES_MAX]]
    omitted_count = len(seat.differences) - len(lines)
    return (*lines, f"and {omitted_count} more") if omitted_count else tuple(lines)


def is_pending(checks: Sequence[LoginCheck] | None) -> bool:
    """Tell whether one of these checks has not tried to log in yet."""
    return any(check.outcome == LoginOutcome.PENDING for check in checks or ())


def undecided(before: Sequence[LoginCheck], now: Sequence[LoginCheck] | None) -> str:
    """Say why the checks cannot be compared yet, or return "" if there is nothing to wait for.

    A member that stays silent may only be busy, so it is waited for and not rolled back.
    """
    if not any(map(_rank, before)):
        return ""
    inconclusive = (check for check in now or () if check.outcome in (*_WITHOUT_RESULT, LoginOutcome.SILENT))
    return next((check.finding for check in inconclusive), "")


def lockout(before: Sequence[LoginCheck], now: Sequence[LoginCheck] | None) -> str:
    """Say which login worked before the restart and no longer does, or return "" if there is none.

    A listener that opens or closes with RMQCLUSTER_TLS has no counterpart, so the best results of all listeners are
    compared too. A working listener that has moved to another port than the one in rmqcluster's settings also counts.
    """
    if not now or not any(map(_rank, before)):
        return ""
    before_by_listener = {check.listener: check for check in before}
    for check in now:
        old_check = before_by_listener.get(check.listener)
        if old_check is None:
            continue
        if _rank(check) < _rank(old_check):
            return check.finding
        if (
            check.is_moved
            and _rank(old_check) > _rank(LoginCheck(LoginOutcome.DISABLED))
            and check.port != old_check.port
        ):
            return f"{check.listener.upper()}: the listener has moved to port {check.port}"
    return now[0].finding if max(map(_rank, now)) < max(map(_rank, before)) else ""


def explanation(begun: Underway, finding: str) -> str:
    """Describe the failure of a member that locks clients out, with the changes for which it was restarted."""
    lines = [f"it locks out clients that could log in before its restart. {finding}", *what_changed(begun)]
    lines.append(f"If your clients can log in another way, such as by certificate, set {SETTING}=0 with the change.")
    return "\n".join(lines)


def what_changed(begun: Underway) -> list[str]:
    """Return the lines that list the changes for which a failed member was restarted, if there are any."""
    return ["What changed:", *(f"  {line}" for line in begun.changes)] if begun.changes else []


def _rank(check: LoginCheck) -> int:
    """Rank a check by how many clients get in: 3 for all, 2 for some, 1 if it cannot be tested, and otherwise 0."""
    if check.outcome in WORKING:
        return 3
    if check.outcome == LoginOutcome.APPLICATION_DENIED:
        return 2
    return 1 if check.outcome in UNTESTABLE else 0
