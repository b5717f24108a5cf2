"""Estimates whether a member's disk can take a new replica without raising its disk alarm. Pure.

The constants also include the margins that conversions and message moves keep to the alarms.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

from rmqcluster.base.amounts import size_in_words
from rmqcluster.base.commands import Advice, ToolCommand, with_names
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport

RESERVE = 0.1  # the share of an alarm's limit that is left to applications and to garbage collection
# Enough for eight batches of messages that are moved inside the brokers, where no alarm holds them back.
MOVER_MARGIN_BYTES = 64 * 2**20
# With this parameter the operator allows work although a broker cannot measure its disk. It is a global parameter, so
# that it outlasts a member's restart.
ALLOW_UNKNOWN_DISK = "rmqcluster_allow_unknown_disk"
UNKNOWN_DISK_REMEDY = (
    "see its log for why the disk monitor is off, or watch the disk yourself and run: "
    f"rmqcluster shell rabbitmq -- rabbitmqctl set_global_parameter {ALLOW_UNKNOWN_DISK} true"
)
WAL_BYTES = 512 * 2**20  # what a quorum queue receives is also in the write-ahead log, up to this size
MESSAGE_OVERHEAD_BYTES = 512
EMPTY_REPLICA_BYTES = 64 * 2**10
MARGIN = 1.1  # a factor that allows for what is published during the copy
LABEL_CHARACTERS = 60  # a note is cut off at 400 characters, which must leave room for the remedy at its end


@dataclass(frozen=True, slots=True)
class Withheld:
    """A replica that is not added, because `node` is not known to have room for it."""

    queue: QueueFacts
    node: str
    needed_bytes: int | None  # None if the queue's size could not be measured
    spare_bytes: int | None  # None if the free space on `node` could not be measured


class DiskRoom:
    """Keeps account of each member's spare disk space while one plan is made.

    Copies that are planned or under way count against all members on the same machine, since those may share a disk.
    """

    def __init__(self, report: QueueReport) -> None:
        self._report = report
        self._disks = report.disks
        self._promised: Counter[str] = Counter()  # by machine: the bytes that are reserved
        for queue in report.queues:
            for node in (queue.members - queue.caught_up) & self._disks.keys():
                if replica_size(report, queue) is not None:
                    self.reserve(queue, node)

    def with_room(self, queue: QueueFacts, nodes: Iterable[str]) -> frozenset[str]:
        """Return those of `nodes` that are known to have room for a replica of `queue`."""
        return frozenset(node for node in nodes if _fits(self.needed(queue, node), self._spare(node)))

    def reserve(self, queue: QueueFacts, node: str) -> None:
        """Reserve the space for a replica of `queue` on `node`, whose disk must have been measured."""
        self._promised[self._disks[node].machine] += self.needed(queue, node) or 0

    def withhold(self, queue: QueueFacts, nodes: Iterable[str]) -> Withheld:
        """Describe a replica that none of `nodes` can take, for the node that has the most room."""
        node = min(nodes, key=lambda node: (-(self._spare(node) or 0), node))
        return Withheld(queue, node, self.needed(queue, node), self._spare(node))

    def needed(self, queue: QueueFacts, node: str = "") -> int | None:
        """Return how many more bytes a replica on `node` takes at the peak of its copy, or None if that is unknown.

        Without a `node`, this is the size of a whole new replica.
        """
        if (size := replica_size(self._report, queue)) is None:
            return None
        # If the node is no member of the queue, any files that it has of it are being deleted.
        copied = self._held(queue, node) if node in queue.members else 0
        to_copy = max(0, size - (copied or 0))
        in_wal = min(to_copy, WAL_BYTES) if queue.kind is QueueKind.QUORUM else 0
        return int(to_copy * MARGIN) + in_wal + EMPTY_REPLICA_BYTES

    def _held(self, queue: QueueFacts, node: str) -> int | None:
        """Return the size of the queue's files on `node`, or None if that is unknown."""
        disk = self._disks.get(node)
        return disk.replica_bytes.get((queue.vhost, queue.name)) if disk is not None else None

    def _spare(self, node: str) -> int | None:
        """Return the node's free space above its alarm that is not reserved yet, or None if that is unknown."""
        disk = self._disks.get(node)
        return max(0, disk.spare_bytes - self._promised[disk.machine]) if disk is not None else None


def replica_size(report: QueueReport, queue: QueueFacts) -> int | None:
    """Estimate the size of a full replica from the leader's files, or return None if those were not measured.

    The newest messages of a quorum queue are not in its files yet, so the size of its messages counts if larger.
    """
    disk = report.disks.get(queue.leader or "")
    file_bytes = disk.replica_bytes.get((queue.vhost, queue.name)) if disk is not None else None
    if file_bytes is None or queue.kind is QueueKind.STREAM:
        return file_bytes
    return max(file_bytes, queue.size_bytes + (queue.messages + queue.unacknowledged) * MESSAGE_OVERHEAD_BYTES)


def reason(replica: Withheld) -> str:
    """Explain why the replica is withheld."""
    label = replica.queue.label[:LABEL_CHARACTERS]
    if replica.needed_bytes is None:
        return f"the size of {label} on {replica.queue.leader} could not be measured"
    if replica.spare_bytes is None:
        return f"the free disk space of {replica.node} could not be measured for {label}"
    needed = size_in_words(replica.needed_bytes)
    spare = size_in_words(replica.spare_bytes)
    return f"{label} needs {needed} on {replica.node}, which has {spare} left above its disk alarm"


def remedy(replica: Withheld) -> str:
    """Say what the operator can do to get the withheld replica added."""
    is_stream = replica.queue.kind is QueueKind.STREAM
    if replica.needed_bytes is None or replica.spare_bytes is None:
        tool = "rabbitmq-streams add_replica" if is_stream else "rabbitmq-queues add_member"
        add = ToolCommand(with_names(tool, replica.queue.name, replica.node, vhost=replica.queue.vhost))
        return Advice(f"if this lasts, check the room on {replica.node} and add the replica: ", add)
    stream_remedy = "shorten the stream's retention, or set its initial-cluster-size by policy"
    return f"free disk space on {replica.node}, or {stream_remedy if is_stream else 'work off the queue'}"


def _fits(needed: int | None, spare: int | None) -> bool:
    """Tell whether both sizes are known, and the needed one fits."""
    return needed is not None and spare is not None and needed <= spare
