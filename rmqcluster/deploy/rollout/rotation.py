"""Decides which secrets a `rotate` command means, and when secrets may change. Pure, except `end_rotation`.

A server learns a new secret before its clients use it. For the cookie and Redis' password, it accepts the old one too
until the members have restarted. PostgreSQL has only one password at a time, so that is set after their restarts.

The parameter `o` holds the reports of the platform and of the cluster. A *seat* is the place of one possible member.
The *intent* is what the platform stores about an unfinished change; its `rotating` has the secrets that are changing.
"""

import re
from collections.abc import Collection, Mapping
from dataclasses import replace

from rmqcluster.base.commands import ADOPT, UP
from rmqcluster.base.text import printable
from rmqcluster.deploy.rollout.model import COOKIE, Credential, Deployment, Observed, Platform
from rmqcluster.errors import OperationRefused, WrongArgument

REDIS_PASS = "REDIS_PASS"  # noqa: S105 - the name of a variable
REDIS_ADMIN_PASS = "REDIS_ADMIN_PASS"  # noqa: S105 - the name of a variable
POSTGRES_PASS = "POSTGRES_PASS"  # noqa: S105 - the name of a variable
# These two stand for files, but are treated like the names of variables.
CERTIFICATES = "certificates"
AUTHORITY = "ca"
# No member uses these secrets, so the intent might not list them while they are being rotated.
UNRECORDED = {REDIS_ADMIN_PASS, "POSTGRES_APP_PASS"}
# The names that `rotate` accepts, each with a regular expression for the variables that it stands for.
GROUPS = {
    "cookie": COOKIE,
    "accounts": r"MQ_\w+_PASS",
    "redis": f"{REDIS_PASS}|{REDIS_ADMIN_PASS}",
    "postgres": f"{POSTGRES_PASS}|POSTGRES_APP_PASS",
    "http-token": "RMQCLUSTER_HTTP_TOKEN",
    CERTIFICATES: CERTIFICATES,
    AUTHORITY: AUTHORITY,
}
# The secrets that have to be installed on a server, in a step of their own.
CREDENTIALS = {
    credential.name: credential
    for credential in (
        Credential(REDIS_PASS, "let Redis accept the new password beside the old one", early=True),
        Credential(COOKIE, "switch the running members to the new cookie", early=True),
        Credential(POSTGRES_PASS, "set the new password in PostgreSQL"),
    )
}


def changing(found: Deployment) -> list[str]:
    """Return the names of the secrets that get a new value in this deployment, on a member or on a server."""
    names = (
        *(name for seat in found.seats for name in seat.secrets),
        *(credential.name for credential in found.credentials),
    )
    return list(dict.fromkeys(names))


def down(o: Observed) -> list[str]:
    """Return the names of the members that are not known to serve."""
    members = [seat for seat in o.deployment.seats if seat.deployed or o.survey.lists(seat.node)]
    return [seat.name for seat in members if not (seat.runs and o.survey.member(seat.node).ready)]


def blocked(o: Observed) -> tuple[str, ...]:
    """Return why no rotation may begin now, or nothing if one may.

    All members have to serve, because a member that misses a rotation could not come back by itself.
    """
    if o.deployment.has_expired_certificate:
        return (f"the certificates have expired. Before any other secret changes, renew them with `{UP}`",)
    names = down(o)
    fix = "Bring it back with the secrets that it has, or forget it if it is gone for good"
    return (f"secrets change only while all members serve, and {', '.join(names)} does not. {fix}",) if names else ()


def refusals(o: Observed) -> tuple[str, ...]:
    """Return why the plan may not change the cookie or Redis' password, which are the `early` credentials.

    They cannot change while all members restart together. A new rotation also needs all members to serve, but one that
    has already begun may continue although a member is down.
    """
    deployment = o.deployment
    names = [credential.name for credential in deployment.credentials if credential.early]  # those that members use
    if names and any(seat.together for seat in deployment.seats):
        fix = (
            "Make one change at a time: put the old value back for now. If you no longer have it, see docs/dead-host.md"
        )
        return (f"{' and '.join(names)} cannot change while all members restart together. {fix}",)
    return blocked(o) if set(names) - set(deployment.intent.rotating) else ()


