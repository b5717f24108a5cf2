"""Finds node names that this host cannot resolve. A broker that cannot resolve a peer waits without saying why."""

import socket
from collections.abc import Callable

from rmqcluster.cluster.core.records import Snapshot

CHECK_SECONDS = 5.0
FAILURES_MIN = 3  # Swarm publishes a container's name only after its first health check


def resolves(host: str) -> bool:
    """Blocks for as long as the system's resolver takes."""
    try:
        socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (socket.gaierror, UnicodeError):
        return False
    except OSError:
        return True  # a local shortage says nothing about the name
    return True


class NameCheck:
    """Runs on a thread of its own, and looks nothing up while the broker sees every announced node."""

    def __init__(self, snapshot: Callable[[], Snapshot | None], lookup: Callable[[str], bool] = resolves) -> None:
        self._snapshot, self._resolves = snapshot, lookup
        self._failures: dict[str, int] = {}

    def step(self) -> float:
        failed = [node for node in self._unseen() if not self._resolves(node.partition("@")[2])]
        self._failures = {node: self._failures.get(node, 0) + 1 for node in failed}
        return CHECK_SECONDS

    def trouble(self) -> str:
        nodes = ", ".join(node for node, count in self._failures.items() if count >= FAILURES_MIN)
        return f"the host name of {nodes} does not resolve on its host" if nodes else ""

    def _unseen(self) -> list[str]:
        """Only nodes whose supervisor runs: on Swarm the name of a stopped container never resolves."""
        snapshot = self._snapshot()
        if snapshot is None:
            return []
        o = snapshot.observation
        announced = {o.me, *(o.store.announcements if o.store is not None else ())}
        return sorted(announced - (o.view.running if o.view is not None else frozenset()))
