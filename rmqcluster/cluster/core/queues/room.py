"""The margins that are kept to a member's alarms, and whether its disk can take a new replica. Pure."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport

RESERVE = 0.1  # of an alarm's limit, left to applications and to garbage collection
MOVER_MARGIN_BYTES = 64 * 2**20  # eight batches of the mover inside the brokers, which no alarm holds back
ALLOW_UNKNOWN_DISK = "rmqcluster_allow_unknown_disk"  # a global parameter, so that it outlasts a member's restart
UNKNOWN_DISK_REMEDY = (
    "see its log for why the disk monitor is off, or watch the disk yourself and run: "
    f"rabbitmqctl set_global_parameter {ALLOW_UNKNOWN_DISK} true"
)
WAL_BYTES = 512 * 2**20  # what a quorum queue receives is also in the write-ahead log, up to this size
MESSAGE_OVERHEAD_BYTES = 512
EMPTY_REPLICA_BYTES = 64 * 2**10
MARGIN = 1.1  # for what is published during the copy
LABEL_CHARACTERS = 60  # a note is cut at 400, and its remedy comes last
UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


@dataclass(frozen=True, slots=True)
class Withheld:
    """A replica that is not added. None: its size, or the room on `node`, could not be measured."""

    queue: QueueFacts
    node: str
    needed_bytes: int | None
    spare_bytes: int | None


class DiskRoom:
    """The room on each member during one plan. Copies that are planned or under way count for their whole machine."""

    def __init__(self, report: QueueReport) -> None:
        self._disks = report.disks
        self._promised: Counter[str] = Counter()
        for queue in report.queues:
            for node in (queue.members - queue.caught_up) & self._disks.keys():
                if self._size(queue) is not None:
                    self.reserve(queue, node)

    def with_room(self, queue: QueueFacts, nodes: Iterable[str]) -> frozenset[str]:
        """Those of `nodes` that are known to have room for a replica of `queue`."""
        return frozenset(node for node in nodes if _fits(self.needed(queue, node), self._spare(node)))

    def reserve(self, queue: QueueFacts, node: str) -> None:
        self._promised[self._disks[node].machine] += self.needed(queue, node) or 0

    def withhold(self, queue: QueueFacts, nodes: Iterable[str]) -> Withheld:
        """The replica that none of `nodes` can take, named for the one that comes closest."""
        node = min(nodes, key=lambda node: (-(self._spare(node) or 0), node))
        return Withheld(queue, node, self.needed(queue, node), self._spare(node))

    def needed(self, queue: QueueFacts, node: str = "") -> int | None:
        """Bytes that a replica on `node` has yet to take, at the peak of its copy."""
        if (size := self._size(queue)) is None:
            return None
        copied = self._held(queue, node) if node in queue.members else 0  # other files there are being deleted
        rest = max(0, size - (copied or 0))
        logged = min(rest, WAL_BYTES) if queue.kind is QueueKind.QUORUM else 0
        return int(rest * MARGIN) + logged + EMPTY_REPLICA_BYTES

    def _size(self, queue: QueueFacts) -> int | None:
        """The leader's files; the newest messages of a quorum queue are not in those yet."""
        files = self._held(queue, queue.leader or "")
        if files is None or queue.kind is QueueKind.STREAM:
            return files
        return max(files, queue.size_bytes + (queue.messages + queue.unacknowledged) * MESSAGE_OVERHEAD_BYTES)

    def _held(self, queue: QueueFacts, node: str) -> int | None:
        disk = self._disks.get(node)
        return disk.replica_bytes.get((queue.vhost, queue.name)) if disk is not None else None

    def _spare(self, node: str) -> int | None:
        disk = self._disks.get(node)
        return max(0, disk.spare_bytes - self._promised[disk.machine]) if disk is not None else None


def reason(replica: Withheld) -> str:
    """Why it is withheld."""
    label = replica.queue.label[:LABEL_CHARACTERS]
    if replica.needed_bytes is None:
        return f"the size of {label} on {replica.queue.leader} could not be measured"
    if replica.spare_bytes is None:
        return f"the free disk space of {replica.node} could not be measured for {label}"
    needed, spare = size_in_words(replica.needed_bytes), size_in_words(replica.spare_bytes)
    return f"{label} needs {needed} on {replica.node}, which has {spare} left above its disk alarm"


def remedy(replica: Withheld) -> str:
    is_stream = replica.queue.kind is QueueKind.STREAM
    if replica.needed_bytes is None or replica.spare_bytes is None:
        tool = "rabbitmq-streams add_replica" if is_stream else "rabbitmq-queues add_member"
        return f"if this lasts, check the room on {replica.node} and add the replica with {tool}"
    other = "shorten the stream's retention, or set its initial-cluster-size by policy"
    return f"free disk space on {replica.node}, or {other if is_stream else 'work off the queue'}"


def size_in_words(size: float) -> str:
    unit = 0
    while size >= 1024 and unit < len(UNITS) - 1:
        size, unit = size / 1024, unit + 1
    return f"{size:.1f} {UNITS[unit]}" if unit else f"{size:.0f} B"


def _fits(needed: int | None, spare: int | None) -> bool:
    return needed is not None and spare is not None and needed <= spare
