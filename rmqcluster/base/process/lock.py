"""Locks a data directory, so that only one supervisor uses it, and never while an earlier one's broker still runs.

The lock is an flock on a file in the directory. The broker inherits the descriptor (`pass_fds`), so the directory stays
locked while the broker runs, even if its supervisor was killed with SIGKILL. The file's content names the holder, but
only the flock decides who has the lock. It protects on one machine, and across machines only if the file system
supports flock between them. NFSv4 does, and many others do not.
"""

import fcntl
import json
import os
import select
import signal
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from rmqcluster.base.process import syscalls
from rmqcluster.base.process.procfs import ProcessId, boot_id, identify, myself, pid_namespace
from rmqcluster.base.retry import Retry
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError, IdentityRefused

FILE_NAME = ".rmqcluster.lock"
STALE_BROKER_GRACE_SECONDS = 5.0
_HOLDER_BYTES_MAX = 4096
WORD_MAX = 80  # how many characters of a holder's instance and host are kept
_POLL_SECONDS = 0.1  # flock has no timeout, so the lock is polled.


@dataclass(frozen=True, slots=True)
class Holder:
    """The supervisor that holds a directory, and its broker, as recorded in the lock file."""

    instance: str  # the id of that run of the supervisor
    supervisor: ProcessId
    broker: ProcessId | None
    pid_namespace: str
    boot_id: str
    host: str

    def is_neighbour(self) -> bool:
        """Tell whether it ran in our pid namespace and since our last boot, so that its pids are valid here."""
        return (self.pid_namespace, self.boot_id) == (pid_namespace(), boot_id())

    def outlived_broker(self) -> ProcessId | None:
        """Return its broker if that still runs although the supervisor is known to be dead, and otherwise None."""
        if not self.is_neighbour() or self.supervisor.is_alive():
            return None
        return self.broker if self.broker and self.broker.is_alive() else None

    def __str__(self) -> str:
        place = "" if self.is_neighbour() else f" in another container or on another machine ({self.host})"
        return f"instance {self.instance}, supervisor pid {self.supervisor.pid}{place}"


class DirectoryLock:
    """The lock of one data directory. It is held until `close`, and until every process that inherited it has ended."""

    def __init__(self, directory: Path, instance: str) -> None:
        self._path = directory / FILE_NAME
        self._instance = instance
        self._descriptor: int | None = None
        self._is_suspended = False
        self.predecessor: Holder | None = None  # the previous holder, which must be dead once the lock is ours

    def acquire(
        self,
        wait_seconds: float,
        on_wait: Callable[[str], None],
        pause: Callable[[float], object] = time.sleep,
    ) -> None:
        """Take the lock, and wait up to `wait_seconds` for its present holder to end.

        A broker whose supervisor is dead is stopped, because its name and data are now ours. That is possible only if
        it runs in our pid namespace. `on_wait` is called with a line for the log whenever there is a new reason to
        wait. `pause` is called between two attempts, and may raise to give up.

        Raises `IdentityRefused`, which names the holder, on timeout. Raises `ConfigurationError` if the directory
        cannot be used.
        """
        deadline = time.monotonic() + wait_seconds
        reported = ""
        while not self._try_lock():
            holder = read_holder(self._path)
            if stale_broker := holder and holder.outlived_broker():
                on_wait(f"{self._path.parent}: stopping broker pid {stale_broker.pid}, whose supervisor is dead")
                if stop_process(stale_broker, STALE_BROKER_GRACE_SECONDS, pause):
                    # The broker's helper processes hold the lock too, so give them time to end.
                    deadline = max(deadline, time.monotonic() + STALE_BROKER_GRACE_SECONDS)
                holder = None
            text = f"{self._path.parent} is in use by {holder or 'an unknown process'}"
            if time.monotonic() >= deadline:
                raise IdentityRefused(
                    f"{text}; waited {wait_seconds:g} s. Stop that process, or give this member its own data directory"
                )
            if text != reported:
                on_wait(f"{text}; waiting up to {wait_seconds:g} s for it to end")
                reported = text
            pause(_POLL_SECONDS)
        self.predecessor = read_holder(self._path)
        self.record_broker(None)

    def fileno(self) -> int:
        """Return the descriptor that the broker must inherit."""
        assert self._descriptor is not None, "the lock is not held"
        return self._descriptor

    def record_broker(self, pid: int | None) -> None:
        """Write this supervisor and its broker's `pid` into the lock file. None means that no broker is running."""
        holder = Holder(
            self._instance,
            myself(),
            None if pid is None else identify(pid),
            pid_namespace(),
            boot_id(),
            socket.gethostname(),
        )
        content = json.dumps(asdict(holder)).encode()
        # Write once, and then truncate. A reader sees the old text, the new one, or invalid JSON.
        os.pwrite(self.fileno(), content, 0)
        os.ftruncate(self.fileno(), len(content))

    def close(self) -> None:
        """Close our descriptor, which releases the lock unless a broker has inherited it.

        It never uses LOCK_UN, which would also unlock the directory for a broker that is still using it.
        """
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    def suspend(self) -> None:
        """Release the lock of a volume that has failed, so that it can be unmounted. No broker may be running."""
        self._is_suspended = True
        with suppress(OSError):  # The descriptor is closed even if that reports an error.
            self.close()
        self._descriptor = None

    def resume(self) -> None:
        """Take a suspended lock again. Raises OSError if that is not possible."""
        if not self._is_suspended:
            return
        try:
            self._is_suspended = not self._try_lock()
        except ConfigurationError as error:
            raise OSError(str(error)) from error
        if self._is_suspended:
            raise OSError(f"it works again, but is in use by {read_holder(self._path) or 'an unknown process'}")

    def _try_lock(self) -> bool:
        """Try once to take the lock, and tell whether that succeeded. Raises `ConfigurationError` if it cannot work."""
        try:
            descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
        except OSError as error:
            raise ConfigurationError(
                f"the data directory cannot be locked: {self._path}: {error.strerror}. "
                "It must exist and belong to the broker's user"
            ) from error
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            # If the file was deleted or replaced since it was opened, our lock protects nothing.
            locked = _is_path_of(descriptor, self._path)
        except BlockingIOError:
            locked = False
        except OSError as error:
            os.close(descriptor)
            raise ConfigurationError(
                f"the data directory cannot be locked: {self._path}: {error.strerror}. "
                "Its file system must support flock"
            ) from error
        if locked:
            self._descriptor = descriptor
        else:
            os.close(descriptor)
        return locked


