"""The supervisor's commands on queues and replicas: inspect, grow, rebalance, drain, and forget a node.

Leaders are not moved with `rabbitmq-queues rebalance`, because that chooses the node with the fewest leaders as its
destination even when it is down (in the sources of 3.10.8 to 4.3.6). With ten queues and one of three members down, it
moved nothing, stopped each queue for 30 s, and took 46 s on 3.10.8 and over 200 s on 4.3.6. Here a leader moves only to
a running replica that has caught up. RabbitMQ's own lock keeps a manual rebalance from running at the same time.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Protocol, TypeVar

from rmqcluster.base.retry import Retry
from rmqcluster.base.text import listed
from rmqcluster.broker.erlang import as_json, json_answer
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.replicas import broker_parts, disks, federation, inspection, stream_coordinator
from rmqcluster.cluster.core.placement import Replica, Steps
from rmqcluster.cluster.core.queues import churn, facts, growth
from rmqcluster.cluster.core.queues.copies import CopyHistory
from rmqcluster.cluster.core.queues.facts import Move, QueueFacts, QueueHistory, QueueKind, QueueReport, ReplicaName
from rmqcluster.cluster.core.queues.growth import CopyTurns
from rmqcluster.errors import CommandFailed

T = TypeVar("T")

GROW_SECONDS = 30.0  # After this, `grow` leaves the rest to its next call, so that the status stays current.
GROW_COMMAND_SECONDS = 60.0
FORGET_SECONDS = 100.0  # how long `forget` goes on without removing anything
FORGET_COMMAND_SECONDS = 100.0
SHRINK_SECONDS = 100.0
DRAIN_SECONDS = 100.0  # A drain stops the replicas one after the other.
MOVE_SECONDS = 60.0  # for one command, and how long a rebalance goes on without getting closer to its end
REPAIRED_SECONDS = 30.0  # for a stream's replicas to start once the stream coordinator has moved
PACED_SECONDS = 5.0  # the most time that waiting for elections adds to a round of moves, however many there are
NAMES_AT_ONCE = 200  # how many queues one command can handle within its deadline
# Fewer queues grow in one command: they grow one after the other, and a command that times out blocks all
# operations for minutes.
GROWN_AT_ONCE = 25
TAKEN_AT_ONCE = 50  # the most replicas that are added, and the most that are removed, between two inspections
_POLL_SECONDS = 0.5
_LISTERS_NAMED = 8
_BOOT_STATE_MILLISECONDS = 3000
# RabbitMQ's boot states between `stopped` and `ready`, and what a broker does in each.
_IN_TRANSITION = {"booting": "booting", "core_started": "booting", "stopping": "stopping"}
# How long `grow` waits for any progress. On 4.3, replicas that are catching up delay the next ones.
_PROGRESS_SECONDS = 20.0

_LEADERS = Modules("rmqcluster_leaders")
_DEPARTURE = Modules("rmqcluster_departure")
_REPLICAS = Modules("rmqcluster_replicas")
RESTART_REPLICAS = _REPLICAS.call("restart_stopped")


class Tools(Protocol):
    """What is needed of `Ctl`, which runs RabbitMQ's command-line tools and evaluates Erlang on one broker."""

    def run(self, tool: str, *arguments: str, deadline_seconds: float) -> str:
        """Run a tool such as `rabbitmqctl`, and return its output."""

    def eval_json(self, expression: str, *, deadline_seconds: float) -> object:
        """Evaluate an expression that may change something, and return its parsed JSON answer."""

    def read_json(self, expression: str, *, deadline_seconds: float) -> object:
        """Do the same for an expression that is safe to repeat, which allows a cheaper way to evaluate it."""


