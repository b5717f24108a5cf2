"""Decides which new replicas may begin their copy now, and which wait for their turn. Pure.

Each copy takes memory on the member that receives it, and copies that share a link or a disk finish no sooner for
running together. So a member receives large queues one after the other.
"""

from collections import Counter

from rmqcluster.cluster.core.queues.facts import QueueReport

SMALL_BYTES = 2**20  # A queue below this size never waits, and its copy is over too soon to be followed.
LARGE_COPY_BYTES = 16 * 2**20  # A copy of this size is more than the lag of a busy queue.
# The next copy begins once a member has less than this left to receive, so that it is not idle between two.
TURN_BYTES = 128 * 2**20


class CopyTurns:
    """Keeps account of what each member has yet to receive while one plan is made. Ask for small queues first."""

    def __init__(self, report: QueueReport) -> None:
        self._arriving = Counter({node: progress.arriving_bytes for node, progress in report.copies.items()})

    def is_free(self, node: str) -> bool:
        """Tell whether `node` can receive another large queue now."""
        return self._arriving[node] < TURN_BYTES

    def take(self, node: str, size_bytes: int) -> bool:
        """Tell whether a copy of this size to `node` may begin now, and count it if so."""
        if size_bytes < SMALL_BYTES:
            return True
        if not self.is_free(node):
            return False
        self._arriving[node] += size_bytes
        return True
