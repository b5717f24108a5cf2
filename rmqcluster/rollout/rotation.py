"""When secrets may change. Pure.

A server learns a new secret before its clients use it, and forgets the old one after the last of them has restarted.
"""

from rmqcluster.errors import ExitCode, OperationRefused, PlatformUnavailable
from rmqcluster.rollout.model import COOKIE, Credential, Deployment, Observed
from rmqcluster.rollout.platform import CommandOutput

REDIS_PASS, POSTGRES_PASS = "REDIS_PASS", "POSTGRES_PASS"
CREDENTIALS = {
    one.name: one
    for one in (
        Credential(REDIS_PASS, "let Redis accept the new password beside the old one", early=True),
        Credential(
            COOKIE, "switch the running members to the new cookie", early=True
        ),
        Credential(POSTGRES_PASS, "set the new password in PostgreSQL"),
    )
}


def changing(found: Deployment) -> list[str]:
    names = (*(name for one in found.seats for name in one.secrets), *(one.name for one in found.credentials))
    return list(dict.fromkeys(names))


def down(o: Observed) -> list[str]:
    """Members that do not serve, or of which that is unknown."""
    members = [one for one in o.deployment.seats if one.deployed or o.survey.lists(one.node)]
    return [one.name for one in members if not (one.runs and o.survey.member(one.node).ready)]


def blocked(o: Observed) -> tuple[str, ...]:
    """Why no rotation may begin: a member that misses it could not come back by itself."""
    names = down(o)
    fix = "Bring it back with the secrets that it has, or forget it if it is gone for good"
    return (f"secrets change only while all members serve, and {', '.join(names)} does not. {fix}",) if names else ()


def refusals(o: Observed) -> tuple[str, ...]:
    found = o.deployment
    early = [one.name for one in found.credentials if one.early]
    if early and any(one.together for one in found.seats):
        return (f"{' and '.join(early)} cannot change while all members restart together. Make one change at a time",)
    return blocked(o) if set(early) - set(found.intent.rotating) else ()


def check_switched(said: CommandOutput) -> None:
    """Of `switch-cookie`. Raises OperationRefused, or PlatformUnavailable if it is to be tried again."""
    words = (said.err.strip().splitlines() or [f"it exited with {said.code}"])[-1].removeprefix("rmqcluster: ")
    if said.code == ExitCode.USAGE:
        raise OperationRefused(f"the cookie was not changed: {words}")
    if said.code != ExitCode.OK:
        raise PlatformUnavailable(f"switch-cookie: {words}")
