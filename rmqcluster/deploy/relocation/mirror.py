"""Makes one directory equal to a member's data in another, and copies only the blocks that differ.

A copied file gets the time stamp of its original last, once its content is on the disk. So a file with the same size
and time stamp need not be read again, and a copy can break off anywhere.
"""

import hashlib
import os
import stat
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path, PurePosixPath
from typing import IO, NamedTuple, Protocol

from rmqcluster.base.atomic import delete
from rmqcluster.base.process import lock, syscalls
from rmqcluster.deploy.relocation.data_directory import DataDirectory

BLOCK_BYTES = 2**20
SYNC_BYTES = 128 * 2**20  # unsynced data is limited, so that it does not hold up the syncs of others on that disk
SETTLED_SECONDS = 5.0  # a file that is newer could change again within one tick of its time stamp


class Entry(NamedTuple):
    """A file, directory or symbolic link. Only a file has a size and a time stamp."""

    mode: int
    size: int = 0
    mtime_ns: int = 0
    link: str = ""  # relative, if it leads to something below the same base


class Mirror(Protocol):
    """The receiving end of a copy. Names are relative to its base."""

    def listing(self) -> Mapping[str, Entry]: ...

    def digests(self, name: str) -> Sequence[str]:
        """Return a hash of each block of a file."""

    def delete(self, name: str) -> None: ...

    def write(self, name: str, offset: int, content: bytes) -> None: ...

    def finish(self, name: str, entry: Entry) -> None:
        """Create a directory or link, or complete a file whose blocks have been written."""

    def sync(self) -> None:
        """Put everything on the disk."""


def listing(directory: DataDirectory) -> dict[str, Entry]:
    """Return what there is to copy, a directory before its content.

    That leaves out sockets, the lock, and the unpacked plugins, which the broker unpacks again at each boot.
    """
    entries = {}
    for name, status in directory.files():
        if name.name == lock.FILE_NAME or name.parts[0] == f"{directory.node}-plugins-expand":
            continue
        if stat.S_ISREG(status.st_mode):
            entries[str(name)] = Entry(status.st_mode, status.st_size, status.st_mtime_ns)
        elif stat.S_ISDIR(status.st_mode):
            entries[str(name)] = Entry(status.st_mode)
        elif stat.S_ISLNK(status.st_mode):
            with suppress(FileNotFoundError):  # a running broker has deleted it since
                entries[str(name)] = Entry(status.st_mode, link=_link(directory.base, name))
    return entries


def _link(base: Path, name: Path) -> str:
    """Return a link's target in a form that means the same below another base."""
    link = base / name
    target = os.path.normpath(link.parent / link.readlink())
    return os.path.relpath(target, link.parent) if Path(target).is_relative_to(base) else target


def update(source: DataDirectory, mirror: Mirror, *, is_stopped: bool) -> Iterator[int]:
    """Copy what differs, and yield after each block how many bytes are left to compare.

    The result is exact only if the member `is_stopped`. Raises OSError.
    """
    now_ns = datetime.now(UTC).timestamp() * 1e9
    present = dict(mirror.listing())
    wanted = listing(source)
    # The file system's clock may be behind this one, so another file has to show that it has moved on too.
    newest_ns = max((entry.mtime_ns for entry in wanted.values()), default=0)
    settled_ns = min(now_ns, newest_ns) - SETTLED_SECONDS * 1e9
    for name, entry in reversed(list(present.items())):
        if name not in wanted or stat.S_IFMT(wanted[name].mode) != stat.S_IFMT(entry.mode):
            mirror.delete(name)
            del present[name]
    changed = {name: entry for name, entry in wanted.items() if present.get(name) != entry}
    left_bytes = sum(entry.size for entry in changed.values())
    for name, entry in changed.items():
        if not stat.S_ISREG(entry.mode):
            mirror.finish(name, entry)
            continue
        try:
            file = _open(source.base / name, os.O_RDONLY)
        except FileNotFoundError:
            if is_stopped:
                raise
            continue
        with file:
            for done_bytes in _copy_blocks(file, name, mirror, mirror.digests(name) if name in present else ()):
                yield max(0, left_bytes - done_bytes)
            is_settled = is_stopped or entry.mtime_ns < settled_ns
            mirror.finish(name, entry._replace(size=file.tell(), mtime_ns=entry.mtime_ns if is_settled else 0))
        left_bytes -= entry.size
    mirror.sync()


