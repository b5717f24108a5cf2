"""Whether a restart has locked clients out of a member. Pure.

Only a turn for the worse counts, so a change can pass over members that refused logins before, and can cure them.
"""

from collections.abc import Sequence

from rmqcluster.cluster.core.logins import SETTING, UNTESTABLE, WORKING, LoginCheck, LoginOutcome
from rmqcluster.deploy.rollout.model import Observed, Seat, Underway

CHANGES_MAX = 20
CHANGE_CHARACTERS_MAX = 200
_WITHOUT_RESULT = (LoginOutcome.PENDING, LoginOutcome.UNKNOWN)


def baseline(o: Observed, seat: Seat) -> tuple[LoginCheck, ...]:
    """Return how logins work before this member's restart: by its own check, or else by that of another member."""
    for node in (seat.node, *sorted(o.survey.members)):
        checks = o.survey.member(node).logins or ()
        if checks and not any(check.outcome in _WITHOUT_RESULT for check in checks):
            return checks
    return ()


def changes(seat: Seat) -> tuple[str, ...]:
    """Return the differences to name if the restart locks clients out, short enough for a label of Swarm."""
    lines = [line[:CHANGE_CHARACTERS_MAX] for line in seat.differences[:CHANGES_MAX]]
    more = len(seat.differences) - len(lines)
    return (*lines, f"and {more} more") if more else tuple(lines)


def is_pending(checks: Sequence[LoginCheck] | None) -> bool:
    return any(check.outcome == LoginOutcome.PENDING for check in checks or ())


def undecided(before: Sequence[LoginCheck], now: Sequence[LoginCheck] | None) -> str:
    """Say why the comparison has to wait. A member that stays silent may only be busy, and is not rolled back."""
    if not any(map(_rank, before)):
        return ""
    waiting = (check for check in now or () if check.outcome in (*_WITHOUT_RESULT, LoginOutcome.SILENT))
    return next((check.finding for check in waiting), "")


def lockout(before: Sequence[LoginCheck], now: Sequence[LoginCheck] | None) -> str:
    """Say what no longer works. A listener that opens or closes with RMQCLUSTER_TLS has nothing to be compared with."""
    if not now or not any(map(_rank, before)):
        return ""
    earlier = {check.listener: check for check in before}
    for check in now:
        old = earlier.get(check.listener)
        if old is None:
            continue
        if _rank(check) < _rank(old):
            return check.finding
        if check.is_moved and _rank(old) > _rank(LoginCheck(LoginOutcome.DISABLED)) and check.port != old.port:
            return f"{check.listener.upper()}: the listener has moved to port {check.port}"
    return now[0].finding if max(map(_rank, now)) < max(map(_rank, before)) else ""


def explanation(begun: Underway, finding: str) -> str:
    """Word the failure of a member, with the settings that it was restarted for."""
    lines = [f"it locks out clients that could log in before its restart. {finding}"]
    if begun.changes:
        lines += ["What changed:", *(f"  {line}" for line in begun.changes)]
    lines.append(f"If your clients can log in another way, such as by certificate, set {SETTING}=0 with the change.")
    return "\n".join(lines)


def _rank(check: LoginCheck) -> int:
    """Order outcomes by how many clients get in."""
    if check.outcome in WORKING:
        return 3
    if check.outcome == LoginOutcome.APPLICATION_DENIED:
        return 2
    return 1 if check.outcome in UNTESTABLE else 0
