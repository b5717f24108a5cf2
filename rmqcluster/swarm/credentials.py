"""Lets the stack's Redis and PostgreSQL accept a new password while they run.

It reaches them as a secret of a one-shot container in their place, and so is in no command line.
"""

from collections.abc import Mapping

from rmqcluster.errors import PlatformUnavailable
from rmqcluster.swarm import containers
from rmqcluster.swarm.engine import Engine
from rmqcluster.swarm.inside import POSTGRES, REDIS, postgres_tool, redis_cli

# Both take the secret's file, and then the command that reads from them.
_HASH = 'file=$1; shift; printf "#%s" "$(printf %s "$(cat "$file")" | sha256sum | cut -d " " -f 1)" | "$@"'
_TWICE = 'file=$1; shift; printf "%s\\n%s\\n" "$(cat "$file")" "$(cat "$file")" | "$@"'


def add_to_redis(engine: Engine, stack: str, secret: str, member: Mapping[str, str]) -> None:
    """Beside the old one, until Redis restarts. `member` is a member's environment. Raises PlatformUnavailable."""
    command = redis_cli("-x", "ACL", "SETUSER", member.get("REDIS_USER") or "default")
    said = _run(engine, stack, REDIS, secret, _HASH, command)
    if said.out.strip() != "OK":
        raise PlatformUnavailable(f"Redis did not take the new password: {(said.out + said.err).strip()}")


def set_in_postgres(engine: Engine, stack: str, secret: str) -> None:
    """Open connections stay. Raises PlatformUnavailable."""
    said = _run(engine, stack, POSTGRES, secret, _TWICE, postgres_tool("psql", "-qc", r"\password"))
    # The old one is refused if this has been done before; `up` ends by logging in with the new one.
    if said.code != 0 and "password authentication failed" not in said.err:
        raise PlatformUnavailable(f"PostgreSQL did not take the new password: {said.err.strip()}")


def _run(engine: Engine, stack: str, service: str, secret: str, script: str, argv: list[str]) -> containers.Said:
    with containers.one_shot(engine, stack, service, overrides=containers.Overrides(secrets=(secret,))) as visitor:
        return containers.run(engine, visitor, ["sh", "-c", script, "sh", containers.mounted(secret), *argv])
