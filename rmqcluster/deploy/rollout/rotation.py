"""When secrets may change. Pure, except `end_rotation`.

A server learns a new secret before its clients use it, and forgets the old one after the last of them has restarted.
"""

import re
from collections.abc import Collection, Mapping
from dataclasses import replace

from rmqcluster.base.commands import ADOPT
from rmqcluster.base.text import printable
from rmqcluster.deploy.rollout.model import COOKIE, Credential, Deployment, Observed, Platform
from rmqcluster.errors import OperationRefused, WrongArgument

REDIS_PASS, REDIS_ADMIN_PASS, POSTGRES_PASS = "REDIS_PASS", "REDIS_ADMIN_PASS", "POSTGRES_PASS"
CERTIFICATES, AUTHORITY = "certificates", "ca"  # files, not variables
UNRECORDED = {REDIS_ADMIN_PASS, "POSTGRES_APP_PASS"}  # no member has them, so they may be missing from the intent
GROUPS = {
    "cookie": COOKIE,
    "accounts": r"MQ_\w+_PASS",
    "redis": f"{REDIS_PASS}|{REDIS_ADMIN_PASS}",
    "postgres": f"{POSTGRES_PASS}|POSTGRES_APP_PASS",
    "http-token": "RMQCLUSTER_HTTP_TOKEN",
    CERTIFICATES: CERTIFICATES,
    AUTHORITY: AUTHORITY,
}
CREDENTIALS = {
    one.name: one
    for one in (
        Credential(REDIS_PASS, "let Redis accept the new password beside the old one", early=True),
        Credential(COOKIE, "switch the running members to the new cookie", early=True),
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


def group_of(variable: str) -> str | None:
    return next((name for name, pattern in GROUPS.items() if re.fullmatch(pattern, variable)), None)


def chosen(names: Collection[str], variables: Collection[str], *, everything: bool) -> list[str]:
    """The variables that these names stand for, of those that the platform can rotate. Raises WrongArgument."""
    groups = {name: [one for one in variables if group_of(one) == name] for name in GROUPS}
    groups = {name: found for name, found in groups.items() if found}
    if everything == bool(names):
        raise WrongArgument(f"give either --all or names: {', '.join(groups)}, or a variable such as MQ_APP1_PASS")
    if AUTHORITY in names and len(set(names)) > 1:
        raise WrongArgument(f"{AUTHORITY} takes three changes of its own: give it alone")
    if everything:
        return [one for one in variables if one != AUTHORITY]
    found = {name: groups.get(name) or [one for one in variables if one == name] for name in names}
    for name in (name for name, some in found.items() if not some):
        raise WrongArgument(
            f'"{printable(name, 60)}" is no secret that can be rotated here. Give {", ".join(groups)}, or one of '
            f"{', '.join(one for one in variables if one not in GROUPS)}"
        )
    return list(dict.fromkeys(one for some in found.values() for one in some))


def is_continued(variables: Collection[str], o: Observed, command: str, fingerprints: Mapping[str, str]) -> bool:
    """Is this the rotation that was interrupted? Raises OperationRefused if it is not, and a new one may not begin."""
    rotating = o.deployment.intent.rotating
    if o.survey.adopting:
        raise OperationRefused(f"the brokers take no new password before `{ADOPT}`. Nothing was changed")
    if not rotating and (refused := blocked(o)):
        raise OperationRefused(f"{refused[0]}. Nothing was changed")
    if other := sorted(name for name, begun in rotating.items() if fingerprints.get(name, "") != begun):
        raise OperationRefused(
            f"the unfinished rotation has other values for {', '.join(other)} than the files here. Copy them from the "
            f"manager that began it; or, to go on with these values instead, type: {command}"
        )
    if rotating and not (set(variables) - UNRECORDED or set(variables)) <= rotating.keys():
        raise OperationRefused(f"the rotation of {', '.join(sorted(rotating))} is unfinished. First type: {command}")
    return bool(rotating)


def end_rotation(platform: Platform) -> None:
    """Last of all, when the old secrets are gone: until then `rotate` must not make new ones."""
    if (intent := platform.observe().intent).rotating:
        platform.remember(replace(intent, rotating={}))
