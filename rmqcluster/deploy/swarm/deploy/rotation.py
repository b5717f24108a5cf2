"""Finds the secrets of a stack that `rotate` can replace, and generates and stores their new values.

Most are variables of `.env`. CERTIFICATES and AUTHORITY stand for the files of the local CA, and are listed beside
them.
"""

import secrets
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

from rmqcluster.base.atomic import write_file
from rmqcluster.base.commands import DOWN_UP, UP
from rmqcluster.deploy.pki import provided
from rmqcluster.deploy.pki.model import AuthorityStage
from rmqcluster.deploy.rollout.model import COOKIE
from rmqcluster.deploy.rollout.rotation import (
    AUTHORITY,
    CERTIFICATES,
    POSTGRES_PASS,
    REDIS_ADMIN_PASS,
    REDIS_PASS,
    group_of,
)
from rmqcluster.deploy.swarm.deploy import changes, tls
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.facts import MEMBERS, REDIS_ROLE, Service
from rmqcluster.deploy.swarm.project import environment
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import ConfigurationError


def variables(project: Project) -> list[str]:
    """Return the names of the secrets that `rotate` can replace.

    That excludes the user's own secrets and certificates, and the passwords of servers outside the stack.
    """
    is_external = {REDIS_PASS: not project.has_redis, POSTGRES_PASS: not project.has_postgres}
    names = [name for name in project.secret_variables().values() if group_of(name) and not is_external.get(name)]
    # Swarm cannot change a secret, so one with a fixed name would keep its value. Keep only those whose name
    # changes with the value.
    fingerprints_now = fingerprints(project)
    fingerprints_after = fingerprints(project.having(dict.fromkeys(names, "another value")))
    names = [name for name in names if fingerprints_now[name] != fingerprints_after[name]]
    return [*names, *((CERTIFICATES, AUTHORITY) if tls.is_generated(project) else ())]


def left_out(project: Project) -> list[str]:
    """Return the stack's secrets that `rotate` cannot replace, because the operator provides them."""
    names = set(project.secret_variables().values()) - set(variables(project))
    return [*sorted(names), *([provided.CERT] if project.variables.get(provided.CERT) else ())]


def fingerprints(project: Project) -> dict[str, str]:
    """Return the name that each variable's secret has in Swarm. That name normally contains a hash of the value."""
    declared = project.render()["secrets"]
    return {name: declared[key]["name"] for key, name in project.secret_variables().items()}


def refusals(prepared: Prepared, services: Mapping[str, Service]) -> Iterator[str]:
    """Yield a refusal if the cookie or Redis' password changes in a secret that is not made from `.env`.

    Running servers can be taught a new value only from `.env`, so restarted members would be locked out. A value that
    some member already has is let through, so that the operator can go back to it.
    """
    changed = [set(changes.changed_secrets(prepared, services[name])) for name in MEMBERS if name in services]
    not_from_env = set.intersection(*changed) - set(prepared.project.secret_variables().values()) if changed else set()
    # The secrets to which this applies, each with what has to be done before an outage can change it.
    first_steps = {COOKIE: "run `rmqcluster switch-cookie FILE` in a member, unless you have, and "}
    if REDIS_ROLE in services.keys() & prepared.stack["services"].keys():
        first_steps[REDIS_PASS] = ""
    for name in sorted(not_from_env & first_steps.keys()):
        yield (
            f"{name} is in a secret of your own, which cannot be replaced while the members run. Put the old one back; "
            f"or set {name} in .env and declare its secret as `init` does; "
            f"or {first_steps[name]}accept an outage:  {DOWN_UP}"
        )


def is_replacing_authority(project: Project) -> bool:
    """Tell whether a replacement of the local CA has begun, and is not finished."""
    from rmqcluster.deploy.pki import local

    return local.stage(tls.directory(project)) is not AuthorityStage.SINGLE


def fresh(names: Collection[str], dotenv: Path, environ: Mapping[str, str]) -> dict[str, str]:
    """Generate a new random value for each of the `names` that is a variable.

    If Redis' admin password is only derived from the cookie, a new cookie brings a new value for that too. Raises
    ConfigurationError if the environment sets one of the variables, since it would win over `.env`.
    """
    values_in_file = environment.read(dotenv, {})
    derived = [REDIS_ADMIN_PASS] if COOKIE in names and not values_in_file.get(REDIS_ADMIN_PASS) else []
    new_values = {
        name: secrets.token_urlsafe(environment.SECRET_BYTES) for name in (*names, *derived) if name.isupper()
    }
    if exported := sorted(new_values.keys() & environ.keys()):
        raise ConfigurationError(
            f"{', '.join(exported)} is set in the environment, where it wins over {dotenv}. Unset it, or give it a new "
            f"value there and type: {UP}"
        )
    return new_values


def previous(dotenv: Path) -> Path:
    """Return the path of the file that keeps the old secrets while a rotation is unfinished.

    A volume that has missed the rotation can be opened only with those.
    """
    return dotenv.with_name(f".previous.{dotenv.name.removesuffix('.env')}.env".replace("..", "."))


def store(dotenv: Path, values: Mapping[str, str]) -> None:
    """Write the new values into `.env`, after saving a copy of it unless an unfinished rotation has left one.

    Raises ConfigurationError, in which case `.env` is unchanged.
    """
    try:
        if not previous(dotenv).exists():
            write_file(previous(dotenv), dotenv.read_bytes())
    except OSError as error:
        raise ConfigurationError(f"{previous(dotenv)} cannot be written: {error.strerror}") from error
    environment.set_values(dotenv, values)


def after_authority_stage(project: Project) -> str:
    """Return what the operator has to do after the current stage of replacing the CA.

    The stages are separate commands, because clients outside the stack have to trust a CA before it is used.
    """
    from rmqcluster.deploy.pki import local

    return local.after_stage(tls.directory(project))
