"""Plans where replicas go when a member retires, or when they are spread evenly over the members. Pure.

A replica moves in steps: a new one is added, it catches up, and only then is the old one removed. `evacuation` and
`spreading` derive each queue's next step from one inspection alone, so an interrupted move continues from whatever is
found.

A queue's *target* is how many replicas it should have, and `default` is the target of a queue that declares none, or
all members if there are fewer. A member's *load* is how many replicas it has.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from rmqcluster.base.commands import CONVERT_ALL, Chain, Command
from rmqcluster.base.text import listed
from rmqcluster.cluster.core.queues.facts import Move, QueueFacts, QueueKind, QueueReport, target
from rmqcluster.cluster.core.queues.growth import REDUNDANT_COUNT, CopyTurns
from rmqcluster.cluster.core.queues.plugin_data import why_not_leave
from rmqcluster.cluster.core.queues.room import DiskRoom, Withheld, reason, remedy, replica_size

MOVING_MAX = 25  # how many queues may have an extra replica at the same time while replicas are spread
NAMED_MAX = 10  # how many classic queues a refusal names
NOBODY_STAYS = "no member would be left"

Replica = tuple[QueueFacts, str]  # a queue, and the node that has or gets the replica


@dataclass(slots=True)
class Steps:
    """The changes that can be made now, at most one for each queue, and the queues that have to wait."""

    add: list[Replica] = field(default_factory=list)
    lead: list[Move] = field(default_factory=list)  # leaders to move, before their replicas are removed
    remove: list[Replica] = field(default_factory=list)
    waiting: list[QueueFacts] = field(default_factory=list)  # queues that have to elect a leader or catch up first
    # Replicas for which no member has room. Other steps may still free some, so this is final only once none is left.
    withheld: list[Withheld] = field(default_factory=list)
    add_later: list[Replica] = field(default_factory=list)  # their members first have to finish another copy

    @property
    def labels(self) -> tuple[str, ...]:
        """The labels of the queues that are not finished, apart from those that are only withheld."""
        changed = [queue.label for queue, _ in (*self.add, *self.remove, *self.add_later)]
        return (
            *(queue.label for queue in self.waiting),
            *changed,
            *(f"{move.vhost} {move.name}" for move in self.lead),
        )


def evacuation(report: QueueReport, node: str, staying: frozenset[str], default: int = REDUNDANT_COUNT) -> Steps:
    """Return the next steps that take all replicas off `node`.

    New replicas go only to `staying` members that have room. A replica is removed without a substitute if its queue
    keeps its target anyway, or if every staying member already has one. An extra replica (see `growth.py`) for which
    there is no room does not hold `node` back.
    """
    steps = Steps()
    load = _load(report)
    leaders = _leaders(report)
    room = DiskRoom(report)
    for queue in _replicated(report):
        if node not in queue.members:
            continue
        other_replicas = queue.members - {node}
        candidates = staying - queue.members
        has_room = room.with_room(queue, candidates)
        wanted = _target(queue, default, len(staying)) if has_room else _target(queue, REDUNDANT_COUNT, 0)
        if queue.leader is None or not other_replicas <= queue.caught_up:
            steps.waiting.append(queue)
        elif not other_replicas & staying or (candidates and len(other_replicas) < wanted):
            _add(steps, queue, candidates, load, room)
        else:
            _remove(steps, queue, node, other_replicas & staying, leaders)
    return _paced(steps, report)


def spreading(report: QueueReport, default: int = REDUNDANT_COUNT) -> Steps:
    """Return the next steps towards the same number of replicas on every member. All members have to be running.

    A queue with one replica more than its target is in the middle of a move. A queue with even more was grown on
    purpose, and is left alone.
    """
    steps = Steps()
    load = _load(report)
    leaders = _leaders(report)
    room = DiskRoom(report)
    at_target = []
    member_count = len(report.members)
    for queue in _replicated(report):
        extra = len(queue.members) - min(_target(queue, default, member_count), member_count)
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
            at_target.append(queue)
    if not steps.labels:  # The loads are accurate only while no move is under way.
        _begin_moves(steps, at_target, report.members, load, room)
    return _paced(steps, report)


def no_room(withheld: list[Withheld]) -> str:
    """Describe the queues that got no new replica, with the reason and the remedy for the first of them."""
    labels = listed(tuple(replica.queue.label for replica in withheld))
    return f"no replica was added to {labels}: {reason(withheld[0])}; {remedy(withheld[0])}"


def why_not_retire(report: QueueReport, node: str, leaving: frozenset[str]) -> str:
    """Return why `node` may not leave together with the others in `leaving`, or "" if it may."""
    if classic := classic_queues_on(report, leaving):
        return "; ".join(classic_refusal(holder, labels) for holder, labels in classic.items())
    if not report.members - leaving:
        return NOBODY_STAYS
    return why_not_move(report, report.drained - {node}) or why_not_leave(report.plugin_data, leaving)


def why_not_move(report: QueueReport, drained: frozenset[str]) -> str:
    """Return why no replica may move now, or "" if they may. All members must run, and `drained` must be empty."""
    if down := ", ".join(sorted(report.members - report.running)):
        forget = Command("forget NODE")
        return f"replicas move only while all members run: start {down}, or if one is gone for good: {forget}"
    return f"{', '.join(sorted(drained))} is in maintenance. First type: {reviving(drained)}" if drained else ""


def reviving(drained: Iterable[str]) -> Chain:
    """Return the commands that end the maintenance of these members."""
    return Chain(*(Command(f"revive {node}") for node in sorted(drained)))


def classic_queues_on(report: QueueReport, nodes: frozenset[str]) -> dict[str, tuple[str, ...]]:
    """Return the labels of the classic queues that would be lost with each of `nodes`, for the nodes that have any.

    Those are the durable queues, and any others that hold messages.
    """
    worth_keeping = [
        queue
        for queue in report.queues
        if not queue.is_replicated and (queue.durable or queue.messages or queue.size_bytes)
    ]
    labels_by_node = {
        node: tuple(sorted(queue.label for queue in worth_keeping if queue.leader == node)) for node in sorted(nodes)
    }
    return {node: labels for node, labels in labels_by_node.items() if labels}


def classic_refusal(node: str, labels: tuple[str, ...]) -> str:
    """Explain that `node` cannot retire because of these classic queues, and what to do about it."""
    return (
        f"classic queues would be lost with {node}: {listed(labels, NAMED_MAX)}. Move their messages into quorum "
        f"queues with `{CONVERT_ALL}`. Declare any that remain classic on a member that stays, or delete them"
    )


def _paced(steps: Steps, report: QueueReport) -> Steps:
    """Return the steps with small queues added first, and with the large ones put off until it is their turn."""
    turns = CopyTurns(report)
    paced = replace(steps, add=[], add_later=[])
    sizes = {queue: replica_size(report, queue) or 0 for queue, _ in steps.add}
    for queue, node in sorted(steps.add, key=lambda replica: sizes[replica[0]]):
        additions = paced.add if turns.take(node, sizes[queue]) else paced.add_later
        additions.append((queue, node))
    return paced


def _begin_moves(
    steps: Steps, queues: list[QueueFacts], members: frozenset[str], load: Counter[str], room: DiskRoom
) -> None:
    """Begin to move replicas from each queue's most loaded member to one that has at least two replicas fewer."""
    for queue in queues:
        source = _most(queue, load)
        emptier = frozenset(node for node in members - queue.members if load[source] > load[node] + 1)
        if emptier and len(steps.add) < MOVING_MAX and _add(steps, queue, emptier, load, room):
            load[source] -= 1


