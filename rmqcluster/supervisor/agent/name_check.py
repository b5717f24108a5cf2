"""Finds node names that this host cannot resolve, because a broker would wait for such a peer without saying why."""

import socket
from collections.abc import Callable

from rmqcluster.cluster.core.records import Snapshot

CHECK_SECONDS = 5.0
# A name is reported only after this many failed lookups in a row, because Swarm publishes a container's name only
# after its first health check.
FAILURES_MIN = 3


def resolves(host: str) -> bool:
    """Tell whether a host name resolves. This blocks for as long as the system's resolver takes."""
    try:
        socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (socket.gaierror, UnicodeError):
        return False
    except OSError:
        return True  # a local error, such as a lack of descriptors, says nothing about the name
    return True


class NameCheck:
    """Looks up the hosts of the nodes that our broker does not see running. A thread of its own calls `step`."""

    def __init__(self, snapshot: Callable[[], Snapshot | None], lookup: Callable[[str], bool] = resolves) -> None:
        self._snapshot = snapshot
        self._resolves = lookup
        self._failures: dict[str, int] = {}

    def step(self) -> float:
        """Look up each such host once, and count its failures in a row. Return the seconds until the next step."""
        failed = [node for node in self._unseen_nodes() if not self._resolves(node.partition("@")[2])]
        self._failures = {node: self._failures.get(node, 0) + 1 for node in failed}
        return CHECK_SECONDS

    def trouble(self) -> str:
        """Describe the names that keep failing, for the announcement. Returns "" if there are none."""
        nodes = ", ".join(node for node, count in self._failures.items() if count >= FAILURES_MIN)
        return f"the host name of {nodes} does not resolve on its host" if nodes else ""

    def _unseen_nodes(self) -> list[str]:
        """Return the announced nodes, including this one, that our broker does not see running.

        Nodes without a running supervisor are left out, because on Swarm the name of a stopped container never
        resolves.
        """
        snapshot = self._snapshot()
        if snapshot is None:
            return []
        observation = snapshot.observation
        announced = {observation.me, *(observation.store.announcements if observation.store is not None else ())}
        return sorted(announced - (observation.view.running if observation.view is not None else frozenset()))
