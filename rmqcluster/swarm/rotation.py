"""Which of a stack's secrets `rotate` can replace, and their new values."""

import secrets
from collections.abc import Collection, Mapping
from pathlib import Path

from rmqcluster.broker.atomic import write_file
from rmqcluster.errors import ConfigurationError
from rmqcluster.rollout.model import COOKIE
from rmqcluster.rollout.rotation import POSTGRES_PASS, REDIS_ADMIN_PASS, REDIS_PASS, group_of
from rmqcluster.swarm import environment
from rmqcluster.swarm.project import Project


def variables(project: Project) -> list[str]:
    """Without the user's own secrets, and without the passwords of servers outside of the stack."""
    outside = {REDIS_PASS: not project.has_redis, POSTGRES_PASS: not project.has_postgres}
    return [name for name in project.secret_variables().values() if group_of(name) and not outside.get(name)]


def fresh(names: Collection[str], dotenv: Path, environ: Mapping[str, str]) -> dict[str, str]:
    """Raises ConfigurationError for a variable that the file does not decide."""
    written = environment.read(dotenv, {})
    derived = [REDIS_ADMIN_PASS] if COOKIE in names and not written.get(REDIS_ADMIN_PASS) else []
    found = {name: secrets.token_urlsafe(environment.SECRET_BYTES) for name in (*names, *derived) if name.isupper()}
    if exported := sorted(found.keys() & environ.keys()):
        raise ConfigurationError(
            f"{', '.join(exported)} is set in the environment, where it wins over {dotenv}. Unset it, or give it a new "
            "value there and type: make up"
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