def _copy_blocks(file: IO[bytes], name: str, mirror: Mirror, digests: Sequence[str]) -> Iterator[int]:
    """Write the blocks that differ in the mirror, and yield the position after each."""
    for index, block in enumerate(_blocks(file)):
        if index >= len(digests) or digests[index] != _digest(block):
            mirror.write(name, index * BLOCK_BYTES, block)
        yield file.tell()
        if len(block) < BLOCK_BYTES:  # what is appended from now on would not begin at the start of a block
            return


class LocalMirror:
    """A mirror on this host. `owner` has the ids that its files get, where -1 changes nothing."""

    def __init__(self, directory: DataDirectory, owner: tuple[int, int] = (-1, -1)) -> None:
        self._directory = directory
        self._owner = owner
        self._unsynced_bytes = 0
        self._stamps: dict[Path, int] = {}  # for the files that are complete, but not on the disk yet

    def listing(self) -> Mapping[str, Entry]:
        return listing(self._directory)

    def digests(self, name: str) -> Sequence[str]:
        with _open(self._path(name), os.O_RDONLY) as file:
            return [_digest(block) for block in _blocks(file)]

    def delete(self, name: str) -> None:
        delete(self._path(name))

    def write(self, name: str, offset: int, content: bytes) -> None:
        with self._open_to_write(name) as file:
            file.seek(offset)
            file.write(content)
        self._unsynced_bytes += len(content)
        if self._unsynced_bytes >= SYNC_BYTES:
            self.sync()

    def finish(self, name: str, entry: Entry) -> None:
        path = self._path(name)
        if stat.S_ISLNK(entry.mode):
            path.unlink(missing_ok=True)
            path.symlink_to(entry.link)
        elif stat.S_ISDIR(entry.mode):
            path.mkdir(exist_ok=True)
            path.chmod(stat.S_IMODE(entry.mode))
        else:
            with self._open_to_write(name) as file:
                file.truncate(entry.size)
                os.fchmod(file.fileno(), stat.S_IMODE(entry.mode))
            self._stamps[path] = entry.mtime_ns
        os.lchown(path, *self._owner)

    def sync(self) -> None:
        syscalls.sync_file_system(self._directory.base)
        for path, mtime_ns in self._stamps.items():
            os.utime(path, ns=(mtime_ns, mtime_ns), follow_symlinks=False)
        self._stamps.clear()
        self._unsynced_bytes = 0

    def _open_to_write(self, name: str) -> IO[bytes]:
        path = self._path(name)
        if path.exists() and not os.access(path, os.W_OK):
            path.chmod(0o600)
        return _open(path, os.O_WRONLY | os.O_CREAT)

    def _path(self, name: str) -> Path:
        relative = PurePosixPath(name)
        if not relative.parts or relative.is_absolute() or ".." in relative.parts:
            raise ValueError(f"{name!r} is not a name below {self._directory.base}")
        return self._directory.base / relative


def _open(path: Path, flags: int) -> IO[bytes]:
    return os.fdopen(os.open(path, flags | os.O_NOFOLLOW, 0o600), "wb" if flags & os.O_WRONLY else "rb")


def _blocks(file: IO[bytes]) -> Iterator[bytes]:
    return iter(partial(file.read, BLOCK_BYTES), b"")


def _digest(block: bytes) -> str:
    return hashlib.sha256(block).hexdigest()
