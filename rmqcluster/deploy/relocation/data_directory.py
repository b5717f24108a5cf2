"""Lists and removes a member's data in one directory.

Both ends of a move within a host get the file `MARK`. The directory that the member's `.env` names always has the valid
data. Any other that is marked is only a copy, which may be incomplete or out of date, and is overwritten or deleted
without a question. So a move can break off anywhere.
"""

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.base.atomic import delete, write_file
from rmqcluster.broker.node import replay_files

MARK = "rmqcluster-copy"
_OURS = "rmqcluster"


@dataclass(frozen=True, slots=True)
class DataDirectory:
    """What one node has in `base`. Anything else in there is left alone, since it may be the top of a disk."""

    base: Path
    node: str

    @property
    def state_directory(self) -> Path:
        """Our own directory for this node, which has its lock."""
        return self.base / _OURS / self.node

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
        """Yield each path relative to `base` with its status, a directory before its content.

        That leaves out the replay log, which counts as free space.
        """
        pending = self.entries()
        while pending:
            path = pending.pop()
            with suppress(FileNotFoundError):  # a running broker has deleted it since
                status = path.lstat()
                yield path.relative_to(self.base), status
                if stat.S_ISDIR(status.st_mode):
                    pending += (
                        each for each in path.iterdir() if each != self.state_directory / replay_files.DIRECTORY
                    )

    def size_bytes(self) -> int:
        return sum(status.st_size for _, status in self.files())

    def has_archives(self) -> bool:
        """Tell whether data of any node was moved aside here."""
        return any((self.base / _OURS).glob("*/kept-*"))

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
