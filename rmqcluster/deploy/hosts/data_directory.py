"""Copies a member's data to another directory of its host, and removes it from one.

Both ends of a move get the file `MARK`. The directory that the member's `.env` names always has the valid data. Any
other that is marked is only a copy, which may be incomplete or out of date, and is overwritten or deleted without a
question. So a move can break off anywhere.
"""

import os
import shutil
import stat
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.base.atomic import write_file

MARK = "rmqcluster-copy"
_OURS = "rmqcluster"


@dataclass(frozen=True, slots=True)
class DataDirectory:
    """What one node has in `base`. Anything else in there is left alone, since it may be the top of a disk."""

    base: Path
    node: str

    @property
    def is_marked(self) -> bool:
        return (self.base / MARK).exists()

    def is_at(self, other: "DataDirectory") -> bool:
        """Tell whether both are the same directory, even if a link or a mount gives it two names."""
        with suppress(OSError):
            return self.base.samefile(other.base)
        return self.base == other.base

    def entries(self) -> list[Path]:
        """Return the node's directory, its files beside that, and our own directory."""
        if not self.base.is_dir():
            return []
        prefixes = (f"{self.node}-", f"{self.node}.")
        return [
            path for path in self.base.iterdir() if path.name in (_OURS, self.node) or path.name.startswith(prefixes)
        ]

    def files(self) -> Iterator[tuple[Path, os.stat_result]]:
        """Yield each path relative to `base` with its status, a directory before its content."""
        pending = self.entries()
        while pending:
            path = pending.pop()
            with suppress(FileNotFoundError):  # a running broker has deleted it since
                status = path.lstat()
                yield path.relative_to(self.base), status
                if stat.S_ISDIR(status.st_mode):
                    pending += path.iterdir()

    def size_bytes(self) -> int:
        return sum(status.st_size for _, status in self.files())

    def copies(self) -> list["DataDirectory"]:
        """Return the other directories of the moves in which this one has taken part, if they are still marked."""
        names = (self.base / MARK).read_text().splitlines() if self.is_marked else []
        others = (DataDirectory(Path(name), self.node) for name in names)
        return [other for other in others if other.is_marked and not other.is_at(self)]

    def mark(self, other: "DataDirectory") -> None:
        """Mark this directory, and note the other end of the move."""
        names = {str(copy.base) for copy in (*self.copies(), other)}
        write_file(self.base / MARK, "".join(f"{name}\n" for name in sorted(names)).encode(), 0o644)

    def unmark(self) -> None:
        (self.base / MARK).unlink(missing_ok=True)

    def remove(self) -> None:
        for path in self.entries():
            delete(path)
        self.unmark()


def copy_ahead(source: DataDirectory, target: DataDirectory, unchanged_since: float, seconds: float) -> int:
    """Copy files of a running member that have not changed since that Unix time, for about `seconds`.

    Returns the number of bytes that are left. A newer file could change again within one tick of its time stamp.
    """
    _mark_both(source, target)
    ends_at = time.monotonic() + seconds
    left_bytes = 0
    for name, status in source.files():
        is_directory = stat.S_ISDIR(status.st_mode)
        if _is_copied(status, target.base / name) or (not is_directory and status.st_mtime >= unchanged_since):
            continue
        if is_directory or time.monotonic() < ends_at:
            with suppress(FileNotFoundError):  # the broker has deleted it since
                _copy(source, target, name, status)
        else:
            left_bytes += status.st_size
    return left_bytes


def complete_copy(source: DataDirectory, target: DataDirectory) -> None:
    """Make `target` equal to the data of a stopped member, and write it to its disk."""
    _mark_both(source, target)
    wanted = dict(source.files())
    for name, _ in list(target.files()):
        if name not in wanted:
            delete(target.base / name)
    for name, status in wanted.items():
        if not _is_copied(status, target.base / name):
            _copy(source, target, name, status)
    os.sync()


def _mark_both(source: DataDirectory, target: DataDirectory) -> None:
    target.mark(source)
    source.mark(target)


def _is_copied(original: os.stat_result, path: Path) -> bool:
    try:
        copy = path.lstat()
    except FileNotFoundError:
        return False
    if stat.S_ISLNK(original.st_mode) or (copy.st_mode, copy.st_uid) != (original.st_mode, original.st_uid):
        return False
    return stat.S_ISDIR(copy.st_mode) or (copy.st_size, copy.st_mtime_ns) == (original.st_size, original.st_mtime_ns)


def _copy(source: DataDirectory, target: DataDirectory, name: Path, status: os.stat_result) -> None:
    """Copy one file, link or empty directory. It gets the time stamp from before the copy, and gets it last."""
    original = source.base / name
    copy = target.base / name
    delete(copy)
    if stat.S_ISLNK(status.st_mode):
        link = original.readlink()
        copy.symlink_to(target.base / link.relative_to(source.base) if link.is_relative_to(source.base) else link)
        os.lchown(copy, status.st_uid, status.st_gid)
        return
    if stat.S_ISDIR(status.st_mode):
        copy.mkdir()
    elif stat.S_ISREG(status.st_mode):
        _copy_content(original, copy)
    else:
        return  # a socket is of no use without its process
    os.chown(copy, status.st_uid, status.st_gid, follow_symlinks=False)
    copy.chmod(stat.S_IMODE(status.st_mode))
    os.utime(copy, ns=(status.st_atime_ns, status.st_mtime_ns))


def _copy_content(original: Path, copy: Path) -> None:
    """Copy a file, and sync it, or a power cut could leave its size and time stamp without its content."""
    with os.fdopen(os.open(original, os.O_RDONLY | os.O_NOFOLLOW), "rb") as reader, copy.open("xb") as writer:
        shutil.copyfileobj(reader, writer)
        writer.flush()
        os.fsync(writer.fileno())


def delete(path: Path) -> None:
    """Delete a file, a link or a directory with its content, if it exists."""
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
