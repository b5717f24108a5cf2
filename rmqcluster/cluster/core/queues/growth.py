"""Which missing replicas are added, and on which members. Pure."""

from collections import Counter
from dataclasses import dataclass

from rmqcluster.cluster.core.queues.facts import Growth, QueueFacts, QueueKind, QueueReport, cache_last, strays, target
from rmqcluster.cluster.core.queues.room import DiskRoom, Withheld


@dataclass(frozen=True, slots=True)
class GrowthPlan:
    """The missing replicas that can be added now, and those that no member has room for."""

    due: tuple[Growth, ...] = ()
    withheld: tuple[Withheld, ...] = ()


@cache_last
def plan(report: QueueReport, running: frozenset[str], default: int = 3) -> GrowthPlan:
    """The replicas that are missing on `running` nodes, spread over the nodes, in a fixed order.

    A queue without a leader can take none. A replica on a node outside the cluster does not count. Room goes to
    redundancy first, and to small queues before large ones. A stream then gets its further replicas one at a time:
    each counts for its majority at once, and RabbitMQ refuses another while one lags.
    """
    candidates, room = running & report.members, DiskRoom(report)
    load = Counter(node for queue in report.queues for node in queue.members)
    due: dict[tuple[QueueKind, str, str], set[str]] = {}
    without_room: list[Withheld] = []

    def place(queue: QueueFacts, count: int) -> None:
        free = set(candidates - queue.members)
        for _ in range(min(count, len(free))):
            if roomy := room.with_room(queue, free):
                node = min(roomy, key=lambda node: (load[node], node))
                room.reserve(queue, node)
                load[node] += 1
                due.setdefault((queue.kind, node, queue.vhost), set()).add(queue.name)
            else:
                without_room.append(room.withhold(queue, free))
                node = without_room[-1].node
            free.remove(node)

    able = (queue for queue in report.queues if queue.is_replicated and queue.leader and not queue.reconciled)
    short = (queue for queue in able if _count(queue, report) < target(queue, default, len(report.members)))
    growing = sorted(short, key=lambda queue: (room.needed(queue) or 0, queue.vhost, queue.name))
    for queue in growing:
        place(queue, target(queue, default) - _count(queue, report))
    for queue in growing:
        if not lacks_redundancy(queue, report, default) and queue.members & candidates <= queue.caught_up:
            place(queue, 1)
    growths = (Growth(kind, node, vhost, frozenset(names)) for (kind, node, vhost), names in sorted(due.items()))
    return GrowthPlan(tuple(growths), tuple(without_room))


def missing(report: QueueReport, running: frozenset[str], default: int = 3) -> tuple[Growth, ...]:
    """The replicas that can be added now."""
    return plan(report, running, default).due


@cache_last
def missing_count(report: QueueReport, running: frozenset[str], default: int = 3) -> int:
    """How many replicas to add, or to remove from nodes that are no members.

    A member that arrived after the inspection was not measured: its replicas count, and the growth inspects again.
    """
    planned = plan(report, running, default)
    unseen = sum(replica.node not in report.running for replica in planned.withheld)
    return sum(len(growth.names) for growth in planned.due) + unseen + len(strays(report))


def withheld(report: QueueReport, default: int = 3) -> tuple[Withheld, ...]:
    """The missing replicas that no running member is known to have room for."""
    return plan(report, report.running - report.drained, default).withheld


def lacks_redundancy(queue: QueueFacts, report: QueueReport, default: int) -> bool:
    """False for a stream that lacks only the further replicas through which it is read."""
    return _count(queue, report) < target(queue, default)


def _count(queue: QueueFacts, report: QueueReport) -> int:
    return len(queue.members & report.members)