def read_holder(path: Path) -> Holder | None:
    """Return the holder that the lock file names, or None if the file is unreadable, invalid or half written."""
    try:
        with path.open("rb") as file:
            record: Any = parse_json(file.read(_HOLDER_BYTES_MAX))
        broker = record["broker"]
        return Holder(
            printable(str(record["instance"]), WORD_MAX),
            _process(record["supervisor"]),
            None if broker is None else _process(broker),
            str(record["pid_namespace"]),
            str(record["boot_id"]),
            printable(str(record["host"]), WORD_MAX),
        )
    except (OSError, ValueError, KeyError, TypeError):
        return None


def stop_process(process: ProcessId, grace_seconds: float, pause: Callable[[float], object] = time.sleep) -> bool:
    """Stop a process that is not our child, with SIGTERM and then SIGKILL. Each gets `grace_seconds` to work.

    Returns False if the process survives, or if we cannot signal it, for lack of permission or of a pidfd. `pause` is
    called between two checks, and may raise to give up.
    """
    try:
        descriptor = syscalls.pidfd_open(process.pid)
    except OSError:
        return not process.is_alive()
    try:
        if not process.is_alive():
            return True  # It has ended, and the descriptor may belong to a new process with the same pid.
        for number in (signal.SIGTERM, signal.SIGKILL):
            syscalls.pidfd_send_signal(descriptor, number)
            ending = Retry(grace_seconds, _POLL_SECONDS, sleep=pause)
            if ending.until(lambda: select.select([descriptor], [], [], 0.0)[0]):
                return True
        return False
    except PermissionError:
        return False
    except ProcessLookupError:
        return True
    finally:
        os.close(descriptor)


def _is_path_of(descriptor: int, path: Path) -> bool:
    """Tell whether `path` still names the file that `descriptor` has open."""
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat(follow_symlinks=False))
    except FileNotFoundError:
        return False


def _process(record: Any) -> ProcessId:
    """Parse a process from the lock file's JSON. Raises ValueError, KeyError or TypeError if it is invalid."""
    pid = record["pid"]
    ticks = record["start_ticks"]
    if type(pid) is not int or type(ticks) is not int or pid < 1:
        raise ValueError("not a process")
    return ProcessId(pid, ticks)
