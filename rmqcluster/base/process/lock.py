"""The exclusive lock of a data directory: at most one supervisor, and no broker that outlived its supervisor.

The lock is an flock on a file in the directory. The broker inherits the descriptor (`pass_fds`), so while a
broker runs the directory stays locked even if its supervisor was killed with SIGKILL. The file names the holder
but only the flock decides. It protects on one machine, and across machines only where the file system
supports flock between them (NFSv4 does, many others do not).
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
_HOLDER_BYTES_MAX, WORD_MAX = 4096, 80
_POLL_SECONDS = 0.1  # flock has no timeout, so the lock is polled


@dataclass(frozen=True, slots=True)
class Holder:
    """The process that holds the directory, as it recorded itself."""

    instance: str
    supervisor: ProcessId
    broker: ProcessId | None
    pid_namespace: str
    boot_id: str
    host: str

    def is_neighbour(self) -> bool:
        """Are its process ids valid in our pid namespace?"""
        return (self.pid_namespace, self.boot_id) == (pid_namespace(), boot_id())

    def outlived_broker(self) -> ProcessId | None:
        """Its broker, if that still runs although its supervisor is proven dead."""
        if not self.is_neighbour() or self.supervisor.is_alive():
            return None
        return self.broker if self.broker and self.broker.is_alive() else None

    def __str__(self) -> str:
        place = "" if self.is_neighbour() else f" in another container or on another machine ({self.host})"
        return f"instance {self.instance}, supervisor pid {self.supervisor.pid}{place}"


class DirectoryLock:
    """The lock of one data directory; held until `close` and until every process that inherited it has ended."""

    def __init__(self, directory: Path, instance: str) -> None:
        self._path = directory / FILE_NAME
        self._instance = instance
        self._descriptor: int | None = None
        self._is_suspended = False
        self.predecessor: Holder | None = None  # who held it before; proven dead once the lock is ours

    def acquire(
        self,
        wait_seconds: float,
        on_wait: Callable[[str], None],
        pause: Callable[[float], object] = time.sleep,
    ) -> None:
        """Take the lock, waiting so long for the old holder; `on_wait` is called once with the holder.

        A broker whose supervisor is dead is stopped: its name and data are now ours. `pause` is
        called between two attempts and may raise to give up. Raises `IdentityRefused` naming the holder on
        timeout, `ConfigurationError` if the directory cannot be used.
        """
        deadline = time.monotonic() + wait_seconds
        reported = ""
        while not self._try():
            holder = read_holder(self._path)
            if stale := holder and holder.outlived_broker():
                on_wait(f"{self._path.parent}: stopping broker pid {stale.pid}, whose supervisor is dead")
                if stop_process(stale, STALE_BROKER_GRACE_SECONDS, pause):
                    deadline = max(deadline, time.monotonic() + STALE_BROKER_GRACE_SECONDS)  # its helpers hold it, too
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
        """The descriptor that the broker must inherit."""
        assert self._descriptor is not None, "the lock is not held"
        return self._descriptor

    def record_broker(self, pid: int | None) -> None:
        """Record the holder of the directory, with the broker just started (None: no broker)."""
        holder = Holder(
            self._instance,
            myself(),
            None if pid is None else identify(pid),
            pid_namespace(),
            boot_id(),
            socket.gethostname(),
        )
        content = json.dumps(asdict(holder)).encode()
        # One write, then truncate: a reader sees the old text, the new one, or invalid JSON.
        os.pwrite(self.fileno(), content, 0)
        os.ftruncate(self.fileno(), len(content))

    def close(self) -> None:
        """Release the lock. Never by LOCK_UN: that would also unlock for a broker that still uses the directory."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    def suspend(self) -> None:
        """Let go of a volume that has failed, while no broker runs."""
        self._is_suspended = True
        with suppress(OSError):  # the descriptor is closed all the same
            self.close()
        self._descriptor = None

    def resume(self) -> None:
        """Take a suspended lock again. Raises OSError if that is not possible."""
        if not self._is_suspended:
            return
        try:
            self._is_suspended = not self._try()
        except ConfigurationError as error:
            raise OSError(str(error)) from error
        if self._is_suspended:
            raise OSError(f"it works again, but is in use by {read_holder(self._path) or 'an unknown process'}")

    def _try(self) -> bool:
        try:
            descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
        except OSError as error:
            raise ConfigurationError(
                f"the data directory cannot be locked: {self._path}: {error.strerror}. "
                "It must exist and belong to the broker's user"
            ) from error
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            # The file may have been deleted and recreated since it was opened: then we locked nothing.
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
    """The holder that the lock file names; None if it is unreadable or invalid (it may be half written)."""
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
    """Stop a process that is not our child: SIGTERM, then SIGKILL; False if it survives or we may not signal it.

    `pause` is called between two checks and may raise to give up.
    """
    try:
        descriptor = syscalls.pidfd_open(process.pid)
    except OSError:
        return not process.is_alive()
    try:
        if not process.is_alive():
            return True  # the id was reused before the descriptor was bound to it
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
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat(follow_symlinks=False))
    except FileNotFoundError:
        return False


def _process(record: Any) -> ProcessId:
    pid, ticks = record["pid"], record["start_ticks"]
    if type(pid) is not int or type(ticks) is not int or pid < 1:
        raise ValueError("not a process")
    return ProcessId(pid, ticks)
