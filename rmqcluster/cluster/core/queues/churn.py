"""Tells queues and virtual hosts that come and go from those that are broken. Pure.

RabbitMQ records a queue before it starts its replicas, and deletes the replicas before the record. It also records a
virtual host before it starts it. To one look at the brokers, each of these moments is a fault. So a new fault is
looked at again, and counts only if the same queue or virtual host has it in every look.
"""

from dataclasses import replace

from rmqcluster.cluster.core.queues.facts import GAP_SECONDS, Move, QueueFacts, QueueReport, rebalance_moves
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState

# Before each further look. RabbitMQ gives the replicas of a quorum queue 5 s to start, and as long to end.
PAUSES_SECONDS = (0.25, 0.25, 0.5, 1.0, 2.0, 4.0)
LOOKING_SECONDS = 10.0  # slow brokers are not kept busy: after this time, no further look begins
YOUNG_SECONDS = 20.0

QueueName = tuple[str, str]  # its virtual host, and its name


class Confirmation:
    """One inspection, from its first look until no fault is in doubt."""

    def __init__(self, first: QueueReport, previous: QueueReport | None) -> None:
        """`previous` is the last inspection. The faults that it has reported are not in doubt."""
        previous = previous or QueueReport()
        self.report = first
        self._earlier = _by_name(previous)
        self._known_parts = {part.label for part in previous.down_parts}
        self._doubted = self._new_faults(first)  # each with the ids that it was seen to have
        self._doubted_vhosts = _down_vhosts(first) - self._known_parts

    @property
    def is_in_doubt(self) -> bool:
        """False beside a broker that does not answer: that is no churn, and each look would wait for it."""
        return bool(self._doubted or self._doubted_vhosts) and not _has_unread_broker(self.report)

    def add(self, look: QueueReport) -> None:
        """Makes a later look the report, without the faults that began after the first.

        Those are left to the next inspection, so this one ends however many queues come and go.
        """
        if _nodes(look) != _nodes(self.report) or _has_unread_broker(look):  # the earlier looks no longer hold
            self.report = look
            self._doubted = {}
            self._doubted_vhosts = set()
            return
        before = _by_name(self.report)
        queues = _by_name(look)
        faulty = self._new_faults(look)
        lasting = {
            name: ids | faulty[name]
            for name, ids in self._doubted.items()
            if name in faulty and _may_be_same(ids, faulty[name])
        }
        late = faulty.keys() - lasting.keys()
        for name in late:
            if name in before and name not in self._doubted and _is_same(before[name], queues[name]):
                queues[name] = before[name]
            else:
                del queues[name]
        self._doubted = lasting
        self._doubted_vhosts &= _down_vhosts(look)
        parts = tuple(part for part in look.down_parts if self._is_reported(part, late))
        self.report = replace(look, queues=tuple(queues.values()), down_parts=parts)

    def _is_reported(self, part: DownPart, late: set[QueueName]) -> bool:
        if part.kind is PartKind.VHOST:
            return part.label in self._doubted_vhosts or part.label in self._known_parts
        return part.kind is not PartKind.REPLICA or (part.vhost, part.name) not in late

    def _new_faults(self, look: QueueReport) -> dict[QueueName, frozenset[int]]:
        usable = look.running - look.drained
        queues = _by_name(look)
        faulty = {name for name, queue in queues.items() if _has_new_fault(queue, self._earlier.get(name), usable)}
        for part in look.down_parts:  # these are read last, so a queue may have been deleted since it was seen to run
            name = (part.vhost, part.name)
            is_new_replica = part.kind is PartKind.REPLICA and part.label not in self._known_parts
            if is_new_replica and name in queues and part.node in queues[name].online:
                faulty.add(name)
        return {name: queues[name].ids for name in faulty}


class QueueAges:
    """Remembers since when each queue is in the inspections."""

    def __init__(self) -> None:
        self.previous: QueueReport | None = None
        self._previous_at = 0.0
        self._declared_at: dict[QueueName, float] = {}  # of the young ones

    def judge(self, report: QueueReport, now: float) -> QueueReport:
        """Returns the report with `is_young` filled in.

        No queue is young right after the members have changed, since all leaders are spread then.
        """
        declared_at = {}
        previous = self.previous
        if previous is not None and _nodes(previous) == _nodes(report) and now - self._previous_at <= GAP_SECONDS:
            earlier = _by_name(previous)
            for name, queue in _by_name(report).items():
                if name not in earlier or not _is_same(earlier[name], queue):
                    declared_at[name] = now
                elif name in self._declared_at and now - self._declared_at[name] < YOUNG_SECONDS:
                    declared_at[name] = self._declared_at[name]
        self.previous = report
        self._previous_at = now
        self._declared_at = declared_at
        if not declared_at:
            return report
        queues = (replace(queue, is_young=name in declared_at) for name, queue in _by_name(report).items())
        return replace(report, queues=tuple(queues))


def moves_left(first: QueueReport, latest: QueueReport) -> tuple[Move, ...]:
    """Lists what a rebalance that began with the `first` inspection has yet to move."""
    moves = rebalance_moves(latest, latest.running - latest.drained)
    before = _by_name(first)
    staying = {name for name, queue in _by_name(latest).items() if name in before and _is_same(before[name], queue)}
    if len(staying) == len(first.queues) == len(latest.queues):
        return moves
    planned = {(move.vhost, move.name, move.source) for move in rebalance_moves(first, first.running - first.drained)}
    return tuple(
        move for move in moves if (move.vhost, move.name) in staying and (move.vhost, move.name, move.source) in planned
    )


def _has_new_fault(queue: QueueFacts, earlier: QueueFacts | None, usable: frozenset[str]) -> bool:
    """Does it lack something that neither an absent member nor the last inspection explains?

    Under load some replicas always lag, so that counts only for a queue that the last inspection did not have.
    """
    if queue.caught_up == queue.members and not queue.unresponsive:
        return False
    expected = queue.members & usable
    if len(expected) <= len(queue.members) // 2:
        return False
    if earlier is None or not _is_same(earlier, queue):
        return not expected <= queue.caught_up - queue.unresponsive
    has_lost_leader = queue.leader is None and earlier.leader is not None
    return has_lost_leader or bool(expected & _not_answering(queue) - _not_answering(earlier))


def _not_answering(queue: QueueFacts) -> frozenset[str]:
    return (queue.members - queue.online) | queue.unresponsive


def _is_same(earlier: QueueFacts, later: QueueFacts) -> bool:
    return _may_be_same(earlier.ids, later.ids)


def _may_be_same(earlier_ids: frozenset[int], later_ids: frozenset[int]) -> bool:
    """False only if the name is known to have been declared again."""
    return not (earlier_ids and later_ids and earlier_ids.isdisjoint(later_ids))


def _by_name(report: QueueReport) -> dict[QueueName, QueueFacts]:
    return {(queue.vhost, queue.name): queue for queue in report.queues}


def _down_vhosts(report: QueueReport) -> set[str]:
    return {part.label for part in report.down_parts if part.kind is PartKind.VHOST}


def _has_unread_broker(report: QueueReport) -> bool:
    return any(part.state is PartState.UNKNOWN for part in report.down_parts)


def _nodes(report: QueueReport) -> tuple[frozenset[str], ...]:
    return report.members, report.running, report.drained
