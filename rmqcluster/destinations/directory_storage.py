"""Keeps a repository in a directory, which may be a volume or a network file system.

obstore could do that too, but it neither syncs its files nor ends a call that hangs.
"""

import errno
import os
import shutil
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from rmqcluster.base.amounts import size_in_words
from rmqcluster.base.atomic import sync_directory
from rmqcluster.destinations.disk_reserve import DiskSpace, reserved_bytes, yielding_bytes
from rmqcluster.destinations.patience import PATIENCE_SECONDS, CallProgress, Patience
from rmqcluster.destinations.storage import UNFINISHED, StorageFailed, StorageFull, is_temporary, rivals, temporary_name

T = TypeVar("T")
Disks = Callable[[], Sequence[DiskSpace]]
CHUNK_BYTES = 2**20
_NO_LINKS = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS)


class DirectoryStorage:
    """See `Storage`. `disks` returns the members' disks: if one may be this disk, it is kept clear of its alarm."""

    def __init__(self, path: Path, disks: Disks | None = None, patience_seconds: float = PATIENCE_SECONDS) -> None:
        self._path = path
        self._disks = disks
        self._patience = Patience(patience_seconds)
        self._reserved_bytes = 0

    def __str__(self) -> str:
        return str(self._path)

    def get(self, name: str) -> bytes | None:
        def read(progress: CallProgress) -> bytes | None:
            chunks = []
            with suppress(FileNotFoundError), (self._path / name).open("rb") as file:
                while chunk := file.read(CHUNK_BYTES):
                    chunks.append(chunk)
                    progress.step()
                return b"".join(chunks)
            return None

        return self._run(f"read {name} from", read)

    def list(self, folder: str) -> dict[str, int]:
        def sizes(progress: CallProgress) -> dict[str, int]:
            found = {}
            with suppress(FileNotFoundError), os.scandir(self._path / folder) as entries:
                for entry in entries:
                    progress.step()
                    with suppress(FileNotFoundError):
                        if entry.is_file():
                            found[f"{folder}/{entry.name}"] = entry.stat().st_size
            return found

        return self._run("list", sizes)

    def put(self, name: str, data: bytes) -> None:
        self._write(name, data, _replace)

    def put_if_absent(self, name: str, data: bytes) -> bool:
        return self._write(name, data, _link)

    def delete(self, name: str) -> None:
        def unlink(_: CallProgress) -> None:
            with suppress(FileNotFoundError):
                (self._path / name).unlink()
                sync_directory((self._path / name).parent)  # A manifest must be gone before its packs go.

        self._run(f"delete {name} from", unlink)

    def below(self, folder: str) -> "DirectoryStorage":
        """Return the storage in one of this one's folders."""
        return DirectoryStorage(self._path / folder, self._disks)

    def duplicate(self, name: str, new_name: str) -> None:
        """Give an object a second name, unless that is taken. It needs no room if the file system has hard links."""

        def link(_: CallProgress) -> bool:
            target = self._path / new_name
            _create(target.parent)
            try:
                with suppress(FileExistsError):
                    target.hardlink_to(self._path / name)
            except OSError as error:
                if error.errno not in _NO_LINKS:
                    raise
                return False
            sync_directory(target.parent)
            return True

        if not self._run(f"write {new_name} to", link) and (data := self.get(name)) is not None:
            self.put_if_absent(new_name, data)

    def delete_folder(self, folder: str) -> None:
        """Delete a folder with all that is in it, if it exists."""

        def remove(progress: CallProgress) -> None:
            for parent, _, files in os.walk(self._path / folder, topdown=False):
                for file in files:
                    Path(parent, file).unlink()
                    progress.step()
                Path(parent).rmdir()

        self._run(f"delete {folder} from", remove)

    def discard_unfinished(self) -> None:
        for name in self.list(UNFINISHED):
            if is_temporary(Path(name).name):
                self.delete(name)

    def spare_bytes(self) -> int:
        def free(_: CallProgress) -> int:
            return shutil.disk_usage(next(path for path in (self._path, *self._path.parents) if path.exists())).free

        free_bytes = self._run("measure", free)
        if self._disks is not None:
            # Our own writing soon makes a member's figure look like that of another disk, so the reserve never shrinks.
            self._reserved_bytes = max(self._reserved_bytes, reserved_bytes(free_bytes, self._disks()))
            free_bytes += yielding_bytes(free_bytes, self._disks())
        return free_bytes - self._reserved_bytes

    def cautions(self) -> Sequence[str]:
        return ()

    def close(self) -> None:
        """Do nothing, since no file stays open."""

    def _write(self, name: str, data: bytes, publish: Callable[[Path, Path], bool]) -> bool:
        if len(data) > self.spare_bytes():
            reserve = f", since {size_in_words(self._reserved_bytes)} must stay free" if self._reserved_bytes else ""
            raise StorageFull(f"the disk of {self} is full{reserve}. Make room there")
        path, temporary = self._path / name, self._path / temporary_name(name)

        def write(progress: CallProgress) -> bool:
            for directory in (temporary.parent, path.parent):
                _create(directory)
            try:
                with temporary.open("xb") as file:  # It is encrypted, and the operator may be another user.
                    for start in range(0, len(data), CHUNK_BYTES):
                        file.write(data[start : start + CHUNK_BYTES])
                        progress.step()
                    file.flush()
                    os.fsync(file.fileno())
                progress.step()
                is_written = publish(temporary, path)
            finally:
                temporary.unlink(missing_ok=True)
            sync_directory(path.parent)
            return is_written

        return self._run(f"write {name} to", write)

    def _run(self, action: str, work: Callable[[CallProgress], T]) -> T:
        try:
            return self._patience.run(work)
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise StorageFull(f"the disk of {self} is full. Make room there") from error
            raise StorageFailed(f"cannot {action} {self}: {error.strerror or error}. Check that directory") from error


def _create(directory: Path) -> None:
    if not directory.is_dir():
        _create(directory.parent)
        directory.mkdir(exist_ok=True)
        sync_directory(directory.parent)


def _replace(temporary: Path, path: Path) -> bool:
    temporary.replace(path)
    return True


def _link(temporary: Path, path: Path) -> bool:
    """Give a file a name unless that is taken. Without hard links, as on some SMB shares, see `rivals`."""
    try:
        path.hardlink_to(temporary)
    except FileExistsError:
        return False
    except OSError as error:
        if error.errno not in _NO_LINKS:
            raise
        for name in rivals(temporary.name, (file.name for file in temporary.parent.iterdir())):
            temporary.with_name(name).unlink(missing_ok=True)
        return not path.exists() and _replace(temporary, path)
    return True