def with_revoked_password(o: Observed) -> Observed:
    """Have the members restart together if an external Redis refuses their password, and all are to get another.

    No member can be drained without Redis, so a rolling change would wait for ever.
    """
    deployment = o.deployment
    all_get_another = all(REDIS_PASS in seat.secrets for seat in deployment.seats if seat.deployed)
    if not o.survey.is_refused_by_redis or not all_get_another or deployment.credentials:
        return o
    seats = tuple(replace(seat, together="Redis refuses their present login") for seat in deployment.seats)
    return replace(o, deployment=replace(deployment, seats=seats))


def group_of(variable: str) -> str | None:
    """Return the name of the group in `GROUPS` to which this variable belongs, or None."""
    return next((name for name, pattern in GROUPS.items() if re.fullmatch(pattern, variable)), None)


def chosen(names: Collection[str], variables: Collection[str], *, everything: bool) -> list[str]:
    """Return the variables that the arguments of `rotate` stand for.

    `names` are groups or variables, and `variables` are all that the platform can rotate. `everything` (`--all`)
    chooses all but the CA. Raises WrongArgument if a name is unknown, if the CA is not given alone, or unless exactly
    one of `names` and `everything` is given.
    """
    groups = {name: [variable for variable in variables if group_of(variable) == name] for name in GROUPS}
    groups = {name: group_variables for name, group_variables in groups.items() if group_variables}
    if everything == bool(names):
        raise WrongArgument(f"give either --all or names: {', '.join(groups)}, or a variable such as MQ_APP1_PASS")
    if AUTHORITY in names and len(set(names)) > 1:
        raise WrongArgument(f"{AUTHORITY} takes three changes of its own: give it alone")
    if everything:
        return [variable for variable in variables if variable != AUTHORITY]
    variables_by_name = {
        name: groups.get(name) or [variable for variable in variables if variable == name] for name in names
    }
    for name in (name for name, matches in variables_by_name.items() if not matches):
        raise WrongArgument(
            f'"{printable(name, 60)}" is no secret that can be rotated here. Give {", ".join(groups)}, or one of '
            f"{', '.join(variable for variable in variables if variable not in GROUPS)}"
        )
    return list(dict.fromkeys(variable for matches in variables_by_name.values() for variable in matches))


def is_continued(variables: Collection[str], o: Observed, command: str, fingerprints: Mapping[str, str]) -> bool:
    """Tell whether rotating `variables` continues an interrupted rotation. False means that a new one may begin.

    `fingerprints` are those of the secrets in the local files, and `command` is what the operator can type to finish
    the interrupted rotation. Raises OperationRefused if neither is possible.
    """
    rotating = o.deployment.intent.rotating
    if o.survey.adopting:
        raise OperationRefused(f"the brokers take no new password before `{ADOPT}`. Nothing was changed")
    cures_expiry = o.deployment.has_expired_certificate and set(variables) <= {CERTIFICATES, AUTHORITY}
    if not rotating and not cures_expiry and (blockers := blocked(o)):
        raise OperationRefused(f"{blockers[0]}. Nothing was changed")
    if mismatched := sorted(name for name, recorded in rotating.items() if fingerprints.get(name, "") != recorded):
        raise OperationRefused(
            f"the unfinished rotation has other values for {', '.join(mismatched)} than the files here. "
            f"Copy them from the manager that began it; or, to go on with these values instead, type: {command}"
        )
    # Every requested variable must be part of that rotation. Those in `UNRECORDED` are exempt, unless only they
    # are requested.
    if rotating and not (set(variables) - UNRECORDED or set(variables)) <= rotating.keys():
        raise OperationRefused(f"the rotation of {', '.join(sorted(rotating))} is unfinished. First type: {command}")
    return bool(rotating)


def end_rotation(platform: Platform) -> None:
    """Remove the rotation from the stored intent.

    Call this last, when the old secrets are gone. Until then, the record keeps `rotate` from generating new ones.
    """
    if (intent := platform.observe().intent).rotating:
        platform.remember(replace(intent, rotating={}))
