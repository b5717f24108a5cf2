"""Lets the stack's Redis and PostgreSQL accept a new password while they run.

It reaches them as a secret of a one-shot container in their place, and so is in no command line.
"""

from collections.abc import Mapping

from rmqcluster.base.commands import RECLAIM, UP
from rmqcluster.base.process.programs import Completed
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES, REDIS, postgres_tool, redis_cli
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.errors import OperationRefused, PlatformUnavailable

# Both take the new secret's file, the files of all its versions, and then the command that reads from them.
_HASH = 'file=$1; shift 2; printf "#%s" "$(printf %s "$(cat "$file")" | sha256sum | cut -d " " -f 1)" | "$@"'
_TWICE = (
    'new=$(cat "$1"); all=$2; shift 2; for one in "$POSTGRES_PASSWORD_FILE" $all; do '
    'printf "%s\\n%s\\n" "$new" "$new" | POSTGRES_PASSWORD_FILE=$one "$@" && exit; done'
)


def add_to_redis(engine: Engine, stack: str, secret: str, member: Mapping[str, str]) -> None:
    """Beside the old one, until Redis restarts. `member` is a member's environment. Raises PlatformUnavailable."""
    command = redis_cli("-x", "ACL", "SETUSER", member.get("REDIS_USER") or "default")
    said = _run(engine, stack, REDIS, secret, _HASH, command)
    if said.out.strip() != "OK":
        raise PlatformUnavailable(f"Redis did not take the new password: {(said.out + said.err).strip()}")


def set_in_postgres(engine: Engine, stack: str, secret: str) -> None:
    """Open connections stay. It logs in with any version, since an interrupted run may have set one.

    Raises OperationRefused if none opens the database, and PlatformUnavailable.
    """
    said = _run(engine, stack, POSTGRES, secret, _TWICE, postgres_tool("psql", "-qc", r"\password"))
    last = said.err.strip().rpartition("psql:")[2].strip()
    if said.code != 0 and "password authentication failed" in last:
        raise OperationRefused(
            "PostgreSQL accepts neither the old POSTGRES_PASS nor the new one. Put the one that it has into .env, and "
            f"type: {UP}  If it is lost:  {RECLAIM}"
        )
    if said.code != 0:
        raise PlatformUnavailable(f"PostgreSQL did not take the new password: {last}")


def _run(engine: Engine, stack: str, service: str, secret: str, script: str, argv: list[str]) -> Completed:
    versions = containers.versions(secret, engine.secrets(stack))
    files = containers.mounted(secret), " ".join(map(containers.mounted, versions))
    with containers.one_shot(engine, stack, service, overrides=containers.Overrides(secrets=versions)) as visitor:
        return containers.run(engine, visitor, ["sh", "-c", script, "sh", *files, *argv])
