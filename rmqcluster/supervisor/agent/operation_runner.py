"""Carries out operations, such as a drain, a forget or a repair, on a thread other than the loop's.

An operation has a *record* in Redis, which requests it and locks out all others, and may have a *subject*, the node
that it is about. Right before it acts, the runner checks that the record is unchanged and, for an operation of the
lease holder, the lease too. Operations that could do harm also check that they are still safe. Some operations have
several steps (`Perform.part`), for each of which the rules call the runner again.

An operation ends as *done*, *failed* or *refused*, which deletes its record and is always reported. If a broker command
times out, its effect is unknown. The step then lasts until the broker says that the command has ended, so that nothing
else starts meanwhile. A stop, and any step after the first, is retried after a failure until the operation has stalled.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

from rmqcluster.base.text import listed
from rmqcluster.cluster.core import operations, placement, repairs, stop_costs, upkeep
from rmqcluster.cluster.core.actions import (
    ClaimGrowth,
    ClaimOperation,
    EndOperation,
    ForgetName,
    Perform,
    ReadyOperation,
    RenewOperation,
    StoreAction,
)
from rmqcluster.cluster.core.model import (
    Marker,
    Observation,
    Silence,
    Stage,
    StoreView,
)
from rmqcluster.cluster.core.operations import (
    UNFINISHED,
    Operation,
    OperationKind,
    recovered_id,
    step,
)
from rmqcluster.cluster.core.queues import facts as queue_facts
from rmqcluster.cluster.core.records import Event, Identity
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.retirement import retiring
from rmqcluster.cluster.core.stop_costs import Stop
from rmqcluster.errors import CommandFailed, OperationRefused, RmqclusterError, StoreUnavailable
from rmqcluster.supervisor.agent import operation_checks as checks
from rmqcluster.supervisor.agent.memory import Memory
from rmqcluster.supervisor.agent.operation_checks import NotYet
from rmqcluster.supervisor.agent.ports import Clock, Commands, Store, Volume

UNLISTED_NAMED_MAX = 20
Tell = Callable[[str, str, str], None]  # writes an event to the log and the history: kind, text, operation id
AskLost = Callable[[], Silence | None]  # asks the members that the operator has given up for a sign of life


class NotMine(RmqclusterError):
    """The operation is no longer this member's to carry out: its record is gone, or another member has it."""


class NotSeen(RmqclusterError):
    """The queues could not be inspected, so nothing was begun."""


