"""Plans which missing replicas the lease holder adds, and on which members. Pure.

A queue's *target* is how many replicas it should have, and `default` is the target of a queue that declares none. A
stream that declares none gets one on every member, so that clients can read it through each. Without a declared target,
three replicas are *redundancy*, and any beyond them are *extra*. A replica is *withheld* if no member is known to have
disk space for it. A queue that RabbitMQ reconciles itself gets no replicas here.

`CopyTurns` decides which new replicas may begin their copy now, and which wait for their turn. Each copy takes memory
on the member that receives it, and copies that share a link or a disk finish no sooner for running together. So a
member receives large queues one after the other.
"""

from collections import Counter
from dataclasses import dataclass

from rmqcluster.cluster.core.queues.facts import Growth, QueueFacts, QueueKind, QueueReport, cache_last, strays, target
from rmqcluster.cluster.core.queues.room import DiskRoom, Withheld, replica_size

SMALL_BYTES = 2**20  # A queue below this size never waits, and its copy is over too soon to be followed.
LARGE_COPY_BYTES = 16 * 2**20  # A copy of this size is more than the lag of a busy queue.
# The next copy begins once a member has less than this left to receive, so that it is not idle between two.
TURN_BYTES = 128 * 2**20

REDUNDANT_COUNT = 3  # so many replicas survive the loss of a member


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


@dataclass(frozen=True, slots=True)
class GrowthPlan:
    """The missing replicas that can be added now, those that no member has room for, and those that wait."""

    due: tuple[Growth, ...] = ()
    withheld: tuple[Withheld, ...] = ()
    starting: tuple[tuple[QueueFacts, str], ...] = ()  # each replica of `due` as its queue and node, in order of need
    waiting: tuple[tuple[QueueFacts, str], ...] = ()  # the replicas whose member first has to finish another copy


@cache_last
def plan(report: QueueReport, running: frozenset[str], default: int = 3) -> GrowthPlan:
    """Place the missing replicas evenly on the `running` nodes. The same report always gives the same plan.

    A queue without a leader can take no replica, and a replica on a node outside the cluster does not count. Disk space
    goes to redundancy first, and to small queues before large ones. A queue then gets its extra replicas one at a
    time, because each may count towards its majority at once, and RabbitMQ may refuse another while one lags.

    Large queues wait for their turn, as `CopyTurns` decides. Their disk space is reserved meanwhile.
    """
    candidates = running & report.members
    room = DiskRoom(report)
    load = Counter(node for queue in report.queues for node in queue.members)
    due: dict[tuple[QueueKind, str, str], set[str]] = {}
    without_room: list[Withheld] = []
    turns = CopyTurns(report)
    starting: list[tuple[QueueFacts, str]] = []
    waiting: list[tuple[QueueFacts, str]] = []

    def place(queue: QueueFacts, count: int) -> None:
        """Plan `count` more replicas of the queue, each on the least loaded candidate that has room."""
        available = set(candidates - queue.members)
        for _ in range(min(count, len(available))):
            if with_room := room.with_room(queue, available):
                node = min(with_room, key=lambda node: (load[node], node))
                room.reserve(queue, node)
                load[node] += 1
                if turns.take(node, replica_size(report, queue) or 0):
                    starting.append((queue, node))
                    due.setdefault((queue.kind, node, queue.vhost), set()).add(queue.name)
                else:
                    waiting.append((queue, node))
            else:
                without_room.append(room.withhold(queue, available))
                node = without_room[-1].node
            available.remove(node)

    growable = (queue for queue in report.queues if queue.is_replicated and queue.leader and not queue.reconciled)
    below_target = (queue for queue in growable if _count(queue, report) < target(queue, default, len(report.members)))
    growing = sorted(below_target, key=lambda queue: (room.needed(queue) or 0, queue.vhost, queue.name))
    for queue in growing:
        place(queue, _required(queue, default) - _count(queue, report))
    for queue in growing:
        if not lacks_redundancy(queue, report, default) and queue.members & candidates <= queue.caught_up:
            place(queue, 1)
    growths = (Growth(kind, node, vhost, frozenset(names)) for (kind, node, vhost), names in sorted(due.items()))
    return GrowthPlan(tuple(growths), tuple(without_room), tuple(starting), tuple(waiting))


def missing(report: QueueReport, running: frozenset[str], default: int = 3) -> tuple[Growth, ...]:
    """Return the missing replicas that can be added now."""
    return plan(report, running, default).due


@cache_last
def missing_count(report: QueueReport, running: frozenset[str], default: int = 3) -> int:
    """Return how many replicas are to be added, settled, or removed from nodes that are no longer members.

    Withheld replicas do not count, except on a member that arrived after the inspection. Its disk was just not measured
    yet, and the operation that adds replicas inspects again. Nor do replicas count while they wait for their turn.
    """
    planned = plan(report, running, default)
    unmeasured = sum(replica.node not in report.running for replica in planned.withheld)
    return len({*planned.starting, *unsettled(report, running)}) + unmeasured + len(strays(report))


def unsettled(report: QueueReport, running: frozenset[str]) -> tuple[tuple[QueueFacts, str], ...]:
    """Return the unlisted replicas on `running` nodes that can be settled now, each as its queue and node.

    To *settle* one is to list it if its Raft group counts it, and otherwise to remove it. Only a group with a leader
    and a majority can tell which.
    """
    if not report.unlisted:
        return ()
    working = (queue for queue in report.queues if queue.leader and len(queue.online) > len(queue.members) // 2)
    return tuple(
        (queue, node)
        for queue in working
        for node in sorted(running - queue.members)
        if (queue.vhost, queue.name, node) in report.unlisted
    )


def refused(report: QueueReport, default: int) -> tuple[tuple[QueueFacts, str, str], ...]:
    """Return the queue, the node and the reason of each replica at which growth has failed, and that is still due."""
    if not report.refusals:
        return ()
    usable = report.running - report.drained
    due = dict.fromkeys((*plan(report, usable, default).starting, *unsettled(report, usable)))
    reasons = ((queue, node, report.refusals.get((queue.vhost, queue.name, node))) for queue, node in due)
    return tuple((queue, node, reason) for queue, node, reason in reasons if reason is not None)


def withheld(report: QueueReport, default: int = 3) -> tuple[Withheld, ...]:
    """Return the missing replicas for which no running member is known to have room."""
    return plan(report, report.running - report.drained, default).withheld


def lacks_redundancy(queue: QueueFacts, report: QueueReport, default: int) -> bool:
    """Tell whether the queue has fewer replicas than its target, apart from extra ones."""
    return _count(queue, report) < _required(queue, default)


def _required(queue: QueueFacts, default: int) -> int:
    """Return the queue's target without its extra replicas."""
    return target(queue, min(default, REDUNDANT_COUNT))


def _count(queue: QueueFacts, report: QueueReport) -> int:
    """Count the queue's replicas on nodes that are still members of the cluster."""
    return len(queue.members & report.members)
