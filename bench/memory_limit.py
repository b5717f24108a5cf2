"""Gives each member of a benchmark's cluster a real memory limit, as its container would. This needs root."""

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from bench.rivals import Cluster
from rmqcluster.deploy.demo import state

LIMIT_BYTES = 2 * 2**30  # that of a default stack
POLL_SECONDS = 0.2  # a supervisor needs several times as long to start its broker
_TOP = Path("/sys/fs/cgroup")


class MemoryGroup:
    """A cgroup with the limit: below this process's own with cgroup v1, and at the top with v2."""

    def __init__(self, name: str) -> None:
        own_groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
        is_v1 = "memory" in own_groups
        self._directory = (_TOP / "memory" / own_groups["memory"].lstrip("/") if is_v1 else _TOP) / name
        self._directory.mkdir()
        (self._directory / ("memory.limit_in_bytes" if is_v1 else "memory.max")).write_text(str(LIMIT_BYTES))

    def add(self, pid: int) -> None:
        """Move a process here, unless it has ended. The children that it starts from now on follow it."""
        if not self.holds(pid):
            with suppress(ProcessLookupError):
                (self._directory / "cgroup.procs").write_text(str(pid))

    def holds(self, pid: int) -> bool:
        return str(pid) in (self._directory / "cgroup.procs").read_text().split()

    def remove(self) -> None:
        self._directory.rmdir()


@contextmanager
def limited(cluster: Cluster) -> Iterator[dict[int, MemoryGroup]]:
    """Keep each member in a group of its own, even if a command restarts it. The cluster ends with the block."""
    groups = {number: MemoryGroup(f"rmqcluster-bench-{os.getpid()}-{number}") for number in cluster.numbers}
    has_ended = threading.Event()

    def follow() -> None:
        while not has_ended.wait(POLL_SECONDS):
            for member in state.load(cluster.demo.directory).nodes:
                process = cluster.brokers.get(member.number) or member.supervisor
                if process is not None and process.is_alive():
                    groups[member.number].add(process.pid)

    follower = threading.Thread(target=follow)
    follower.start()
    try:
        yield groups
    finally:
        has_ended.set()
        follower.join()
        cluster.end()
        for group in groups.values():
            group.remove()
