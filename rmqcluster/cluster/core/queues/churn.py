"""Tells queues and virtual hosts that are just being declared or deleted (*churn*) from broken ones. Pure.

RabbitMQ records a queue before it starts its replicas, and deletes the replicas before the record. It also records a
virtual host before it starts it. In a single *look*, which is one query of the brokers, each of these moments seems to
be a fault. So an inspection that finds a new fault looks again, and reports the fault only if the same queue or virtual
host has it in every look. Until then, the fault is *in doubt*. But if the members change or a broker does not answer,
the latest look is reported as it is.
"""

from dataclasses import replace

from rmqcluster.cluster.core.queues.facts import GAP_SECONDS, Move, QueueFacts, QueueReport, rebalance_moves
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState

# The pause before each further look. RabbitMQ gives a quorum queue's replicas 5 s to start, and as long to end.
PAUSES_SECONDS = (0.25, 0.25, 0.5, 1.0, 2.0, 4.0)
LOOKING_SECONDS = 10.0  # no further look begins after this time, so that slow brokers are not kept busy
YOUNG_SECONDS = 20.0  # how long a newly declared queue counts as young

QueueName = tuple[str, str]  # its virtual host, and its name


class Confirmation:
    """Combines the looks of one inspection into its `report`. The caller adds looks while `is_in_doubt` is true."""

    def __init__(self, first: QueueReport, previous: QueueReport | None) -> None:
        """Begin with the `first` look. Faults that the `previous` inspection has reported are not in doubt."""
        previous = previous or QueueReport()
        self.report = first
        self._earlier = _by_name(previous)
        self._known_parts = {part.label for part in previous.down_parts}
        self._doubted = self._new_faults(first)  # by queue: the ids that its replicas were seen to have
        self._doubted_vhosts = _down_vhosts(first) - self._known_parts

    @property
    def is_in_doubt(self) -> bool:
        """Whether another look is needed to confirm a fault.

        This is False while a broker does not answer: that is no churn, and each look would wait for that broker.
        """
        return bool(self._doubted or self._doubted_vhosts) and not _has_unread_broker(self.report)

    def add(self, look: QueueReport) -> None:
        """Make a later look the report, without the faults that began after the first look.

        Those are left to the next inspection, so that this one ends however many queues come and go. A queue with such
        a fault keeps its earlier, sound state if it has one, and is otherwise left out.
        """
        # If the members have changed or one is silent, the earlier looks no longer hold.
        if _nodes(look) != _nodes(self.report) or _has_unread_broker(look):
            self.report = look
            self._doubted = {}
            self._doubted_vhosts = set()
            return
        before = _by_name(self.report)
        queues = _by_name(look)
        faulty = self._new_faults(look)
        still_faulty = {
            name: ids | faulty[name]
            for name, ids in self._doubted.items()
            if name in faulty and _may_be_same(ids, faulty[name])
        }
        newly_faulty = faulty.keys() - still_faulty.keys()
        for name in newly_faulty:
            if name in before and name not in self._doubted and _is_same(before[name], queues[name]):
                queues[name] = before[name]
            else:
                del queues[name]
        self._doubted = still_faulty
        self._doubted_vhosts &= _down_vhosts(look)
        parts = tuple(part for part in look.down_parts if self._is_reported(part, newly_faulty))
        self.report = replace(look, queues=tuple(queues.values()), down_parts=parts)

    def _is_reported(self, part: DownPart, newly_faulty: set[QueueName]) -> bool:
        """Tell whether a part that is down belongs in the report, which it does not if its fault has just begun."""
        if part.kind is PartKind.VHOST:
            return part.label in self._doubted_vhosts or part.label in self._known_parts
        return part.kind is not PartKind.REPLICA or (part.vhost, part.name) not in newly_faulty

    def _new_faults(self, look: QueueReport) -> dict[QueueName, frozenset[int]]:
        """Return the queues with a fault that the previous inspection did not report, each with its replicas' ids."""
        usable = look.running - look.drained
        queues = _by_name(look)
        faulty = {name for name, queue in queues.items() if _has_new_fault(queue, self._earlier.get(name), usable)}
        # The parts are read after the queues, so a queue may have been deleted since its replica was seen running.
        for part in look.down_parts:
            name = (part.vhost, part.name)
            is_new_replica = part.kind is PartKind.REPLICA and part.label not in self._known_parts
            if is_new_replica and name in queues and part.node in queues[name].online:
                faulty.add(name)
        return {name: queues[name].ids for name in faulty}


class QueueAges:
    """Tracks when each queue first appeared in an inspection, so that short-lived queues cause no rebalance."""

    def __init__(self) -> None:
        self.previous: QueueReport | None = None
        self._previous_at = 0.0
        self._declared_at: dict[QueueName, float] = {}  # only for the queues that are still young

    def judge(self, report: QueueReport, now: float) -> QueueReport:
        """Record an inspection, and return its report with `is_young` filled in.

        No queue is young right after the members have changed, because all leaders should be spread then. Nor is
        one young in the first inspection, or in the first after a long gap.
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
    """Return the moves that a rebalance has yet to make, given its `first` and its `latest` inspection.

    If queues have come or gone meanwhile, only the moves of the first plan count. The rebalance might otherwise never
    end.
    """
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
    """Tell whether the queue has a fault that neither an absent member nor its `earlier` state explains.

    Under load some replicas always lag, so lagging counts only for a queue that the last inspection did not have.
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
    """Return the queue's members whose replica is down or unresponsive."""
    return (queue.members - queue.online) | queue.unresponsive


def _is_same(earlier: QueueFacts, later: QueueFacts) -> bool:
    return _may_be_same(earlier.ids, later.ids)


def _may_be_same(earlier_ids: frozenset[int], later_ids: frozenset[int]) -> bool:
    """Tell whether two sets of replica ids may belong to the same queue.

    That is false only if both are known and share no id, which means that the name was declared again.
    """
    return not (earlier_ids and later_ids and earlier_ids.isdisjoint(later_ids))


def _by_name(report: QueueReport) -> dict[QueueName, QueueFacts]:
    return {(queue.vhost, queue.name): queue for queue in report.queues}


def _down_vhosts(report: QueueReport) -> set[str]:
    return {part.label for part in report.down_parts if part.kind is PartKind.VHOST}


def _has_unread_broker(report: QueueReport) -> bool:
    """Tell whether a broker could not list its vhosts, listeners and replicas."""
    return any(part.state is PartState.UNKNOWN for part in report.down_parts)


def _nodes(report: QueueReport) -> tuple[frozenset[str], ...]:
    """Return the state of the cluster's members, to compare it between two reports."""
    return report.members, report.running, report.drained