class Replicas:
    """Inspects and changes the cluster's queues through the broker `node`.

    This is the part of the supervisor's `Commands` interface that is about queues. `default_target` is the number of
    replicas for a queue that declares none. The methods are slow, so call them on a worker thread. Any of them may
    raise CommandFailed.
    """

    def __init__(
        self,
        tools: Tools,
        node: str,
        default_target: int,
        *,
        sleep: Callable[[float], None] = time.sleep,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._tools = tools
        self._node = node
        self._default_target = default_target
        self._sleep = sleep
        self._monotonic = monotonic
        self._within = partial(Retry, every=_POLL_SECONDS, sleep=sleep, monotonic=monotonic)
        self._history = QueueHistory()
        self._copies = CopyHistory()
        self._ages = churn.QueueAges()
        self._refusals: dict[ReplicaName, str] = {}  # from the last `grow`, if that was given up

    def queues(self, deadline_seconds: float = inspection.DEADLINE_SECONDS, *, with_disks: bool = False) -> QueueReport:
        """Inspect all queues: return their replicas, their leaders, and which replicas have caught up.

        A look at the queues takes one call, however many there are, and is repeated while a fault is in doubt. Another
        call measures the disks if a replica is missing, being copied, crashed or damaged, or if `with_disks` asks for
        it. The stream coordinator is asked only while a stream lacks its writer or a replica on a running member.
        """
        report = self._ages.judge(self._confirmed_report(deadline_seconds), self._monotonic())
        report = replace(report, refusals=self._refusals)
        if any(queue.is_interrupted_stream(report.running) for queue in report.queues):
            with suppress(CommandFailed):  # The coordinator's state then stays unknown, which starts no repair.
                expression = stream_coordinator.lost_actions(report.running)
                answer = self._tools.read_json(expression, deadline_seconds=stream_coordinator.DEADLINE_SECONDS)
                report = stream_coordinator.with_lost_actions(report, answer)
        with_disks = with_disks or any(part.has_crashed or part.evidence for part in report.down_parts)
        with_disks = with_disks or self._copies.needs_disks(report, self._monotonic())
        # Until the disks are measured, every missing replica counts as withheld for lack of room.
        if with_disks or growth.withheld(report, self._default_target):
            with suppress(CommandFailed):  # The free space then stays unknown, which the status reports.
                answer = self._tools.read_json(disks.EXPRESSION, deadline_seconds=disks.DEADLINE_SECONDS)
                report = replace(report, disks=disks.parse(answer, self._node))
        now = self._monotonic()
        report = self._history.judge(self._copies.judge(report, now), now)
        planned = self._growth(report)
        return self._copies.with_totals(report, (*planned.starting, *planned.waiting))

    def look(self, deadline_seconds: float = inspection.DEADLINE_SECONDS) -> QueueReport:
        """Ask the brokers for their queues once. A queue that is just being declared or deleted seems broken."""
        answer = self._tools.read_json(inspection.EXPRESSION, deadline_seconds=deadline_seconds)
        return inspection.parse(answer, self._node)

    def _confirmed_report(self, deadline_seconds: float) -> QueueReport:
        """Look at the queues, and look again while a fault may only be a queue or vhost being created or deleted."""
        confirmation = churn.Confirmation(self.look(deadline_seconds), self._ages.previous)
        ends_at = self._monotonic() + churn.LOOKING_SECONDS
        for pause in churn.PAUSES_SECONDS:
            if not confirmation.is_in_doubt or self._monotonic() >= ends_at:
                break
            self._sleep(pause)
            confirmation.add(self.look(deadline_seconds))
        return confirmation.report

    def grow(self) -> None:
        """Add the replicas that queues lack, on running members that are not drained and have room.

        It does not wait for any copy. A replica stays missing, without an error, if there is no such member, if it has
        to wait for its turn, or if GROW_SECONDS were spent on others. Replicas that an interrupted `forget` has left on
        former members are removed first, because they count as voters. Unlisted replicas are settled first too, because
        RabbitMQ adds none where one runs. Raises CommandFailed if it stops making progress, and later reports then have
        RabbitMQ's reasons.
        """
        report = self.queues()
        progress_at = self._monotonic()
        ends_at = progress_at + GROW_SECONDS
        placed_before = _placed(report)
        most_placed = placed_before
        refusals: dict[ReplicaName, str] = {}
        while missing_count := growth.missing_count(report, report.running - report.drained, self._default_target):
            if self._monotonic() - progress_at >= _PROGRESS_SECONDS:
                self._refusals = refusals
                self._pass_turn_on(report)
                raise CommandFailed(f"{missing_count} replicas of queues could not be added yet")
            for node in sorted({stray for _, stray in facts.strays(report)}):
                self._take_off(report, node, delete=False)
            refusals = self.settle_unlisted(report)
            for replicas in _chunks(self._growth(report).starting, GROWN_AT_ONCE):
                if self._monotonic() >= ends_at and _placed(self.look()) > placed_before:
                    return
                refusals = self._add(replicas) | refusals
            self._sleep(_POLL_SECONDS)
            report = self.queues()
            if _placed(report) > most_placed:
                most_placed = _placed(report)
                progress_at = self._monotonic()
        self._refusals = {}

    def _growth(self, report: QueueReport) -> growth.GrowthPlan:
        return growth.plan(report, report.running - report.drained, self._default_target)

    def _pass_turn_on(self, report: QueueReport) -> None:
        """Begin the next copy that waits behind replicas which cannot be added. Those would keep its turn for ever."""
        turns = CopyTurns(report)
        for queue, node in self._growth(report).waiting:
            if turns.is_free(node):
                self._add([(queue, node)])
                if _placed(self.look()) > _placed(report):
                    return

    def rebalance(self, seen: QueueReport | None = None) -> None:
        """Spread the leaders of quorum queues over the running members that are not drained.

        `seen` is an earlier report. If it shows something to move, it saves the first inspection. That is safe, because
        a move is refused if its replica lags by now or its leader has changed. It is never taken as proof that nothing
        is left to move.

        While queues come and go there is always another move, so then only those of the first plan are awaited.
        """
        earlier_reports = [seen] if seen is not None and _spreading(seen) else []
        first_report: QueueReport | None = None

        def remaining_moves() -> tuple[Move, ...]:
            nonlocal first_report
            if earlier_reports:
                return _spreading(earlier_reports.pop())
            report = self.queues()
            first_report = first_report or report
            return churn.moves_left(first_report, report)

        if moves := self._while_shrinking(MOVE_SECONDS, remaining_moves, self._move):
            raise CommandFailed(f"queues whose leaders did not move: {len(moves)}, {moves[0].name} first")

    def repair_streams(self, seen: QueueReport) -> None:
        """Repair the streams of the report `seen` that the stream coordinator has lost track of.

        This moves the coordinator's leader, and waits until those streams have their replicas on running members again.
        """
        untracked = facts.untracked_streams(seen)
        expression = stream_coordinator.move_leader(seen.running - seen.drained)
        if self._tools.eval_json(expression, deadline_seconds=stream_coordinator.DEADLINE_SECONDS) is not True:
            raise CommandFailed(f"no other member could take over the stream coordinator for {listed(untracked)}")

        def interrupted() -> tuple[str, ...]:
            streams = (queue for queue in self.queues().queues if queue.label in untracked)
            return tuple(stream.label for stream in streams if stream.is_interrupted_stream(seen.running))

        if still_interrupted := self._within(REPAIRED_SECONDS).until_gone(interrupted):
            raise CommandFailed(
                f"moving the stream coordinator did not bring back the replicas of {listed(still_interrupted)}"
            )

    def settle_unlisted(self, report: QueueReport) -> dict[ReplicaName, str]:
        """List or remove as many of the report's unlisted replicas as fit into one round; see `growth.unsettled`.

        Return the reason for each one that was left as it is.
        """
        replicas = growth.unsettled(report, report.running - report.drained)[:TAKEN_AT_ONCE]
        refusals: dict[ReplicaName, str] = {}
        for node in sorted({node for _, node in replicas}):
            expression = broker_parts.settle(node, (queue for queue, holder in replicas if holder == node))
            by_node = self._tools.eval_json(expression, deadline_seconds=GROW_COMMAND_SECONDS)
            refusals |= _reasons(by_node.get(node) if isinstance(by_node, dict) else None, node)
        return refusals

    def take(self, steps: Steps) -> None:
        """Carry out as many of these steps as fit into one round. The next inspection shows what remains."""
        self._move(tuple(steps.lead[:NAMES_AT_ONCE]))
        for (kind, node, vhost), names in _grouped(steps.remove[:TAKEN_AT_ONCE]).items():
            if kind is QueueKind.QUORUM:
                queues = [[vhost, name] for name in names]
                expression = _REPLICAS.call("remove_from_queues", as_json(node), as_json(queues))
            else:
                expression = _REPLICAS.call("remove_from_streams", as_json(node), as_json(vhost), as_json(names))
            self._tools.eval_json(expression, deadline_seconds=SHRINK_SECONDS)
        self._add(steps.add[:TAKEN_AT_ONCE])

    def look_at_replicas(self) -> QueueReport:
        """Do as `look`, but leave out classic queues and message counts, on which a stop does not depend."""
        answer = self._tools.read_json(inspection.REPLICAS_ONLY, deadline_seconds=inspection.DEADLINE_SECONDS)
        return inspection.parse(answer, self._node)

    def prepare_stop(self, seconds: float) -> None:
        """Hand over this member's leaders of quorum queues and of Khepri before it stops, within `seconds`.

        This takes 1 s for 270 leaders on 4.3.6. A drain would take 52 s, and close the member's ports first; here
        clients stay connected. It does not wait for the new leaders: a replica that lags refuses, and the queue then
        elects another. It also stops the broker's statistics handler, which would otherwise delay the stop.
        """
        self._tools.eval_json(_DEPARTURE.call("give_up"), deadline_seconds=seconds)

    def has_unnamed_links(self) -> bool:
        """Tell whether this member runs links of federated exchanges in a cluster that has no name."""
        return federation.are_unnamed(federation.read_links(self._tools.read_json))

    def drain(self) -> tuple[str, ...]:
        """Put this member into maintenance mode, and return the streams that it may still lead.

        In that mode it has no client, and no leader or running replica of a quorum queue. The mode ends with `revive`,
        or when the broker does. If the streams are unknown, the result is the single phrase "its streams".
        Raises OperationRefused, with nothing changed, if federated messages would be lost.
        """
        with federation.keeping_upstream_queues(self._tools.read_json, self._node):
            self._tools.run("rabbitmq-upgrade", "drain", deadline_seconds=DRAIN_SECONDS)
        led_streams = None
        with suppress(CommandFailed):  # The member is in maintenance even if this fails.
            led_streams = self._tools.eval_json(stream_coordinator.drain(), deadline_seconds=MOVE_SECONDS)
        return tuple(led_streams) if isinstance(led_streams, list) else ("its streams",)

    def revive(self) -> None:
        """End maintenance mode, and start all replicas again. By itself, 3.10 leaves those stopped that were
        leaders.
        """
        self._tools.run("rabbitmq-upgrade", "revive", deadline_seconds=DRAIN_SECONDS)
        self._tools.eval_json(RESTART_REPLICAS, deadline_seconds=DRAIN_SECONDS)

    def forget(self, node: str, *, leave_streams: bool = False) -> None:
        """Remove `node`, which must not be running, from the cluster, and wait until nothing lists it any more.

        With `leave_streams`, streams may go on listing it: on 3.10, their replicas cannot be removed once their
        majority is gone.

        RabbitMQ 3.10 ignores partial failures, and 4.x reports them with the node already removed. So whatever is left
        is searched for and removed again. Queues whose only replica was on the node are deleted, just as RabbitMQ
        deletes its classic queues. The caller must have the operator's consent for that.
        """
        ignored_kinds = (QueueKind.CLASSIC, QueueKind.STREAM) if leave_streams else (QueueKind.CLASSIC,)
        command_error = ""
        first_report = self.queues()
        if node in first_report.members:
            self._check_at_rest(node)
            self._remove_stopped_replicas(first_report, node)
            try:
                self._tools.run("rabbitmqctl", "forget_cluster_node", node, deadline_seconds=FORGET_COMMAND_SECONDS)
            except CommandFailed as error:
                if error.timed_out:
                    raise
                if node in self.queues().members:
                    self._check_at_rest(node)  # It may have begun to boot meanwhile.
                    raise
                command_error = f" ({error})"  # The node is removed, and what the command could not do is done below.

        def listing() -> list[tuple[str, QueueReport]]:
            """Return what still lists the node, each with the report in which that was found."""
            report = self.queues()
            queue_labels = [
                queue.label for queue in report.queues if queue.kind not in ignored_kinds and node in queue.members
            ]
            return [(lister, report) for lister in (*self._listing(node), *queue_labels)]

        # The members learn of the removal one by one, so this may take several rounds.
        remaining = self._while_shrinking(
            FORGET_SECONDS, listing, lambda listings: self._take_off(listings[0][1], node, delete=True)
        )
        if remaining:
            listers = listed(tuple(lister for lister, _ in remaining), _LISTERS_NAMED)
            raise CommandFailed(f"{node} is still listed by {listers}{command_error}")

    def delete_lost(self, queues: Sequence[QueueFacts]) -> None:
        """Delete these queues, none of whose replicas is left. The caller must have the operator's consent."""
        for chunk in _chunks([[queue.vhost, queue.name] for queue in queues], NAMES_AT_ONCE):
            self._tools.eval_json(_REPLICAS.call("delete_lost", as_json(chunk)), deadline_seconds=SHRINK_SECONDS)

    def _check_at_rest(self, node: str) -> None:
        """Raise CommandFailed if the broker of `node` is booting or stopping.

        From 4.3.8 and 4.4.1 on, RabbitMQ refuses to forget it then, so it must not lose its replicas first. Only a
        connected node is asked, because a silent host would take seconds.
        """
        name = f"binary_to_atom({as_json(node)}, utf8)"
        asked = f"rpc:call({name}, rabbit_boot_state, get, [], {_BOOT_STATE_MILLISECONDS})"
        expression = json_answer(f"[State || lists:member({name}, nodes()), State <- [{asked}], is_atom(State)]")
        match self._tools.read_json(expression, deadline_seconds=inspection.DEADLINE_SECONDS):
            case [str(state)] if state in _IN_TRANSITION:
                raise CommandFailed(
                    f"the broker of {node} is still {_IN_TRANSITION[state]}, so it stays a member. "
                    "To remove it, stop that member, wait until its broker has exited, and try again"
                )

    def _remove_stopped_replicas(self, report: QueueReport, node: str) -> None:
        """Remove the replicas that working quorum queues have on `node`, many at a time, unless that member runs.

        Before 4.3, `forget_cluster_node` takes one queue after the other, and tries to reach the node for each. If its
        host is silent, every attempt takes 7 s. From 4.3 on, it too removes the replicas before the member.
        """
        if node in report.running:
            return
        working = [
            queue for queue in report.queues if queue.kind is QueueKind.QUORUM and queue.leader in report.running
        ]
        names = [[queue.vhost, queue.name] for queue in working if node in queue.members]
        fewest = len(facts.replicas_on(report, node))
        shrank_at = self._monotonic()
        for chunk in _chunks(names, NAMES_AT_ONCE):
            if self._monotonic() - shrank_at >= FORGET_SECONDS:
                raise CommandFailed(f"the replicas on {node} are not being removed. The next attempt continues")
            expression = _REPLICAS.call("remove_from_queues", as_json(node), as_json(chunk))
            self._tools.eval_json(expression, deadline_seconds=SHRINK_SECONDS)
            latest = self.look()
            if node in latest.running:
                raise CommandFailed(f"{node} has returned, so it stays a member. Its missing replicas are added again")
            if (count := len(facts.replicas_on(latest, node))) < fewest:
                fewest = count
                shrank_at = self._monotonic()

    def _listing(self, node: str) -> list[str]:
        """Return who still lists `node`: running members, including any that did not answer, and the stream
        coordinator.
        """
        answer = self._tools.read_json(
            _REPLICAS.call("who_lists", as_json(node)), deadline_seconds=inspection.DEADLINE_SECONDS
        )
        return [str(name) for name in answer] if isinstance(answer, list) else [self._node]

    def _take_off(self, report: QueueReport, node: str, delete: bool) -> None:
        """Remove the replicas that queues still have on `node`, a former member. Do nothing if it is still a member.

        With `delete`, also delete the queues whose only replica was there.
        """
        if node in report.members:
            return
        affected = [queue for queue in report.queues if queue.is_replicated and node in queue.members]
        self.delete_lost([queue for queue in affected if delete and queue.members == {node}])
        affected = [queue for queue in affected if queue.members != {node}]
        quorum_queues = [[queue.vhost, queue.name] for queue in affected if queue.kind is QueueKind.QUORUM]
        for chunk in _chunks(quorum_queues, NAMES_AT_ONCE):
            self._tools.eval_json(
                _REPLICAS.call("remove_from_queues", as_json(node), as_json(chunk)), deadline_seconds=SHRINK_SECONDS
            )
        streams = [[queue.vhost, queue.name] for queue in affected if queue.kind is QueueKind.STREAM]
        # Run this even without streams, because it also takes the node out of the stream coordinator.
        for chunk in _chunks(streams, NAMES_AT_ONCE) if streams else ([],):
            expression = _REPLICAS.call("forget_in_streams", as_json(node), as_json(chunk))
            self._tools.eval_json(expression, deadline_seconds=SHRINK_SECONDS)

    def _add(self, replicas: Sequence[Replica]) -> dict[ReplicaName, str]:
        """Add these replicas, and return RabbitMQ's reason for each one that it refused.

        Give the large ones last, because a member is slow to start one while it receives.
        """
        refusals: dict[ReplicaName, str] = {}
        for (kind, node, vhost), all_names in _grouped(replicas).items():
            add_function = "add_to_queues" if kind is QueueKind.QUORUM else "add_to_streams"
            for names in _chunks(all_names, GROWN_AT_ONCE):
                expression = _REPLICAS.call(add_function, as_json(node), as_json(vhost), as_json(names))
                refusals |= _reasons(self._tools.eval_json(expression, deadline_seconds=GROW_COMMAND_SECONDS), node)
        return refusals

    def _while_shrinking(
        self, seconds: float, poll: Callable[[], Sequence[T]], act: Callable[[Sequence[T]], None]
    ) -> Sequence[T]:
        """Act on what `poll` finds until that is gone, or has not become less for `seconds`. Return what is left."""
        fewest = None
        shrank_at = self._monotonic()
        while remaining := poll():
            if fewest is None or len(remaining) < fewest:
                fewest = len(remaining)
                shrank_at = self._monotonic()
            elif self._monotonic() - shrank_at >= seconds:
                break
            act(remaining)
            self._sleep(_POLL_SECONDS)
        return remaining

    def _move(self, moves: Sequence[Move]) -> None:
        """Ask the queues to move their leaders. Raises CommandFailed if another rebalance holds RabbitMQ's lock."""
        for chunk in _chunks(moves, NAMES_AT_ONCE):
            paced_ms = 1000 * PACED_SECONDS * len(chunk) / len(moves)
            moves_json = as_json([[move.vhost, move.name, move.source, move.to] for move in chunk])
            expression = _LEADERS.call("move", moves_json, int(paced_ms))
            answer = self._tools.eval_json(expression, deadline_seconds=MOVE_SECONDS)
            if answer == "busy":
                raise CommandFailed("another rebalance of queues is in progress (rebalance_in_progress)")


def _reasons(answer: object, node: str) -> dict[ReplicaName, str]:
    """Parse a broker's list of the queues whose replicas on `node` it could not change, each with the reason."""
    return {(vhost, name, node): reason for vhost, name, reason in answer} if isinstance(answer, list) else {}


def _placed(report: QueueReport) -> int:
    """Return a count that rises when a replica is added, an unlisted one settled, or a stray one removed.

    The number of missing replicas need not fall then, because further ones become due as earlier ones are done.
    """
    listed_count = sum(len(queue.members & report.members) for queue in report.queues)
    return listed_count - len(facts.strays(report)) - len(report.unlisted)


def _spreading(report: QueueReport) -> tuple[Move, ...]:
    """Return the moves that balance the leaders over the running members that are not drained."""
    return facts.rebalance_moves(report, report.running - report.drained)


def _grouped(replicas: Sequence[Replica]) -> dict[tuple[QueueKind, str, str], list[str]]:
    """Return the names of these replicas' queues, grouped by kind, node and virtual host."""
    groups: dict[tuple[QueueKind, str, str], list[str]] = {}
    for queue, node in replicas:
        groups.setdefault((queue.kind, node, queue.vhost), []).append(queue.name)
    return groups


def _chunks(items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    return (items[start : start + size] for start in range(0, len(items), size))
