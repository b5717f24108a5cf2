"""Which of a stack's secrets `rotate` can replace, and their new values."""

import secrets
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

from rmqcluster.base.atomic import write_file
from rmqcluster.base.commands import DOWN_UP, UP, Command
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
    """Without the user's own secrets and certificates, and without the passwords of servers outside of the stack."""
    outside = {REDIS_PASS: not project.has_redis, POSTGRES_PASS: not project.has_postgres}
    found = [name for name in project.secret_variables().values() if group_of(name) and not outside.get(name)]
    # Swarm cannot change a secret, so one whose name is fixed would keep its value.
    now, then = fingerprints(project), fingerprints(project.having(dict.fromkeys(found, "another value")))
    found = [name for name in found if now[name] != then[name]]
    return [*found, *((CERTIFICATES, AUTHORITY) if tls.is_generated(project) else ())]


def left_out(project: Project) -> list[str]:
    """The stack's secrets that only their owner can replace."""
    found = set(project.secret_variables().values()) - set(variables(project))
    return [*sorted(found), *([tls.CERT] if project.variables.get(tls.CERT) else ())]


def fingerprints(project: Project) -> dict[str, str]:
    """Variable -> the name of its secret, which has a hash of the value."""
    declared = project.render()["secrets"]
    return {name: declared[key]["name"] for key, name in project.secret_variables().items()}


def refusals(prepared: Prepared, services: Mapping[str, Service]) -> Iterator[str]:
    """Running servers learn a new secret only from `.env`; members with another one would be locked out.

    A secret that some member has already passes, so that the operator can go back to it.
    """
    members = [set(changes.changed_secrets(prepared, services[name])) for name in MEMBERS if name in services]
    own = set.intersection(*members) - set(prepared.project.secret_variables().values()) if members else set()
    first = {COOKIE: "run `rmqcluster switch-cookie FILE` in a member, unless you have, and "}
    if REDIS_ROLE in services.keys() & prepared.stack["services"].keys():
        first[REDIS_PASS] = ""
    for name in sorted(own & first.keys()):
        yield (
            f"{name} is in a secret of your own, which cannot be replaced while the members run. Put the old one back; "
            f"or set {name} in .env and declare its secret as `init` does; "
            f"or {first[name]}accept an outage:  {DOWN_UP}"
        )


def is_replacing_authority(project: Project) -> bool:
    from rmqcluster.deploy.pki import local

    return local.stage(tls.directory(project)) is not AuthorityStage.SINGLE


def fresh(names: Collection[str], dotenv: Path, environ: Mapping[str, str]) -> dict[str, str]:
    """Raises ConfigurationError for a variable that the file does not decide."""
    written = environment.read(dotenv, {})
    derived = [REDIS_ADMIN_PASS] if COOKIE in names and not written.get(REDIS_ADMIN_PASS) else []
    found = {name: secrets.token_urlsafe(environment.SECRET_BYTES) for name in (*names, *derived) if name.isupper()}
    if exported := sorted(found.keys() & environ.keys()):
        raise ConfigurationError(
            f"{', '.join(exported)} is set in the environment, where it wins over {dotenv}. Unset it, or give it a new "
            f"value there and type: {UP}"
        )
    return found


def previous(dotenv: Path) -> Path:
    """The old secrets, while a rotation is unfinished: volumes that missed it open only with those."""
    return dotenv.with_name(f".previous.{dotenv.name.removesuffix('.env')}.env".replace("..", "."))


def store(dotenv: Path, values: Mapping[str, str]) -> None:
    """Raises ConfigurationError; `.env` is unchanged then."""
    try:
        if not previous(dotenv).exists():
            write_file(previous(dotenv), dotenv.read_bytes())
    except OSError as error:
        raise ConfigurationError(f"{previous(dotenv)} cannot be written: {error.strerror}") from error
    environment.set_values(dotenv, values)


def after_authority_stage(project: Project) -> str:
    """What the operator does next. Clients outside of the stack have to trust a CA before it is used."""
    from rmqcluster.deploy.pki import local

    place, again = tls.directory(project), f"type again: {Command('rotate ca')}"
    return {
        AuthorityStage.BOTH_TRUSTED: f"Change 1 of 3 is done. Give {place / 'ca.pem'} to all clients, then {again}",
        AuthorityStage.REISSUED: f"Change 2 of 3 is done. To stop trusting the old CA, {again}",
        AuthorityStage.SINGLE: f"Done. Give {place / 'ca.pem'} to all clients, in place of the old one.",
    }[local.stage(place)]
