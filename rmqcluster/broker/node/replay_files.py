"""The files of this member's replay log (see `cluster/core/replay_log.py`), in our own directory on the data volume.

replay/CLUSTER/NUMBER.wal               a second name of one of RabbitMQ's write-ahead logs
replay/CLUSTER/NUMBER-TIME.checkpoints  a round of checkpoints, which the broker writes
replay/CLUSTER/held-KEY/                further names of the files that an unfinished replay needs
replay/CLUSTER/clock                    empty; its time of change is that by which the others expire

RabbitMQ never looks there, so nothing in it can change a boot.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from rmqcluster.base.atomic import delete
from rmqcluster.broker.node import raft_files
from rmqcluster.cluster.core.replay_log import FileName, KeptFile

DIRECTORY = "replay"
CLOCK = "clock"


class ReplayFiles:
    """`system` is the directory of the quorum queues' logs. Every method raises OSError."""

    def __init__(self, state_directory: Path, system: Path, cluster_id: str) -> None:
        self.system = system
        self.directory = state_directory / DIRECTORY / cluster_id

    def logs_in_use(self) -> dict[Path, os.stat_result]:
        """Return RabbitMQ's logs, the oldest first."""
        return dict(_with_status(path for _, path in sorted(raft_files.numbered(self.system, ".wal").items())))

    def link(self) -> None:
        """Give each of RabbitMQ's logs a name here, unless it has one."""
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        kept = self._kept()
        inodes = {status.st_ino for status in kept.values()}
        held = (FileName.parse(name) for directory in self.holds() for name in raft_files.names_in(directory))
        number = max((name.number for name in (*kept, *held) if name), default=0)
        for path, status in self.logs_in_use().items():
            if status.st_ino not in inodes:
                number += 1
                with suppress(FileNotFoundError):
                    (self.directory / str(FileName(number))).hardlink_to(path)

    def files(self) -> list[KeptFile]:
        """Return the logs and rounds in the order of their names."""
        inodes = {status.st_ino for status in self.logs_in_use().values()}
        return [
            KeptFile(name, status.st_size, status.st_mtime, status.st_ino in inodes)
            for name, status in sorted(self._kept().items())
        ]

    def remove(self, file: KeptFile) -> None:
        (self.directory / str(file.name)).unlink(missing_ok=True)

    def holds(self) -> dict[Path, os.stat_result]:
        return dict(_with_status(self.directory.glob("held-*")))

    def held_bytes(self) -> int:
        """Return the size of the files that only a hold keeps."""
        found = _with_status(self.directory.glob("held-*/*"))
        return sum(status.st_size for _, status in found if status.st_nlink == 1)

    def clock(self) -> float | None:
        return next((status.st_mtime for _, status in _with_status(iter([self.directory / CLOCK]))), None)

    def set_clock(self, moment: float) -> None:
        (self.directory / CLOCK).touch()
        os.utime(self.directory / CLOCK, (moment, moment))

    def settle_other_clusters(self) -> None:
        """Delete the files of any other cluster id, unless RabbitMQ goes on with their log, as after `recover`."""
        for name in {*raft_files.names_in(self.directory.parent)} - {self.directory.name}:
            other = self.directory.parent / name
            inodes = {status.st_ino for _, status in _with_status(other.glob("*.wal"))}
            if not self.directory.exists() and any(status.st_ino in inodes for status in self.logs_in_use().values()):
                other.rename(self.directory)
            else:
                delete(other)

    def _kept(self) -> dict[FileName, os.stat_result]:
        found = _with_status(self.directory / name for name in raft_files.names_in(self.directory))
        return {name: status for path, status in found if (name := FileName.parse(path.name))}


def size_bytes(state_directory: Path) -> int:
    """Return the room that deleting the replay log would make."""
    found = _with_status((state_directory / DIRECTORY).glob("*/*"))
    return sum(status.st_size for _, status in found if status.st_nlink == 1)


def _with_status(paths: Iterator[Path]) -> Iterator[tuple[Path, os.stat_result]]:
    for path in paths:
        with suppress(FileNotFoundError):
            yield path, path.stat()
