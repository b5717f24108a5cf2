"""Follows the copies of replicas over successive inspections. Pure.

A *copy* brings a replica that is new, or was down, up to its leader. After that the replica is *settled*: it may lag
again under load, but that is no copy. What a replica lacks is estimated from the size of its queue, and from the share
of the leader's log that it has not written yet. Its own files would be a poor measure, since those of a returning
member also hold messages that are long gone.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

from rmqcluster.cluster.core.queues.facts import GAP_SECONDS, CopyProgress, QueueFacts, QueueReport, ReplicaName
from rmqcluster.cluster.core.queues.growth import LARGE_COPY_BYTES, SMALL_BYTES, TURN_BYTES
from rmqcluster.cluster.core.queues.room import replica_size

HUNG_SECONDS = 60.0  # A copy that stands still for this long gives up its turn, and may count as stuck.


@dataclass(frozen=True, slots=True)
class _Copy:
    """One copy, as it was last measured."""

    total_bytes: int
    left_bytes: int
    position: int  # the highest index or offset that the replica has written
    file_bytes: int  # the largest size that its files have had at that position
    goal: int  # the leader's position
    changed_at: float  # when it was first seen, or last advanced
    has_advanced: bool = False

    def continued(self, latest: "_Copy") -> "_Copy":
        """Combine this measurement with a later one.

        While a snapshot arrives, only the files grow. A copy that starts again advances only once it gets further than
        before, so that one which fails over and over counts as hung.
        """
        total_bytes = max(self.total_bytes, latest.left_bytes)
        if (latest.position, latest.file_bytes) > (self.position, self.file_bytes):
            return replace(latest, total_bytes=total_bytes, has_advanced=True)
        return replace(self, total_bytes=total_bytes, left_bytes=latest.left_bytes, goal=latest.goal)


class CopyHistory:
    """Tracks the copies under way, and how much each member has received."""

    def __init__(self) -> None:
        self._copies: dict[ReplicaName, _Copy] = {}
        self._settled: set[ReplicaName] = set()
        self._members: dict[tuple[str, str], frozenset[str]] = {}  # of each replicated queue, at the last inspection
        self._finished_bytes: Counter[str] = Counter()  # by member, for as long as it has more to receive
        self._copied_at = 0.0
        self._last_at = 0.0

    def needs_disks(self, report: QueueReport, now: float) -> bool:
        """Tell whether a replica may be receiving a copy, so that `judge` needs the disks measured."""
        settled = self._still_settled(now)
        return any(
            queue.leader and node in queue.online and node not in queue.caught_up and replica not in settled
            for replica, queue, node in _replicas(report)
        )

    def judge(self, report: QueueReport, now: float) -> QueueReport:
        """Record an inspection, and return its report with `copied_at`, `receiving` and the `copies` under way."""
        was_settled = self._still_settled(now)
        earlier_copies = self._copies
        self._settled = set()
        self._copies = {}
        for replica, queue, node in _replicas(report):
            earlier = earlier_copies.get(replica)
            is_new = node not in self._members.get((queue.vhost, queue.name), queue.members)
            if node in queue.caught_up or (node in queue.online and replica in was_settled):
                is_settled = True
            else:
                is_settled = self._follow(replica, earlier, _measured(report, queue, node, now, is_new))
            if is_settled:
                self._settled.add(replica)
                if earlier is not None or is_new:
                    self._finished_bytes[node] += earlier.total_bytes if earlier else replica_size(report, queue) or 0
            if is_new or (is_settled and earlier is not None):
                self._copied_at = now
        # A damaged replica may be rebuilt between two inspections, without ever being seen down.
        self._settled -= {(part.vhost, part.name, part.node) for part in report.down_parts}
        self._members = {(queue.vhost, queue.name): queue.members for queue in report.queues if queue.is_replicated}
        self._last_at = now
        return self._with_copies(report, now)

    def with_totals(self, report: QueueReport, planned: Iterable[tuple[QueueFacts, str]]) -> QueueReport:
        """Return the result of `judge` with the finished copies added, and the `planned` ones: a queue and a node."""
        copies = dict(with_planned(report, planned).copies)
        self._finished_bytes = Counter({node: self._finished_bytes[node] for node in copies})
        for node, size in self._finished_bytes.items():
            _add(copies, node, CopyProgress(size, size, queues_left=0))
        return replace(report, copies=copies)

    def _still_settled(self, now: float) -> set[ReplicaName]:
        """Return the settled replicas, or none after a gap in which a member may have been away."""
        return self._settled if now - self._last_at <= GAP_SECONDS else set()

    def _follow(self, replica: ReplicaName, earlier: _Copy | None, latest: _Copy | None) -> bool:
        """Record the measurement of a replica that has not caught up, and tell whether it is settled all the same."""
        if latest is None:
            if earlier is not None:
                self._copies[replica] = earlier
            return False
        if earlier is None:
            if latest.left_bytes < SMALL_BYTES:
                return True
            self._copies[replica] = latest
            return False
        # Under load, a replica may never be seen level with its leader.
        if earlier.goal <= latest.position < latest.goal and latest.left_bytes < TURN_BYTES:
            return True
        self._copies[replica] = earlier.continued(latest)
        return False

    def _with_copies(self, report: QueueReport, now: float) -> QueueReport:
        """Return the report with the copies that are under way."""
        copies: dict[str, CopyProgress] = {}
        receiving = set()
        for replica, copy in self._copies.items():
            is_hung = now - copy.changed_at >= HUNG_SECONDS
            arriving_bytes = 0 if is_hung else copy.left_bytes
            copied_bytes = copy.total_bytes - copy.left_bytes
            _add(copies, replica[2], CopyProgress(copied_bytes, copy.total_bytes, arriving_bytes=arriving_bytes))
            if copy.has_advanced and not is_hung:
                receiving.add(replica)
                self._copied_at = max(self._copied_at, copy.changed_at)
        queues = tuple(map(self._with_incomplete, report.queues)) if self._copies else report.queues
        return replace(report, queues=queues, copies=copies, receiving=frozenset(receiving), copied_at=self._copied_at)

    def _with_incomplete(self, queue: QueueFacts) -> QueueFacts:
        """Return the queue with its `incomplete` replicas. A small copy may be only the lag of a busy queue."""
        copies = {node: self._copies.get((queue.vhost, queue.name, node)) for node in queue.members}
        incomplete = frozenset(node for node, copy in copies.items() if copy and copy.total_bytes >= LARGE_COPY_BYTES)
        return replace(queue, incomplete=incomplete) if incomplete else queue


def with_planned(report: QueueReport, planned: Iterable[tuple[QueueFacts, str]]) -> QueueReport:
    """Return the report with these copies, which have not begun, added to the totals of their nodes."""
    copies = dict(report.copies)
    for queue, node in planned:
        if (size := replica_size(report, queue) or 0) >= SMALL_BYTES:
            _add(copies, node, CopyProgress(0, size))
    return replace(report, copies=copies)


def _replicas(report: QueueReport) -> Iterator[tuple[ReplicaName, QueueFacts, str]]:
    """Yield the replicas on running members that are not drained, each with its queue and its node."""
    usable = report.running - report.drained
    for queue in report.queues:
        for node in queue.members & usable:
            yield (queue.vhost, queue.name, node), queue, node


def _measured(report: QueueReport, queue: QueueFacts, node: str, now: float, is_new: bool) -> _Copy | None:
    """Return how far the replica on `node` is, or None if that is unknown.

    A new replica that shows nothing yet is at its beginning. It has to count, or the next copy would begin beside it.
    """
    name = (queue.vhost, queue.name)
    size = replica_size(report, queue)
    if size is None or queue.leader is None or name not in report.disks[queue.leader].log_ranges:
        return None
    before_first, goal = report.disks[queue.leader].log_ranges[name]
    disk = report.disks.get(node)
    if disk is None or name not in disk.log_ranges or node not in queue.online:
        return _Copy(size, size, -1, 0, goal, now) if is_new else None
    _, position = disk.log_ranges[name]
    lacking_share = min(1.0, max(0, goal - position) / max(1, goal - before_first))
    left_bytes = round(size * lacking_share)
    return _Copy(size if is_new else left_bytes, left_bytes, position, disk.replica_bytes.get(name, 0), goal, now)


def _add(copies: dict[str, CopyProgress], node: str, more: CopyProgress) -> None:
    """Add `more` to the progress of `node`."""
    so_far = copies.get(node, CopyProgress(0, 0, queues_left=0))
    copies[node] = CopyProgress(
        so_far.copied_bytes + more.copied_bytes,
        so_far.total_bytes + more.total_bytes,
        so_far.queues_left + more.queues_left,
        so_far.arriving_bytes + more.arriving_bytes,
    )