class OperationRunner:
    """Runs one step of an operation at a time.

    Each kind of operation has a method. It returns the text with which the operation ends as done, or "" if the
    operation goes on and its record has to stay.
    """

    def __init__(
        self,
        identity: Identity,
        memory: Memory,
        clock: Clock,
        store: Store,
        volume: Volume,
        commands: Commands,
        submit: Callable[[StoreAction | Event], None],
        tell: Tell,
        ask_lost: AskLost,
    ) -> None:
        self._me = identity.me
        self._memory = memory
        self._clock = clock
        self._host = identity.host
        self._store = store
        self._volume = volume
        self._commands = commands
        self._submit = submit
        self._tell = tell
        self._ask_lost = ask_lost
        self._acts: dict[OperationKind, Callable[[Perform, Observation], str]] = {
            OperationKind.STOP: self._stop,
            OperationKind.DRAIN: self._drain,
            OperationKind.REVIVE: self._revive,
            OperationKind.FORGET: self._forget,
            OperationKind.REPLACE: self._forget,
            OperationKind.GROW: self._grow,
            OperationKind.REBALANCE: self._rebalance,
            OperationKind.SPREAD: self._spread,
            OperationKind.RETIRE: self._retire,
            OperationKind.PRUNE: self._prune,
            OperationKind.APPLY: self._apply,
            OperationKind.RECOVER: self._recover,
            OperationKind.JOIN: self._admit,
            OperationKind.REJOIN: self._admit,
            OperationKind.REPAIR_STREAMS: self._repair_streams,
            OperationKind.RESTART_LISTENERS: self._restart_parts,
            OperationKind.RESTART_REPLICAS: self._restart_parts,
            OperationKind.RESTART_SHOVELS: self._restart_parts,
            OperationKind.RESTART_FEDERATION: self._restart_parts,
            OperationKind.RESTART_VHOSTS: self._restart_parts,
            OperationKind.REBUILD_REPLICA: self._rebuild_replica,
        }

    def run(self, act: Perform, o: Observation, rule: int) -> None:
        """Carry out one step of an operation, as the rule numbered `rule` has asked, and report how it went.

        An expected error is never raised. It ends the operation, or lets the step be retried.
        """
        operation = act.operation
        try:
            expires_at = self._clock.monotonic() + operations.renewal_seconds(operation.kind, o.policy)
            self._still_mine(act, o)
            checks.check_progress(operation, o)
            with self._commands.within(partial(self._seconds_left, operation, expires_at)):
                text = self._acts[operation.kind](act, o)
        except NotMine as not_mine:
            self._memory.undone(step(operation, act.part))
            self._fail("waiting", f"{operation.kind} was not begun here: {not_mine}", operation)
        except NotYet as reason:
            self._memory.undone(step(operation, act.part))
            # Pause briefly before the retry, but count no failure, which would lengthen the pause.
            self._memory.act_failed_at = self._clock.monotonic()
            self._tell("waiting", f"{operation.kind} was not begun yet: {reason}", operation.id)
        except OperationRefused as refusal:
            # Do not count the refusal of an operator's request as a failure. That would delay the monitor's own
            # work, which may be just what the request is waiting for.
            end = EndOperation(operation, "refused", str(refusal), rule, refusal.code)
            self._end(end, failed=operations.is_automatic(operation))
        except (StoreUnavailable, NotSeen) as error:
            self._memory.undone(step(operation, act.part))  # nothing was begun, so the step is retried
            self._fail("failed", f"{operation.kind} was not begun: {error}", operation)
        except checks.Stalled as stalled:
            self._end(EndOperation(operation, "failed", str(stalled), rule), failed=True)
        except RmqclusterError as error:
            self._after_failure(act, o, error, rule)
        except Exception as bug:
            self._fail("bug", f"{operation.kind}: {bug!r}; its record is no longer renewed", operation)
            raise
        else:
            self._memory.succeeded(operation.kind)
            self._memory.count_success(act, self._clock.monotonic())
            if text:
                code = Code.UNFINISHED if text is UNFINISHED else ""
                self._end(EndOperation(operation, "done", text, rule, code), failed=False)
        finally:
            self._memory.operated_at = self._clock.monotonic()

    def _seconds_left(self, operation: Operation, expires_at: float) -> float:
        """Return for how long no other operation can begin. `expires_at` is the deadline when the step began.

        The result is infinite for a stop, which has a time budget of its own.
        """
        watch = self._memory.operation_watch
        if operation.kind is OperationKind.STOP:
            return math.inf
        if watch is not None and watch.record.id != operation.id:
            return 0.0
        if watch is not None and watch.record.renewals > operation.renewals:
            expires_at = watch.expires_at
        return expires_at - self._clock.monotonic()

    def _after_failure(self, act: Perform, observation: Observation, error: RmqclusterError, rule: int) -> None:
        """End the operation as failed or let the step be retried, once its command has ended."""
        operation = act.operation
        is_stop = operation.kind is OperationKind.STOP
        text = str(error)
        if isinstance(error, CommandFailed) and error.timed_out and not is_stop:
            warning = f"{operation.kind}: {error}: its effect is unknown, and nothing else starts while it runs"
            self._tell("unknown" if act.part == 1 else "waiting", warning, operation.id)
            has_ended = self._commands.await_end(lambda: self._memory.broker_down_at > observation.now)
            fate = "It has ended since" if has_ended else "It shows no progress, and is given up"
            text = f"{error}. {fate}: unfinished work is evaluated again"
        if is_stop or act.part > 1:
            self._memory.undone(step(operation, act.part))
            self._fail("waiting", f"{operation.kind}: {text}", operation)
        else:
            self._end(EndOperation(operation, "failed", text, rule), failed=True)

    def _end(self, end: EndOperation, failed: bool) -> None:
        """Queue the end of the operation for Redis. If it `failed`, the rules also back off."""
        if failed:
            self._memory.failed(end.operation.kind, self._clock.monotonic())
        # The status says of a failing action that it is being retried, but a repair gets only a few tries. So
        # repairs are left out here, and have a note of their own.
        if end.outcome == "failed" and not operations.KINDS[end.operation.kind].repairs:
            self._memory.failed_because(end.operation.kind, self._clock.monotonic(), end.text)
        self._memory.ends_accepted = 0
        self._memory.ending = end
        self._submit(end)

    def _fail(self, kind: str, text: str, operation: Operation) -> None:
        """Report a failed attempt and make the rules back off, without ending the operation."""
        self._memory.failed(operation.kind, self._clock.monotonic())
        self._tell(kind, text, operation.id)

    def _still_mine(self, act: Perform, observation: Observation) -> None:
        """Check that the record, and for the lease holder's operation also the lease, are unchanged. Raises NotMine.

        This keeps promise S12 of `docs/promises.md`. An operation that names no executor is claimed here, by writing
        this member into its record. The record is renewed too, which voids any earlier decision that it is abandoned.
        """
        operation = act.operation
        seconds = operations.renewal_seconds(operation.kind, observation.policy)
        if not self._store.apply(RenewOperation(operation, seconds)):
            raise NotMine("its record is gone")
        lease = self._store.read_lease() if act.epoch else None
        if act.epoch and lease != (observation.store.lease if observation.store else None):
            raise NotMine("the lease has moved")
        if act.part == 1 and operation.executor == "":
            holds_lease = lease is not None and lease.node == self._me
            if not self._store.apply(ClaimOperation(operation, act.epoch if holds_lease else 0)):
                raise NotMine("another member has begun it")

    def _stop(self, act: Perform, observation: Observation) -> str:
        """Prepare this member's stop by moving its queue leaders away.

        They are moved even if a queue needs this member, because the broker stops soon in any case. The step then
        fails, and is retried. The record stays until this member has left.
        """
        # A stop has only a few seconds, which is not enough for a full inspection.
        cost = stop_costs.obstacle(Stop.SHUTDOWN, stop_costs.costs(self._me, self._commands.glance_at_queues()))
        asked_at = observation.stop_asked_at if observation.stop_asked_at is not None else observation.now
        seconds_left = asked_at + operations.stop_preparation_seconds(observation.policy) - self._clock.monotonic()
        if seconds_left > 0:
            self._commands.prepare_stop(seconds_left)
        if cost:
            raise CommandFailed(f"needed by {listed(cost.labels)}")
        self._memory.stop_prepared = True
        return ""

    def _drain(self, act: Perform, observation: Observation) -> str:
        """Put this member into maintenance, unless another member is in maintenance or a queue needs this one."""
        report = self._inspect_queues()
        announcements = (observation.store or StoreView()).announcements
        drained = {node for node, announcement in announcements.items() if announcement.drained} | report.drained
        if drained := drained - {self._me}:
            revive_command = placement.reviving(drained)
            raise OperationRefused(
                f"{', '.join(sorted(drained))} is already in maintenance. First type: {revive_command}"
            )
        costs = stop_costs.costs(self._me, report, has_unnamed_links=self._commands.has_unnamed_links())
        if cost := stop_costs.obstacle(Stop.DRAIN, costs):
            raise cost.refusal()
        was_drained = self._memory.drained
        # Set this first, so that no leader or replica is moved here even if the drain's outcome is unknown.
        self._memory.drained = True
        try:
            unmoved_streams = self._commands.drain()
        except OperationRefused:
            self._memory.drained = was_drained
            raise
        except CommandFailed as error:
            self._memory.drained = error.timed_out
            raise
        if unmoved_streams:
            consequence = "Their stream publishers cannot connect until it is stopped or revived"
            streams = listed(unmoved_streams)
            return f"{self._me} is in maintenance, but the leaders of {streams} did not move. {consequence}"
        return f"{self._me} is in maintenance: no client, no leader"

    def _revive(self, act: Perform, observation: Observation) -> str:
        self._commands.revive()
        self._memory.drained = False
        return f"{self._me} serves again"

    def _retire(self, act: Perform, observation: Observation) -> str:
        """Move this member's replicas to the members that stay, and then leave the cluster for good.

        The marker records the departure before the cluster learns of it, because a forgotten member could otherwise
        look like a cluster of one. If the member does not get as far as leaving, its maintenance is ended again, unless
        it was drained before. If there was no time to move all replicas, the result is the text UNFINISHED.
        """
        leaving = (act.operation.lost or frozenset()) | {self._me}
        relocation = self._commands.relocation
        report = self._may_retire(self._inspect_queues(), leaving)
        staying = report.members - leaving
        was_drained = self._memory.drained
        self._memory.drained = True
        has_left = False
        try:
            if not relocation.evacuate(staying, partial(self._show_copies, report)):
                return UNFINISHED
            members = self._may_retire(self._commands.queues(), leaving).members
            self._still_mine(act, observation)
            assert observation.disk.marker is not None, "a confirmed member has a marker"
            self._volume.write_marker(retiring(observation.disk.marker, self._me, members))
            relocation.leave(staying)
            has_left = True
        finally:
            if not (has_left or was_drained):
                # This fails if RabbitMQ's application is stopped, and the next boot then ends the maintenance.
                with suppress(CommandFailed):
                    self._revive(act, observation)
        return f"{self._me} is no longer a member"

    def _show_copies(self, first: queue_facts.QueueReport, latest: queue_facts.QueueReport, asked_at: float) -> None:
        """Keep the status current while replicas move. Only the `first` inspection has compared the definitions."""
        self._memory.queues = replace(
            latest,
            absent=first.absent,
            leftovers=first.leftovers,
            other_leftovers=first.other_leftovers,
            drift=first.drift,
        )
        self._memory.queues_at = asked_at

    def _may_retire(self, report: queue_facts.QueueReport, leaving: frozenset[str]) -> queue_facts.QueueReport:
        """Return `report` if it shows that this member can retire, and raise OperationRefused otherwise."""
        if obstacle := placement.why_not_retire(report, self._me, leaving):
            raise OperationRefused(obstacle)
        return report

    def _spread(self, act: Perform, observation: Observation) -> str:
        """Spread the replicas evenly over the members, and then the leaders."""
        report = self._inspect_queues()
        self._memory.queues = None
        if obstacle := placement.why_not_move(report, report.drained):
            raise OperationRefused(obstacle)
        if (remaining := self._commands.relocation.spread(partial(self._show_copies, report))).labels:
            return UNFINISHED
        self._memory.queues = None
        self._commands.rebalance(None)
        if remaining.withheld:
            return f"leaders are spread, and replicas where there is room; {placement.no_room(remaining.withheld)}"
        return "replicas and leaders are spread over the members"

    def _forget(self, act: Perform, observation: Observation) -> str:
        """Remove the subject from the cluster, if fresh readings of the queues and of Redis show that it is safe.

        With the operator's `consent`, queues whose only copy is on the subject are given up; otherwise they prevent the
        removal. A `replace` then admits the node again as a new member, and adds its replicas in a later step.
        """
        if act.part > 1:
            return self._grow_for_join(act, observation)
        operation = act.operation
        report = self._inspect_queues()
        node = operation.subject
        checks.check_gone(node, report, operation, observation, self._store.snapshot())
        checks.check_spared(node, report, operation, observation)
        only_copies = () if operation.consent else queue_facts.lost_with(report, node)
        if only_copies:
            raise OperationRefused(f"{node} holds the only copy of {listed(only_copies)}")
        self._still_mine(act, observation)
        if node in report.members or any(stray == node for _, stray in queue_facts.strays(report)):
            self._commands.forget(node)
        self._memory.queues = None
        if operation.kind is OperationKind.REPLACE:
            return self._admit_subject(operation)
        if act.epoch:
            self._submit(ForgetName(node, act.epoch))
        return f"{node} is no longer a member"

    def _admit(self, act: Perform, observation: Observation) -> str:
        """Let a blank node join, if no queue still lists its name. A later step adds its replicas.

        Under a name that is still listed, it would vote without the log that it once had, which could lose messages
        (promise S4 of `docs/promises.md`). So a listed name is refused, except in a `rejoin` of a node that is no
        member any more: its old replicas are removed first.
        """
        if act.part > 1:
            return self._grow_for_join(act, observation)
        subject = act.operation.subject
        checks.check_unlisted(subject, observation)
        asked_at = self._clock.monotonic()
        report = self._inspect_queues()
        self._memory.queues = report
        self._memory.queues_at = asked_at
        listing_queues = queue_facts.replicas_on(report, subject)
        checks.check_place(subject, report, observation)
        if listing_queues and act.operation.kind is OperationKind.REJOIN and subject not in report.members:
            self._finish_forgetting(act, observation, report)
        elif listing_queues:
            raise OperationRefused(
                f"{subject} is still a replica of {listed(listing_queues)}: its old self is removed first"
            )
        return self._admit_subject(act.operation)

    def _finish_forgetting(self, act: Perform, observation: Observation, report: queue_facts.QueueReport) -> None:
        """Remove the replicas that an interrupted forget left on the subject. No queue is deleted."""
        subject = act.operation.subject
        with_replica = (queue for queue in report.queues if queue.is_replicated and subject in queue.members)
        if leaderless := tuple(sorted(queue.label for queue in with_replica if queue.leader not in report.members)):
            obstacle = f"{subject} is still a replica of {listed(leaderless)}, which no member leads"
            without_majority = queue_facts.critical_without(report, subject, in_the_end=True)
            is_hopeless = without_majority or queue_facts.dies_with(report, subject)
            if checks.is_young(act.operation, observation) and not is_hopeless:
                raise NotYet(obstacle)
            raise OperationRefused(f"{obstacle}: bring their other replicas back, or delete them, and try again")
        self._still_mine(act, observation)
        self._commands.forget(subject)
        self._memory.queues = None

    def _admit_subject(self, operation: Operation) -> str:
        """Mark the record as ready, so that the subject boots. The record stays until it has joined and caught up."""
        if not self._store.apply(ReadyOperation(operation)):
            raise NotMine("its record is gone")
        return ""

    def _inspect_queues(self) -> queue_facts.QueueReport:
        """Inspect the queues before anything is changed. Raises NotSeen, which lets the step be retried."""
        try:
            return self._commands.queues()
        except CommandFailed as error:
            raise NotSeen(str(error)) from error

    def _grow(self, act: Perform, observation: Observation) -> str:
        self._memory.queues = None
        self._commands.grow()
        return "the missing replicas are being copied to the running members that have room, large ones in turn"

    def _prune(self, act: Perform, observation: Observation) -> str:
        self._memory.queues = None
        return self._commands.prune()

    def _apply(self, act: Perform, observation: Observation) -> str:
        """Apply the definitions that a command has handed to the brokers. The record's `why` identifies them."""
        try:
            return self._commands.apply(act.operation.why)
        finally:
            self._memory.provisioned_at = self._clock.monotonic()
            self._memory.queues = None

    def _grow_for_join(self, act: Perform, observation: Observation) -> str:
        """Add the replicas of a node that has joined. The rules end the operation once they have caught up.

        The record names this member as the grower first. A rule clears that once the command cannot be running.
        """
        if not self._store.apply(ClaimGrowth(act.operation, act.epoch)):
            raise NotMine("the lease has moved, or another member adds the replicas")
        self._memory.queues = None
        self._commands.grow()
        return ""

    def _rebalance(self, act: Perform, observation: Observation) -> str:
        """Spread the queue leaders. The last inspection is reused if it found all queues fully replicated."""
        report = observation.queues if upkeep.is_fully_replicated(observation) else None
        self._commands.rebalance(replace(report, running=upkeep.usable(observation)) if report is not None else None)
        if self._memory.rebalanced_at < observation.members_changed_at:
            self._memory.first_rebalanced_at = observation.queues_at
        # Note the inspection's time rather than the present, because members that have returned since then may
        # not have caught up in time for this rebalance.
        self._memory.rebalanced_at = observation.queues_at
        self._memory.queues = None
        return "queue leaders are rebalanced over the running members"

    def _repair_streams(self, act: Perform, observation: Observation) -> str:
        diagnosis, report = self._begin_repair(act, observation)
        self._commands.repair_streams(report)
        streams = listed(diagnosis.labels)
        return f"the stream coordinator has another leader, and the replicas of {streams} run again"

    def _restart_parts(self, act: Perform, observation: Observation) -> str:
        """Start the listeners, replicas, vhosts or plugins that the diagnosis found stopped."""
        diagnosis, _ = self._begin_repair(act, observation)
        self._commands.restart_parts(diagnosis.parts)
        return f"started again: {listed(diagnosis.labels)}"

    def _rebuild_replica(self, act: Perform, observation: Observation) -> str:
        diagnosis, _ = self._begin_repair(act, observation)
        [replica] = diagnosis.parts
        old_directory = self._commands.rebuild_replica(replica)
        cause = f" (in the old one, {replica.evidence})" if replica.evidence else ""
        old_files = f"; the old files are kept in {old_directory}" if old_directory else ""
        return f"{replica.label} has a new replica{cause}" + old_files

    def _begin_repair(
        self, act: Perform, observation: Observation
    ) -> tuple[repairs.Diagnosis, queue_facts.QueueReport]:
        """Confirm the fault by a fresh inspection, count the attempt, and return the diagnosis and the inspection.

        The number of attempts is limited, so a repair that cannot be counted is refused.
        """
        if observation.store is not None and observation.store.paused is not None:
            raise OperationRefused("the cluster was paused before the repair began")
        report = upkeep.with_known_damage(observation, self._inspect_queues())
        self._memory.queues = None
        diagnosis = next(
            (candidate for candidate in repairs.next_tries(report) if candidate.repair.kind is act.operation.kind), None
        )
        if diagnosis is None:
            raise OperationRefused("a new inspection did not confirm the fault, so nothing was changed")
        try:
            self._commands.count_try(diagnosis, report.running)
        except CommandFailed as error:
            raise OperationRefused(f"nothing was changed: {error}") from error
        self._still_mine(act, observation)
        return diagnosis, report

    def _recover(self, act: Perform, observation: Observation) -> str:
        """Take one step towards continuing alone, after the majority of the members was lost for good.

        Step 1 prepares the boot, and step 2 lets the waiting broker finish it. Step 3 forgets the lost members, and
        gives the cluster a new id so that no old disk matches it. Before each step, the lost members are asked once
        more, and any answer ends the operation.
        """
        silence = self._ask_lost()
        if silence is None:
            raise NotYet("the lost members could not be asked")
        if silence.answers:
            raise OperationRefused(f"{'; '.join(silence.answers)}: it does not continue alone")
        if act.part == 1:
            self._commands.prepare_boot()
            return ""
        if act.part == 2:
            self._commands.release()
            return ""
        marker_members = observation.disk.marker.members if observation.disk.marker is not None else ()
        broker_members = observation.view.members if observation.view is not None else frozenset()
        old_members = frozenset(marker_members) | broker_members
        self._memory.unlisted_replicas |= frozenset(self._commands.unlisted_replicas())
        leaderless = self._commands.settle(old_members - {self._me})
        cluster_id = recovered_id(act.operation)
        marker = Marker(cluster_id, Stage.MEMBER, observation.disk.epoch_high, self._host, members=(self._me,))
        self._volume.write_marker(replace(marker, adopting=observation.disk.adopting))
        caveat = f"; no leader yet for {listed(leaderless)}" if leaderless else ""
        if self._memory.unlisted_replicas:
            queues = listed(tuple(sorted(self._memory.unlisted_replicas)), UNLISTED_NAMED_MAX)
            caveat += f"; these continue from a replica that may be OLD, and may deliver old messages again: {queues}"
        self._memory.unlisted_replicas = frozenset()
        return f"{self._me} continues alone as cluster {cluster_id[:8]}{caveat}"
