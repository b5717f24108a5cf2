"""Where replicas go when a member retires, or when they are spread over the members. Pure.

A replica moves in steps: a new one is added, it catches up, and only then the old one is removed. Each function returns
the next step of every queue from one inspection alone, so an interrupted move continues from what is found.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from rmqcluster.base.commands import CONVERT_ALL, Chain, Command
from rmqcluster.cluster.core.queues.facts import Move, QueueFacts, QueueKind, QueueReport, target
from rmqcluster.cluster.core.queues.plugin_data import why_not_leave
from rmqcluster.cluster.core.queues.room import DiskRoom, Withheld, reason, remedy
from rmqcluster.cluster.core.upkeep import listed

DEFAULT_TARGET = 3  # or all members, where there are fewer; the executor's own size may be the old one
MOVING_MAX = 25  # queues that have an extra replica at a time while replicas are spread
NAMED_MAX = 10
NOBODY_STAYS = "no member would be left"

Replica = tuple[QueueFacts, str]


@dataclass(slots=True)
class Steps:
    """What can be done now, at most one thing for each queue, and the queues that have to catch up first."""

    add: list[Replica] = field(default_factory=list)
    lead: list[Move] = field(default_factory=list)
    remove: list[Replica] = field(default_factory=list)
    waiting: list[QueueFacts] = field(default_factory=list)
    withheld: list[Withheld] = field(default_factory=list)  # final only once nothing else is left

    @property
    def labels(self) -> tuple[str, ...]:
        """The queues that are not finished."""
        changed = [queue.label for queue, _ in (*self.add, *self.remove)]
        return (*(queue.label for queue in self.waiting), *changed, *(f"{m.vhost} {m.name}" for m in self.lead))


def evacuation(report: QueueReport, node: str, staying: frozenset[str]) -> Steps:
    """The next steps that take all replicas off `node`. New ones go to `staying` members with room only.

    A stream that keeps its redundancy does not hold `node` back when there is no room for a further replica.
    """
    steps, load, leaders, room = Steps(), _load(report), _leaders(report), DiskRoom(report)
    for queue in _replicated(report):
        if node not in queue.members:
            continue
        rest, free = queue.members - {node}, staying - queue.members
        members = len(staying) if room.with_room(queue, free) else 0
        if queue.leader is None or not rest <= queue.caught_up:
            steps.waiting.append(queue)
        elif not rest & staying or (free and len(rest) < _target(queue, members)):
            _add(steps, queue, free, load, room)
        else:
            _remove(steps, queue, node, rest & staying, leaders)
    return steps


def spreading(report: QueueReport) -> Steps:
    """The next steps towards the same number of replicas on all members, which have to run.

    One replica more than the target is a move under way. A queue with even more was grown on purpose, and stays.
    """
    steps, load, leaders, room = Steps(), _load(report), _leaders(report), DiskRoom(report)
    complete, size = [], len(report.members)
    for queue in _replicated(report):
        extra = len(queue.members) - min(_target(queue, size), size)
        if extra > 1:
            continue
        if queue.leader is None or not queue.members <= queue.caught_up:
            steps.waiting.append(queue)
        elif extra < 0:
            _add(steps, queue, report.members - queue.members, load, room)
        elif extra == 1:
            node = _most(queue, load)
            load[node] -= 1
            _remove(steps, queue, node, queue.members - {node}, leaders)
        else:
            complete.append(queue)
    if not steps.labels:  # the load counts only when no move is under way
        _begin_moves(steps, complete, report.members, load, room)
    return steps


def no_room(withheld: list[Withheld]) -> str:
    """The queues that stay where they are, why, and what to do."""
    labels = listed(tuple(replica.queue.label for replica in withheld))
    return f"no replica was added to {labels}: {reason(withheld[0])}; {remedy(withheld[0])}"


def why_not_retire(report: QueueReport, node: str, leaving: frozenset[str]) -> str:
    """Why `node` may not leave together with the others in `leaving`; "" if it may."""
    if classic := classic_queues_on(report, leaving):
        return "; ".join(classic_refusal(holder, labels) for holder, labels in classic.items())
    if not report.members - leaving:
        return NOBODY_STAYS
    return why_not_move(report, report.drained - {node}) or why_not_leave(report.plugin_data, leaving)


def why_not_move(report: QueueReport, drained: frozenset[str]) -> str:
    """Why no replica may move now; "" if they may."""
    if down := ", ".join(sorted(report.members - report.running)):
        forget = Command("forget NODE")
        return f"replicas move only while all members run: start {down}, or if one is gone for good: {forget}"
    return f"{', '.join(sorted(drained))} is in maintenance. First type: {reviving(drained)}" if drained else ""


def reviving(drained: Iterable[str]) -> Chain:
    return Chain(*(Command(f"revive {node}") for node in sorted(drained)))


def classic_queues_on(report: QueueReport, nodes: frozenset[str]) -> dict[str, tuple[str, ...]]:
    """Node -> the classic queues that would be lost with it: durable ones, and others that hold messages."""
    kept = [one for one in report.queues if not one.is_replicated and (one.durable or one.messages or one.size_bytes)]
    found = {node: tuple(sorted(one.label for one in kept if one.leader == node)) for node in sorted(nodes)}
    return {node: labels for node, labels in found.items() if labels}


def classic_refusal(node: str, labels: tuple[str, ...]) -> str:
    """Why `node` cannot retire, and what to do."""
    return (
        f"classic queues would be lost with {node}: {listed(labels, NAMED_MAX)}. Move their messages into quorum "
        f"queues with `{CONVERT_ALL}`. Declare any that remain classic on a member that stays, or delete them"
    )


def _begin_moves(
    steps: Steps, queues: list[QueueFacts], members: frozenset[str], load: Counter[str], room: DiskRoom
) -> None:
    for queue in queues:
        source = _most(queue, load)
        emptier = frozenset(node for node in members - queue.members if load[source] > load[node] + 1)
        if emptier and len(steps.add) < MOVING_MAX and _add(steps, queue, emptier, load, room):
            load[source] -= 1


def _add(steps: Steps, queue: QueueFacts, nodes: frozenset[str], load: Counter[str], room: DiskRoom) -> bool:
    """Add a replica on the least loaded of `nodes` that has room. False: none has."""
    if not (roomy := room.with_room(queue, nodes)):
        steps.withheld.append(room.withhold(queue, nodes))
        return False
    node = _least(roomy, load)
    room.reserve(queue, node)
    load[node] += 1
    steps.add.append((queue, node))
    return True


def _remove(steps: Steps, queue: QueueFacts, node: str, heirs: frozenset[str], leaders: Counter[str]) -> None:
    """The leader of a quorum queue hands over first, which saves an election. A stream restarts in any case."""
    if queue.kind is QueueKind.QUORUM and queue.leader == node:
        heir = _least(heirs, leaders)
        leaders[heir] += 1
        steps.lead.append(Move(queue.vhost, queue.name, node, heir))
    else:
        steps.remove.append((queue, node))


def _target(queue: QueueFacts, members: int) -> int:
    """A queue that RabbitMQ reconciles is never grown by the monitor, but it moves like any other."""
    return max(1, target(replace(queue, reconciled=False), DEFAULT_TARGET, members))


def _replicated(report: QueueReport) -> list[QueueFacts]:
    return sorted((queue for queue in report.queues if queue.is_replicated), key=lambda one: (one.vhost, one.name))


def _load(report: QueueReport) -> Counter[str]:
    return Counter(node for queue in report.queues for node in queue.members)


def _leaders(report: QueueReport) -> Counter[str]:
    return Counter(queue.leader for queue in report.queues if queue.kind is QueueKind.QUORUM and queue.leader)


def _least(nodes: Iterable[str], load: Counter[str]) -> str:
    return min(nodes, key=lambda node: (load[node], node))


def _most(queue: QueueFacts, load: Counter[str]) -> str:
    """Its member with the most replicas; among equals not its leader."""
    return min(queue.members, key=lambda node: (-load[node], node == queue.leader, node))
