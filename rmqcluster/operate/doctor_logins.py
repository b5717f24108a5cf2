"""The check of `doctor` that reports the results of the members' login checks."""

from collections.abc import Iterator

from rmqcluster.cluster.core.logins import SETTING, accepts_logins
from rmqcluster.cluster.status.format import names
from rmqcluster.cluster.status.model import Status
from rmqcluster.operate.doctor_checks import Finding, Level


def logins(status: Status) -> Iterator[Finding]:
    """Name the serving members whose last login check succeeded, and those that have no result.

    Failed checks are left out, because `doctor` already takes those from `status`.
    """
    serving = [member for member in status.members if member.serves and member.takes_clients]
    if accepting := [member.node for member in serving if accepts_logins(member.logins)]:
        yield Finding("logins", Level.OK, f"the last login check succeeded on {names(accepting)}")
    unconfirmed = [
        member.node
        for member in serving
        if member.node not in accepting and not any(check.has_failed for check in member.logins or ())
    ]
    if unconfirmed:
        is_off = all(member.logins == () for member in serving if member.node in unconfirmed)
        fix = f"to turn the check on, set {SETTING}=60" if is_off else ""
        yield Finding("logins", Level.UNKNOWN, f"no login is confirmed on {names(unconfirmed)}", fix)
