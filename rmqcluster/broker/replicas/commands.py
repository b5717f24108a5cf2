"""Commands on queues and replicas: grow, rebalance, move leaders off a member, remove replicas of a forgotten node.

Leaders are not moved by `rabbitmq-queues rebalance`: that takes the node with the fewest leaders as its
destination even when it is down (sources of 3.10.8 to 4.3.6). Run with ten queues and one of three members down, it
moved nothing, stopped each queue for 30 s, and took 46 s on 3.10.8, more than 200 s on 4.3.6. Here a leader goes
only to a running replica that has caught up; RabbitMQ's own lock excludes a manual rebalance at the same time.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Protocol, TypeVar

from rmqcluster.base.retry import Retry
from rmqcluster.broker.erlang import as_json, function, json_call
from rmqcluster.broker.replicas import disks, inspection, stream_coordinator
from rmqcluster.cluster.core.placement import Replica, Steps
from rmqcluster.cluster.core.queues import churn, growth
from rmqcluster.cluster.core.queues import facts as q
from rmqcluster.cluster.core.queues.facts import Growth, Move, QueueHistory, QueueKind, QueueReport
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.errors import CommandFailed

T = TypeVar("T")

GROW_SECONDS = 240.0  # for all missing replicas; below the deadline of the operation
GROW_COMMAND_SECONDS = 60.0
FORGET_SECONDS = 100.0  # after which no command is started
FORGET_COMMAND_SECONDS = 100.0
SHRINK_SECONDS = 100.0
DRAIN_SECONDS = 100.0  # replicas are stopped one after the other
MOVE_SECONDS = 60.0
REPAIRED_SECONDS = 30.0  # for replicas to start under a new coordinator
PACED_SECONDS = 5.0  # the most that waiting for elections adds to a round of moves, however many they are
NAMES_AT_ONCE = 200  # what one command can do within its time
GROWN_AT_ONCE = 25  # they grow one after the other, and a command that times out blocks all operations for minutes
TAKEN_AT_ONCE = 50  # replicas that are added, and removed, between two inspections
_POLL_SECONDS = 0.5
_PROGRESS_SECONDS = 20.0  # replicas that are catching up delay the next ones (4.3)

_MOVE = function("replicas/move_leaders")
_TRANSFER_LEADERS = json_call(function("replicas/give_up_leaders"))
RESTART_REPLICAS = json_call(function("replicas/restart_replicas"))
_ADD_MEMBERS = function("replicas/add_quorum_replicas")
_ADD_STREAMS = function("replicas/add_stream_replicas")
_REMOVE_STREAMS = function("replicas/remove_stream_replicas")
_DELETE_MEMBERS = function("replicas/remove_quorum_replicas")
_DELETE_STREAMS = function("replicas/forget_stream_replicas")
_DELETE_QUEUES = function("replicas/delete_queues")
_WHO_LISTS = function("replicas/who_lists")


class Tools(Protocol):
    """The part of `Ctl` that is needed."""

    def run(self, tool: str, *arguments: str, deadline_seconds: float) -> str: ...

    def eval_json(self, expression: str, *, deadline_seconds: float) -> object: ...

    def read_json(self, expression: str, *, deadline_seconds: float) -> object: ...


class Replicas:
    """The part of port `Commands` that is about queues; slow, for a worker. Every method raises CommandFailed."""

    def __init__(
        self,
        tools: Tools,
        node: str,
        default_target: int,
        *,
        sleep: Callable[[float], None] = time.sleep,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._tools, self._node, self._default = tools, node, default_target
        self._sleep, self._monotonic = sleep, monotonic
        self._within = partial(Retry, every=_POLL_SECONDS, sleep=sleep, monotonic=monotonic)
        self._history = QueueHistory()
        self._ages = churn.QueueAges()

    def queues(self, deadline_seconds: float = inspection.DEADLINE_SECONDS, *, with_disks: bool = False) -> QueueReport:
        """All queues with their replicas, leaders, and which have caught up; one process, whatever their number.

        A second one measures the disks, if a replica is missing, crashed or damaged, or `with_disks` asks for it.
        The stream coordinator is asked only while a stream is interrupted.
        """
        report = self._ages.judge(self._confirmed_report(deadline_seconds), self._monotonic())
        if any(queue.is_interrupted_stream(report.running) for queue in report.queues):
            with suppress(CommandFailed):  # its state stays unknown, which starts no repair
                question = stream_coordinator.lost_actions(report.running)
                answer = self._tools.read_json(question, deadline_seconds=stream_coordinator.DEADLINE_SECONDS)
                report = stream_coordinator.with_lost_actions(report, answer)
        report = self._history.judge(report, self._monotonic())
        with_disks = with_disks or any(part.has_crashed or part.evidence for part in report.down_parts)
        if with_disks or growth.withheld(report, self._default):  # unmeasured, every missing replica is withheld
            with suppress(CommandFailed):  # the room stays unknown, which the status reports
                answer = self._tools.read_json(disks.EXPRESSION, deadline_seconds=disks.DEADLINE_SECONDS)
                return replace(report, disks=disks.parse(answer, self._node))
        return report

    def look(self, deadline_seconds: float = inspection.DEADLINE_SECONDS) -> QueueReport:
        """Asks the brokers once. A queue that is being declared or deleted seems broken."""
        answer = self._tools.read_json(inspection.EXPRESSION, deadline_seconds=deadline_seconds)
        return inspection.parse(answer, self._node)

    def _confirmed_report(self, deadline_seconds: float) -> QueueReport:
        """Looks at the brokers, and again while a fault may be that of a queue or vhost that comes or goes."""
        confirmation = churn.Confirmation(self.look(deadline_seconds), self._ages.previous)
        ends_at = self._monotonic() + churn.LOOKING_SECONDS
        for pause in churn.PAUSES_SECONDS:
            if not confirmation.is_in_doubt or self._monotonic() >= ends_at:
                break
            self._sleep(pause)
            confirmation.add(self.look(deadline_seconds))
        return confirmation.report

    def grow(self) -> None:
        """Bring every queue to its own target on the running members that are not drained and have room.

        Replicas that an interrupted forget left on other nodes are removed first: they count as voters.
        """
        deadline = self._monotonic() + GROW_SECONDS
        most, progress_at = None, self._monotonic()
        while True:
            report = self.queues()
            usable = report.running - report.drained
            left = growth.missing_count(report, usable, self._default)
            if left == 0:
                return
            now = self._monotonic()
            # What is left need not fall: further replicas become due as earlier ones are done.
            placed = sum(len(queue.members & report.members) for queue in report.queues) - len(q.strays(report))
            if most is None or placed > most:
                most, progress_at = placed, now
            if now >= deadline or now - progress_at >= _PROGRESS_SECONDS:
                raise CommandFailed(f"{left} replicas of queues could not be added yet")
            for node in sorted({stray for _, stray in q.strays(report)}):
                self._take_off(report, node, delete=False)
            for replicas in growth.missing(report, usable, self._default):
                self._add(replicas)
            self._sleep(_POLL_SECONDS)

    def rebalance(self, seen: QueueReport | None = None) -> None:
        """Spread the leaders of quorum queues over the running members that are not drained.

        `seen` saves the first inspection if it shows what to move: a replica that lags now, or a leader that has moved,
        refuses. It is never taken as proof that nothing is left to move.

        While queues come and go there is always another move, so then only those of the first plan are awaited.
        """
        known = [seen] if seen is not None and _spreading(seen) else []
        first: QueueReport | None = None

        def left() -> tuple[Move, ...]:
            nonlocal first
            if known:
                return _spreading(known.pop())
            report = self.queues()
            first = first or report
            return churn.moves_left(first, report)

        if moves := self._within(MOVE_SECONDS).until_gone(left, self._move):
            raise CommandFailed(f"queues whose leaders did not move: {len(moves)}, {moves[0].name} first")

    def repair_streams(self, seen: QueueReport) -> None:
        """Move the stream coordinator's leader; returns when the untracked streams of `seen` run all their replicas."""
        untracked = q.untracked_streams(seen)
        move = stream_coordinator.move_leader(seen.running - seen.drained)
        if self._tools.eval_json(move, deadline_seconds=stream_coordinator.DEADLINE_SECONDS) is not True:
            raise CommandFailed(f"no other member could take over the stream coordinator for {listed(untracked)}")

        def interrupted() -> tuple[str, ...]:
            streams = (queue for queue in self.queues().queues if queue.label in untracked)
            return tuple(stream.label for stream in streams if stream.is_interrupted_stream(seen.running))

        if left := self._within(REPAIRED_SECONDS).until_gone(interrupted):
            raise CommandFailed(f"moving the stream coordinator did not bring back the replicas of {listed(left)}")

    def take(self, steps: Steps) -> None:
        """Take some of these steps, as many as fit into the time of one round; the next inspection shows the rest."""
        self._move(tuple(steps.lead[:NAMES_AT_ONCE]))
        for (kind, node, vhost), names in _grouped(steps.remove[:TAKEN_AT_ONCE]).items():
            if kind is QueueKind.QUORUM:
                expression = json_call(_DELETE_MEMBERS, as_json(node), as_json([[vhost, name] for name in names]))
            else:
                expression = json_call(_REMOVE_STREAMS, as_json(node), as_json(vhost), as_json(names))
            self._tools.eval_json(expression, deadline_seconds=SHRINK_SECONDS)
        for (kind, node, vhost), names in _grouped(steps.add[:TAKEN_AT_ONCE]).items():
            self._add(Growth(kind, node, vhost, frozenset(names)))

    def prepare_stop(self, seconds: float) -> None:
        """Give the leaders of this member's queues to other members, within so many seconds.

        A drain would take 52 s for 270 leaders on 4.3.6 and close the member's ports first (this: 1 s).

        This also ends the broker's statistics. Clients stay connected. It does not wait: a replica that lags refuses,
        and the queue elects another.
        """
        self._tools.eval_json(_TRANSFER_LEADERS, deadline_seconds=seconds)

    def drain(self) -> tuple[str, ...]:
        """Enter maintenance: no client, no leader, and no running replica of a quorum queue; ends with the process.

        Returns the streams that it may still lead.
        """
        self._tools.run("rabbitmq-upgrade", "drain", deadline_seconds=DRAIN_SECONDS)
        led = None
        with suppress(CommandFailed):  # it is in maintenance all the same
            led = self._tools.eval_json(stream_coordinator.drain(), deadline_seconds=MOVE_SECONDS)
        return tuple(led) if isinstance(led, list) else ("its streams",)

    def revive(self) -> None:
        """Leave maintenance, with all replicas running again (3.10 leaves those stopped that led at the drain)."""
        self._tools.run("rabbitmq-upgrade", "revive", deadline_seconds=DRAIN_SECONDS)
        self._tools.eval_json(RESTART_REPLICAS, deadline_seconds=DRAIN_SECONDS)

    def forget(self, node: str, *, leave_streams: bool = False) -> None:
        """Remove `node`, which does not run, from the cluster; returns when nothing lists it any more.

        `leave_streams`: except streams, whose replicas cannot be removed if their majority is gone (3.10).

        RabbitMQ 3.10 ignores partial failures and 4.x reports them with the node already removed; so what is
        left is searched for and removed again. Queues whose only replica was there are deleted, as RabbitMQ deletes the
        node's classic queues: the caller has got consent before.
        """
        ends_at = self._monotonic() + FORGET_SECONDS
        kept = (QueueKind.CLASSIC, QueueKind.STREAM) if leave_streams else (QueueKind.CLASSIC,)
        trouble = ""
        if node in self.queues().members:
            try:
                self._tools.run("rabbitmqctl", "forget_cluster_node", node, deadline_seconds=FORGET_COMMAND_SECONDS)
            except CommandFailed as error:
                if error.timed_out or node in self.queues().members:
                    raise
                trouble = f" ({error})"  # it is removed; what the command could not do is done below

        def listing() -> list[tuple[str, QueueReport]]:
            report = self.queues()
            held = [queue.label for queue in report.queues if queue.kind not in kept and node in queue.members]
            return [(where, report) for where in (*self._listing(node), *held[:4])]

        left = self._within(ends_at - self._monotonic()).until_gone(  # members learn it one by one
            listing, lambda found: self._take_off(found[0][1], node, delete=True)
        )
        if left:
            where = ", ".join(where for where, _ in left)
            raise CommandFailed(f"{node} is still listed by {where}{trouble}")

    def _listing(self, node: str) -> list[str]:
        """Who lists `node`: running members, including those that did not answer, and the stream coordinator."""
        answer = self._tools.read_json(
            json_call(_WHO_LISTS, as_json(node)), deadline_seconds=inspection.DEADLINE_SECONDS
        )
        return [str(name) for name in answer] if isinstance(answer, list) else [self._node]

    def _take_off(self, report: QueueReport, node: str, delete: bool) -> None:
        """Remove the replicas that are listed on `node`, which is no longer a member; nothing if it is one.

        `delete`: also the queues whose only replica was there.
        """
        if node in report.members:
            return
        held = [queue for queue in report.queues if queue.is_replicated and node in queue.members]
        lost = [[queue.vhost, queue.name] for queue in held if delete and queue.members == {node}]
        for some in _chunks(lost, NAMES_AT_ONCE):
            self._tools.eval_json(json_call(_DELETE_QUEUES, as_json(some)), deadline_seconds=SHRINK_SECONDS)
        held = [queue for queue in held if queue.members != {node}]
        quorum = [[queue.vhost, queue.name] for queue in held if queue.kind is QueueKind.QUORUM]
        for some in _chunks(quorum, NAMES_AT_ONCE):
            self._tools.eval_json(
                json_call(_DELETE_MEMBERS, as_json(node), as_json(some)), deadline_seconds=SHRINK_SECONDS
            )
        streams = [[queue.vhost, queue.name] for queue in held if queue.kind is QueueKind.STREAM]
        for some in _chunks(streams, NAMES_AT_ONCE) if streams else ([],):
            expression = json_call(_DELETE_STREAMS, as_json(node), as_json(some))
            self._tools.eval_json(expression, deadline_seconds=SHRINK_SECONDS)

    def _add(self, replicas: Growth) -> None:
        for names in _chunks(sorted(replicas.names), GROWN_AT_ONCE):
            add = _ADD_MEMBERS if replicas.kind is QueueKind.QUORUM else _ADD_STREAMS
            expression = json_call(add, as_json(replicas.node), as_json(replicas.vhost), as_json(names))
            self._tools.eval_json(expression, deadline_seconds=GROW_COMMAND_SECONDS)

    def _move(self, moves: tuple[Move, ...]) -> None:
        for some in _chunks(moves, NAMES_AT_ONCE):
            paced_ms = 1000 * PACED_SECONDS * len(some) / len(moves)
            wanted = as_json([[move.vhost, move.name, move.source, move.to] for move in some])
            answer = self._tools.eval_json(json_call(_MOVE, wanted, int(paced_ms)), deadline_seconds=MOVE_SECONDS)
            if answer == "busy":
                raise CommandFailed("another rebalance of queues is in progress (rebalance_in_progress)")


def _spreading(report: QueueReport) -> tuple[Move, ...]:
    return q.rebalance_moves(report, report.running - report.drained)


def _grouped(replicas: Sequence[Replica]) -> dict[tuple[QueueKind, str, str], list[str]]:
    """Kind, node and virtual host -> names of queues."""
    groups: dict[tuple[QueueKind, str, str], list[str]] = {}
    for queue, node in replicas:
        groups.setdefault((queue.kind, node, queue.vhost), []).append(queue.name)
    return groups


def _chunks(things: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    return (things[start : start + size] for start in range(0, len(things), size))
