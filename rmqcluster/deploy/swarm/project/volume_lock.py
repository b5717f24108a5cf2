"""Keeps a second Redis or PostgreSQL off the volume. Pure. It wraps the entrypoint, so the files of any release get it.

Redis has no lock, and PostgreSQL's compares process ids, which mean nothing in another container.
"""

import shlex
from collections.abc import Mapping
from pathlib import PurePosixPath
from typing import Any

from rmqcluster.deploy.swarm.compose.stack_file import role
from rmqcluster.deploy.swarm.facts import POSTGRES_ROLE, REDIS_ROLE
from rmqcluster.deploy.swarm.project.wiring import Wiring

NAME = "lock-volume"  # the script's $0
WAIT_SECONDS = 25  # less than Redis' health check allows; Swarm then starts it again
_DATA = {REDIS_ROLE: "/data", POSTGRES_ROLE: "/var/lib/postgresql/data"}
# The directory itself is locked: a file could be deleted, needs room, and would make initdb refuse the directory.
# Each process of the server inherits the descriptor. BusyBox's flock has no timeout, and one exit code for all
# failures; it is silent only if the lock is taken. Without the trap, process 1 would ignore the stop signal.
_LOCK = """\
volume=$1 seconds=$2 waited=0
shift 2
trap 'exit 1' INT TERM
exec 9<"$volume"
until trouble=$(flock -n 9 2>&1); do
  if [ -n "$trouble" ]; then
    echo "warning: $volume cannot be locked, so nothing keeps a second server off it: $trouble" >&2
    break
  fi
  [ $waited != 0 ] || echo "not starting: another container uses the volume at $volume, and two servers would lose" \\
    "data. If this service was scaled, rmqcluster up puts it back. Otherwise see docker ps on this host" >&2
  [ $waited -lt "$seconds" ] || exit 75
  sleep 1
  waited=$((waited + 1))
done
"""
# runc 1.3.3 mounts it with mode 0755, and a stack's file cannot give a tmpfs a mode. System V's memory needs no mount.
_SHARED_MEMORY = '[ -w /dev/shm ] || set -- "$@" -c dynamic_shared_memory_type=sysv\n'


def wire(wired: Wiring) -> None:
    """Changes the stack in place. Call it after TLS is wired, which refuses an entrypoint with `sh -c`."""
    for name, service in wired.stack["services"].items():
        if role(service) not in _DATA:
            continue
        is_postgres = _words(service, "command")[:1] == ["postgres"]
        start = _words(service, "entrypoint") or (["docker-entrypoint.sh"] if is_postgres else [])
        volume = _volume(service)
        if volume is None or not start or not start[0].endswith("sh"):  # its image may have no shell
            wired.warnings.append(
                f"compose.yml: services.{name}: its data is not locked against a second server. That needs a shell "
                f"script as its entrypoint, and a volume that holds {_data(service)}"
            )
            continue
        script = _LOCK + (_SHARED_MEMORY if is_postgres else "") + 'exec "$@"'
        service["entrypoint"] = ["/bin/sh", "-c", script, NAME, volume, str(WAIT_SECONDS), *start]


def _data(service: Mapping[str, Any]) -> PurePosixPath:
    return PurePosixPath(str(service["environment"].get("PGDATA") or _DATA[role(service)]))


def _volume(service: Mapping[str, Any]) -> str | None:
    """Where the volume with the data is mounted."""
    targets = [str(mount["target"]) for mount in service.get("volumes", ()) if mount.get("source")]
    return max(filter(_data(service).is_relative_to, targets), key=len, default=None)


def _words(service: Mapping[str, Any], key: str) -> list[str]:
    command = service.get(key) or ()
    return shlex.split(command) if isinstance(command, str) else list(command)