def _add(steps: Steps, queue: QueueFacts, nodes: frozenset[str], load: Counter[str], room: DiskRoom) -> bool:
    """Plan a replica on the least loaded of `nodes` that has room, and return True.

    If none has room, record the replica as withheld and return False.
    """
    if not (with_room := room.with_room(queue, nodes)):
        steps.withheld.append(room.withhold(queue, nodes))
        return False
    node = _least(with_room, load)
    room.reserve(queue, node)
    load[node] += 1
    steps.add.append((queue, node))
    return True


def _remove(steps: Steps, queue: QueueFacts, node: str, heirs: frozenset[str], leaders: Counter[str]) -> None:
    """Plan to remove the queue's replica on `node`, or first to move its leader to one of `heirs`.

    Handing over the leader of a quorum queue saves an election. A stream restarts in any case.
    """
    if queue.kind is QueueKind.QUORUM and queue.leader == node:
        heir = _least(heirs, leaders)
        leaders[heir] += 1
        steps.lead.append(Move(queue.vhost, queue.name, node, heir))
    else:
        steps.remove.append((queue, node))


def _target(queue: QueueFacts, default: int, members: int) -> int:
    """Return how many replicas the queue should have among so many `members`.

    The lease holder never grows a queue that RabbitMQ reconciles itself, but such a queue moves like any other.
    """
    return max(1, target(replace(queue, reconciled=False), default, members))


def _replicated(report: QueueReport) -> list[QueueFacts]:
    return sorted(
        (queue for queue in report.queues if queue.is_replicated), key=lambda queue: (queue.vhost, queue.name)
    )


def _load(report: QueueReport) -> Counter[str]:
    """Count the replicas on each node."""
    return Counter(node for queue in report.queues for node in queue.members)


def _leaders(report: QueueReport) -> Counter[str]:
    """Count the leaders of quorum queues on each node."""
    return Counter(queue.leader for queue in report.queues if queue.kind is QueueKind.QUORUM and queue.leader)


def _least(nodes: Iterable[str], load: Counter[str]) -> str:
    """Return the node with the lowest count in `load`, and among equals the first by name."""
    return min(nodes, key=lambda node: (load[node], node))


def _most(queue: QueueFacts, load: Counter[str]) -> str:
    """Return the queue's member that has the most replicas. Among equals, one that is not its leader is preferred."""
    return min(queue.members, key=lambda node: (-load[node], node == queue.leader, node))
