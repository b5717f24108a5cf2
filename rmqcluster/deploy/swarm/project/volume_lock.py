"""Keeps a second Redis or PostgreSQL on the same host from starting on a volume that is in use. It does no I/O.

Redis has no lock of its own, and PostgreSQL's compares process ids, which mean nothing in another container. So each
server's entrypoint is wrapped in a script that locks the volume. This works with the stack files of any release.
If the volume cannot be locked at all, the script prints a warning and starts the server anyway.
PostgreSQL's script also refuses a volume that a move has marked.
"""

import shlex
from collections.abc import Iterable, Mapping
from pathlib import PurePosixPath
from typing import Any

from rmqcluster.broker.node import move_mark
from rmqcluster.deploy.swarm.compose.stack_file import role
from rmqcluster.deploy.swarm.facts import POSTGRES_ROLE, REDIS_ROLE
from rmqcluster.deploy.swarm.project.wiring import Wiring

NAME = "lock-volume"  # the script's $0
# The script waits this long for the lock, which is less than Redis' health check allows. Then it exits, and Swarm
# starts it again.
WAIT_SECONDS = 25
POSTGRES_DATA = "/var/lib/postgresql/data"  # unless the service sets PGDATA
_DATA = {REDIS_ROLE: "/data", POSTGRES_ROLE: POSTGRES_DATA}
# The script locks the directory itself, because a lock file could be deleted, needs space, and would make initdb
# refuse the directory. Each process of the server inherits the locked descriptor.
# BusyBox's flock has no timeout, and one exit code for all failures; it prints nothing only if somebody else holds the
# lock. Without the trap, process 1 would ignore the stop signal.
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
# A move between hosts marks each copy that is not the valid one.
_MOVED = f"""\
if [ -e "$volume/{move_mark.FILE_NAME}" ]; then
  echo "not starting: $volume has an old or unfinished copy from a move. Type:  rmqcluster up" >&2
  exit 78
fi
"""
# runc 1.3.3 mounts /dev/shm with mode 0755, and a stack file cannot set the mode of a tmpfs. In that case
# PostgreSQL falls back to System V shared memory, which needs no mount.
_SHARED_MEMORY = '[ -w /dev/shm ] || set -- "$@" -c dynamic_shared_memory_type=sysv\n'


def wire(wired: Wiring) -> None:
    """Wrap the entrypoints of Redis and PostgreSQL in the locking script, or warn where that is not possible.

    Call it after TLS has been wired, because that step refuses an entrypoint with `sh -c`.
    """
    for name, service in wired.stack["services"].items():
        if role(service) not in _DATA:
            continue
        is_postgres = _as_list(service, "command")[:1] == ["postgres"]
        entrypoint = _as_list(service, "entrypoint") or (["docker-entrypoint.sh"] if is_postgres else [])
        volume = _volume(service)
        # Unless the entrypoint is a shell or a shell script, the image may have no shell to run ours.
        if volume is None or not entrypoint or not entrypoint[0].endswith("sh"):
            wired.warnings.append(
                f"compose.yml: services.{name}: its data is not locked against a second server. That needs a shell "
                f"script as its entrypoint, and a volume that holds {_data_directory(service)}"
            )
            continue
        script = _LOCK + (_MOVED + _SHARED_MEMORY if is_postgres else "") + 'exec "$@"'
        service["entrypoint"] = ["/bin/sh", "-c", script, NAME, volume, str(WAIT_SECONDS), *entrypoint]


def _data_directory(service: Mapping[str, Any]) -> PurePosixPath:
    """Return the directory in which the server keeps its data."""
    return PurePosixPath(str(service["environment"].get("PGDATA") or _DATA[role(service)]))


def _volume(service: Mapping[str, Any]) -> str | None:
    """Return the mount point of the volume that holds the server's data, or None if there is no such volume."""
    targets = [str(mount["target"]) for mount in service.get("volumes", ()) if mount.get("source")]
    return holding(_data_directory(service), targets)


def holding(directory: PurePosixPath, mount_points: Iterable[str]) -> str | None:
    """Return the mount point whose volume holds this directory, or None."""
    return max(filter(directory.is_relative_to, mount_points), key=len, default=None)


def _as_list(service: Mapping[str, Any], key: str) -> list[str]:
    """Return the service's `command` or `entrypoint` as a list of arguments."""
    command = service.get(key) or ()
    return shlex.split(command) if isinstance(command, str) else list(command)
