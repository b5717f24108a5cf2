"""The two kinds of data that move between hosts: a member's, and the volume of the task database."""

import fcntl
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from rmqcluster.base.config.keyring import COOKIE_FILE, KEYRING_FILE
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.process import lock, syscalls
from rmqcluster.base.retry import Retry
from rmqcluster.broker.node import move_mark
from rmqcluster.broker.node.files import DataVolume
from rmqcluster.deploy.relocation.data_directory import DataDirectory
from rmqcluster.errors import OperationRefused

POLL_SECONDS = 0.1
_UNFINISHED = (".rmqcluster-first-start", ".new")  # how the directory of an interrupted first start ends


class MovableData(Protocol):
    """One host's place for the data."""

    @property
    def directory(self) -> DataDirectory: ...

    def has_data(self) -> bool:
        """Tell whether its server would find data here, if there were no mark."""

    def lasting_file(self) -> Path | None:
        """Return a file that the running server never replaces, by which two hosts can tell that they share it."""

    def secret_files(self) -> list[Path]:
        """Return the files outside the directory that are deleted with it."""

    def locked(self, seconds: float) -> AbstractContextManager[None]:
        """Hold the lock that the server holds while it runs. Raises RmqclusterError if it is not free in time."""

    def access(self) -> list[int]:
        """Return what the other host needs for `grant`."""

    def grant(self, access: Sequence[int]) -> None:
        """Let the server use a complete copy."""


@dataclass(frozen=True, slots=True)
class BrokerData:
    """A member's data. It is copied by the broker's user, who then owns the copy."""

    settings: Settings

    @property
    def directory(self) -> DataDirectory:
        return DataDirectory(self.settings.paths.mnesia_base, self.settings.node)

    def has_data(self) -> bool:
        return bool(DataVolume(self.settings).read().has_data)

    def lasting_file(self) -> Path:
        return self.directory.state_directory / lock.FILE_NAME

    def secret_files(self) -> list[Path]:
        return [self.settings.paths.home / name for name in (COOKIE_FILE, KEYRING_FILE)]

    @contextmanager
    def locked(self, seconds: float) -> Iterator[None]:
        DataVolume(self.settings).create_directory()
        with closing(lock.DirectoryLock(self.directory.state_directory, "a move")) as directory_lock:
            directory_lock.acquire(seconds, lambda _: None)
            yield

    def access(self) -> list[int]:
        return []

    def grant(self, access: Sequence[int]) -> None:
        pass


class _WholeDirectory(DataDirectory):
    """All that a volume has, since each image of PostgreSQL lays it out in its own way."""

    def entries(self) -> list[Path]:
        paths = self.base.iterdir() if self.base.is_dir() else ()
        return [path for path in paths if path.name != "lost+found" and move_mark.FILE_NAME not in path.name]

    def has_archives(self) -> bool:
        """Tell whether there is any file, which a copy would replace."""
        return any(stat.S_ISREG(status.st_mode) for _, status in self.files())


@dataclass(frozen=True, slots=True)
class PostgresData:
    """PostgreSQL's volume. It is copied by root, because the members' image does not know the server's user."""

    base: Path

    @property
    def directory(self) -> DataDirectory:
        return _WholeDirectory(self.base, "the task database")

    def has_data(self) -> bool:
        return self.lasting_file() is not None

    def lasting_file(self) -> Path | None:
        files = (file for depth in range(3) for file in self.base.glob("*/" * depth + "PG_VERSION"))
        return next((file for file in files if not file.parent.name.endswith(_UNFINISHED)), None)

    def secret_files(self) -> list[Path]:
        return []

    @contextmanager
    def locked(self, seconds: float) -> Iterator[None]:
        """Lock the directory itself, as the entrypoint of the stack's PostgreSQL does."""
        descriptor = os.open(self.base, os.O_RDONLY | os.O_DIRECTORY)

        def try_lock() -> bool:
            with suppress(BlockingIOError):
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return True
            return False

        try:
            if not Retry(seconds, POLL_SECONDS).until(try_lock):
                raise OperationRefused(f"{self.base} is in use by another container. See docker ps on that host")
            yield
        finally:
            os.close(descriptor)

    def access(self) -> list[int]:
        """Return the user and the group of the database, and the mode of the volume."""
        status = (self.lasting_file() or self.base).stat()
        return [status.st_uid, status.st_gid, stat.S_IMODE(self.base.stat().st_mode)]

    def grant(self, access: Sequence[int]) -> None:
        user, group, mode = access
        for path in (self.base, *(self.base / name for name, _ in self.directory.files())):
            os.lchown(path, user, group)
        self.base.chmod(mode)
        syscalls.sync_file_system(self.base)
