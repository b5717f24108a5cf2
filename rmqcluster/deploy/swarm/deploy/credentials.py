"""Makes the stack's Redis and PostgreSQL accept a new password while they run.

The commands run in a one-shot container: a temporary copy of the server's service, which gets the new password as a
secret. That keeps the password out of every command line. `secret` is always that secret's name in Swarm.
"""

from collections.abc import Mapping

from rmqcluster.base.commands import RECLAIM, UP
from rmqcluster.base.process.programs import Completed
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES, REDIS, postgres_tool, redis_cli
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.errors import OperationRefused, PlatformUnavailable

# The arguments of both scripts are the new secret's file, the files of all its versions, and a command.
# _HASH pipes the password's SHA-256 hash into that command. _TWICE pipes the password in twice, as psql asks for it,
# and tries each version as the login until one works.
_HASH = 'file=$1; shift 2; printf "#%s" "$(printf %s "$(cat "$file")" | sha256sum | cut -d " " -f 1)" | "$@"'
_TWICE = (
    'new=$(cat "$1"); all=$2; shift 2; for one in "$POSTGRES_PASSWORD_FILE" $all; do '
    'printf "%s\\n%s\\n" "$new" "$new" | POSTGRES_PASSWORD_FILE=$one "$@" && exit; done'
)


def add_to_redis(engine: Engine, stack: str, secret: str, member: Mapping[str, str]) -> None:
    """Make Redis accept the new password beside the old one, until it restarts.

    `member` is a member's environment, which names the Redis user. Raises PlatformUnavailable.
    """
    command = redis_cli("-x", "ACL", "SETUSER", member.get("REDIS_USER") or "default")
    result = _run(engine, stack, REDIS, secret, _HASH, command)
    if result.out.strip() != "OK":
        raise PlatformUnavailable(f"Redis did not take the new password: {(result.out + result.err).strip()}")


def set_in_postgres(engine: Engine, stack: str, secret: str) -> None:
    """Change PostgreSQL's password to the new one. Open connections are not affected.

    It logs in with any version of the secret, since an interrupted run may have set one already. Raises
    OperationRefused if none of them works, and PlatformUnavailable for other failures.
    """
    result = _run(engine, stack, POSTGRES, secret, _TWICE, postgres_tool("psql", "-qc", r"\password"))
    last_error = result.err.strip().rpartition("psql:")[2].strip()
    if result.code != 0 and "password authentication failed" in last_error:
        raise OperationRefused(
            "PostgreSQL accepts neither the old POSTGRES_PASS nor the new one. Put the one that it has into .env, and "
            f"type: {UP}  If it is lost:  {RECLAIM}"
        )
    if result.code != 0:
        raise PlatformUnavailable(f"PostgreSQL did not take the new password: {last_error}")


def _run(engine: Engine, stack: str, service: str, secret: str, script: str, argv: list[str]) -> Completed:
    """Run one of the two scripts in a one-shot container of the service that has all versions of the secret."""
    versions = containers.versions(secret, engine.secrets(stack))
    files = containers.mounted(secret), " ".join(map(containers.mounted, versions))
    with containers.one_shot(engine, stack, service, overrides=containers.Overrides(secrets=versions)) as container:
        return containers.run(engine, container, ["sh", "-c", script, "sh", *files, *argv])
