"""Carries out operations: guards checked again right before, one broker command each, an end that is always reported.

An end is *done*, *failed* or *refused*, and deletes the record. The outcome of a command that timed out is
unknown: the record then stays until its deadline, and nothing else starts before.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from rmqcluster.cluster.core import operations, placement, repairs
from rmqcluster.cluster.core import upkeep as u
from rmqcluster.cluster.core.actions import (
    ClaimOperation,
    EndOperation,
    ForgetName,
    Perform,
    ReadyOperation,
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
    TOO_FEW_REPLICAS,
    UNFINISHED,
    Operation,
    OperationKind,
    recovered_id,
    step,
)
from rmqcluster.cluster.core.queues import facts as q
from rmqcluster.cluster.core.records import Event, Identity
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.retirement import retiring
from rmqcluster.errors import CommandFailed, OperationRefused, RmqclusterError, StoreUnavailable
from rmqcluster.supervisor.agent import operation_checks as checks
from rmqcluster.supervisor.agent.memory import Memory
from rmqcluster.supervisor.agent.operation_checks import NotYet
from rmqcluster.supervisor.agent.ports import Clock, Commands, Store, Volume

Tell = Callable[[str, str, str], None]  # kind, text, id of the operation
AskLost = Callable[[], Silence | None]


class NotMine(RmqclusterError):
    """The record is gone, or another member may carry it out now."""


class NotSeen(RmqclusterError):
    """The queues could not be read, so nothing was begun."""


class OperationRunner:
    """`run` is one operation from its last check to its end; it is called off the loop."""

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
        self._me, self._memory, self._clock = identity.me, memory, clock
        self._host = identity.host
        self._store, self._volume, self._commands = store, volume, commands
        self._submit, self._tell, self._ask_lost = submit, tell, ask_lost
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
        """Never raises expected errors: every end is an event, and deletes the record unless the outcome is unknown.

        `rule` is the one that asked for it.
        """
        operation = act.operation
        try:
            asked_at = self._clock.monotonic()
            self._still_mine(act, o)
            with self._commands.within(self._seconds_left(act, o, asked_at)):
                text = self._acts[operation.kind](act, o)
        except NotMine as moved:
            self._memory.undone(step(operation, act.part))
            self._fail("waiting", f"{operation.kind} was not begun here: {moved}", operation)
        except NotYet as reason:
            self._memory.undone(step(operation, act.part))
            self._memory.act_failed_at = self._clock.monotonic()  # retried soon, as nothing failed
            self._tell("waiting", f"{operation.kind} was not begun yet: {reason}", operation.id)
        except OperationRefused as refusal:
            # A failure delays the monitor's own work, which may be what the operator's request is waiting for.
            end = EndOperation(operation, "refused", str(refusal), rule, refusal.code)
            self._end(end, failed=operations.is_automatic(operation))
        except (StoreUnavailable, NotSeen) as error:
            self._memory.undone(step(operation, act.part))  # nothing was begun: it is retried
            self._fail("failed", f"{operation.kind} was not begun: {error}", operation)
        except RmqclusterError as error:
            if operation.kind is OperationKind.STOP or act.part > 1:
                self._memory.undone(step(operation, act.part))
                self._fail("waiting", f"{operation.kind}: {error}", operation)  # it is retried
            elif isinstance(error, CommandFailed) and error.timed_out:
                self._leave_open(
                    "unknown", f"{error}: its effect is unknown, and nothing else starts before the deadline", operation
                )
            else:
                self._end(EndOperation(operation, "failed", str(error), rule), failed=True)
        except Exception as bug:
            self._leave_open("bug", f"{operation.kind}: {bug!r}; its record stays until its deadline", operation)
            raise
        else:
            self._memory.succeeded(operation.kind)
            if text:
                code = Code.UNFINISHED if text is UNFINISHED else ""
                self._end(EndOperation(operation, "done", text, rule, code), failed=False)
        finally:
            self._memory.operated_at = self._clock.monotonic()

    def _seconds_left(self, act: Perform, o: Observation, claimed_at: float) -> float:
        """Until the record's deadline, after which another operation may begin; a stop has a budget of its own."""
        operation = act.operation
        if operation.kind is OperationKind.STOP or o.store is None:
            return math.inf
        ends_at = o.store.at + o.store.operation_left_seconds
        if act.part == 1 and operation.executor == "":
            ends_at = claimed_at + operation.seconds  # counted again from the claim
        return ends_at - self._clock.monotonic()

    def _end(self, end: EndOperation, failed: bool) -> None:
        if failed:
            self._memory.failed(end.operation.kind, self._clock.monotonic())
        # The status promises that a failing act is retried, which a repair is not for long. It has its own note.
        if end.outcome == "failed" and not operations.KINDS[end.operation.kind].repairs:
            self._memory.failed_because(end.operation.kind, self._clock.monotonic(), end.text)
        self._memory.ending = end
        self._submit(end)

    def _leave_open(self, kind: str, text: str, operation: Operation) -> None:
        """Its command may still run: the record stays until its deadline, also when Redis is emptied before."""
        self._memory.left_open = operation.id
        self._fail(kind, text, operation)
        if operations.is_repair(operation):
            result = f"the result of {operation.kind} is unknown; it was for this: {operation.why}"
            self._submit(Event(self._me, "unknown", result, operation=operation.id, code=Code.REPAIR))

    def _fail(self, kind: str, text: str, operation: Operation) -> None:
        self._memory.failed(operation.kind, self._clock.monotonic())
        self._tell(kind, text, operation.id)

    def _still_mine(self, act: Perform, o: Observation) -> None:
        """Check that the record, and the lease for a cluster operation, are still mine right now (S12).

        What the lease holder may do is claimed in the record: the next holder leaves it alone until its deadline.
        """
        operation, now = act.operation, self._store.read_operation()
        if now is None or now.id != operation.id:
            raise NotMine("its record is gone")
        lease = self._store.read_lease() if act.epoch else None
        if act.epoch and lease != (o.store.lease if o.store else None):
            raise NotMine("the lease has moved")
        if act.part == 1 and operation.executor == "":
            mine = lease is not None and lease.node == self._me
            if not self._store.apply(ClaimOperation(operation, act.epoch if mine else 0)):
                raise NotMine("another member has begun it")

    def _stop(self, act: Perform, o: Observation) -> str:
        """Move leaders away, even if a queue needs this member: the broker stops soon in any case.

        The record stays: it ends when this member has left.
        """
        critical = q.critical_without(self._commands.glance_at_queues(), self._me)  # a stop has only seconds
        asked_at = o.stop_asked_at if o.stop_asked_at is not None else o.now
        left = asked_at + o.policy.stop_seconds - operations.STOPPING_TAKES_SECONDS - self._clock.monotonic()
        if left > 0:
            self._commands.prepare_stop(left)
        if critical:
            raise CommandFailed(f"needed by {u.listed(critical)}")
        self._memory.stop_prepared = True
        return ""

    def _drain(self, act: Perform, o: Observation) -> str:
        report = self._inspect_queues()
        away = {n for n, a in (o.store or StoreView()).announcements.items() if a.drained} | report.drained
        if away := away - {self._me}:
            revive = placement.reviving(away)
            raise OperationRefused(f"{', '.join(sorted(away))} is already in maintenance. First type: {revive}")
        critical = q.critical_without(report, self._me)
        if critical:
            small = all(len(one.members) == 2 for one in report.queues if one.label in critical)
            needed = f"{self._me} is needed by {u.listed(critical)}"
            if small and q.METADATA_STORE not in critical:
                do = "too few replicas to serve without it; add one, or stop it without a drain"
                raise OperationRefused(f"{needed}: {do}", code=TOO_FEW_REPLICAS)
            raise OperationRefused(f"{needed}: try again when they are caught up")
        self._memory.drained = True  # even if the outcome is unknown: no leader or replica is moved there
        try:
            streams = self._commands.drain()
        except CommandFailed as error:
            self._memory.drained = error.timed_out
            raise
        if streams:
            until = "Their stream publishers cannot connect until it is stopped or revived"
            return f"{self._me} is in maintenance, but the leaders of {u.listed(streams)} did not move. {until}"
        return f"{self._me} is in maintenance: no client, no leader"

    def _revive(self, act: Perform, o: Observation) -> str:
        self._commands.revive()
        self._memory.drained = False
        return f"{self._me} serves again"

    def _retire(self, act: Perform, o: Observation) -> str:
        """The disk learns of it before the cluster: a member that is forgotten may look like a cluster of one."""
        leaving, relocation = (act.operation.lost or frozenset()) | {self._me}, self._commands.relocation
        staying = self._may_retire(self._inspect_queues(), leaving).members - leaving
        was_drained, self._memory.drained, has_left = self._memory.drained, True, False
        try:
            if not relocation.evacuate(staying):
                return UNFINISHED
            members = self._may_retire(self._commands.queues(), leaving).members
            self._still_mine(act, o)
            assert o.disk.marker is not None, "a confirmed member has a marker"
            self._volume.write_marker(retiring(o.disk.marker, self._me, members))
            relocation.leave(staying)
            has_left = True
        finally:
            if not (has_left or was_drained):
                with suppress(CommandFailed):  # its application may be stopped: the next boot ends the maintenance
                    self._revive(act, o)
        return f"{self._me} is no longer a member"

    def _may_retire(self, report: q.QueueReport, leaving: frozenset[str]) -> q.QueueReport:
        if words := placement.why_not_retire(report, self._me, leaving):
            raise OperationRefused(words)
        return report

    def _spread(self, act: Perform, o: Observation) -> str:
        report, self._memory.queues = self._inspect_queues(), None
        if words := placement.why_not_move(report, report.drained):
            raise OperationRefused(words)
        if (left := self._commands.relocation.spread()).labels:
            return UNFINISHED
        self._commands.rebalance(None)
        if left.withheld:
            return f"leaders are spread, and replicas where there is room; {placement.no_room(left.withheld)}"
        return "replicas and leaders are spread over the members"

    def _forget(self, act: Perform, o: Observation) -> str:
        """Check a fresh queue inspection and a fresh reading; return when nothing lists the subject."""
        if act.part > 1:
            return self._grow_for_join(act, o)
        operation, report = act.operation, self._inspect_queues()
        node = operation.subject
        checks.check_gone(node, report, operation, o, self._store.snapshot())
        checks.check_spared(node, report, operation, o)
        dying = () if operation.consent else q.lost_with(report, node)
        if dying:
            raise OperationRefused(f"{node} holds the only copy of {u.listed(dying)}")
        self._still_mine(act, o)
        if node in report.members or any(stray == node for _, stray in q.strays(report)):
            self._commands.forget(node)
        self._memory.queues = None
        if operation.kind is OperationKind.REPLACE:
            return self._admit_subject(operation)
        if act.epoch:
            self._submit(ForgetName(node, act.epoch))
        return f"{node} is no longer a member"

    def _admit(self, act: Perform, o: Observation) -> str:
        """A blank node joins under a name that nothing lists: as an amnesiac voter it could lose messages (S4)."""
        if act.part > 1:
            return self._grow_for_join(act, o)
        subject, asked_at = act.operation.subject, self._clock.monotonic()
        report = self._inspect_queues()
        self._memory.queues, self._memory.queues_at = report, asked_at
        listed = q.replicas_on(report, subject)
        checks.check_place(subject, report, o)
        if listed and act.operation.kind is OperationKind.REJOIN and subject not in report.members:
            self._finish_forgetting(act, o, report)
        elif listed:
            raise OperationRefused(f"{subject} is still a replica of {u.listed(listed)}: its old self is removed first")
        return self._admit_subject(act.operation)

    def _finish_forgetting(self, act: Perform, o: Observation, report: q.QueueReport) -> None:
        """Remove the replicas that an interrupted forget left on the subject. No queue is deleted."""
        subject = act.operation.subject
        held = (queue for queue in report.queues if queue.is_replicated and subject in queue.members)
        if stuck := tuple(sorted(queue.label for queue in held if queue.leader not in report.members)):
            words = f"{subject} is still a replica of {u.listed(stuck)}, which no member leads"
            is_hopeless = q.critical_without(report, subject, in_the_end=True) or q.dies_with(report, subject)
            if checks.is_young(act.operation, o) and not is_hopeless:
                raise NotYet(words)
            raise OperationRefused(f"{words}: bring their other replicas back, or delete them, and try again")
        self._still_mine(act, o)
        self._commands.forget(subject)
        self._memory.queues = None

    def _admit_subject(self, operation: Operation) -> str:
        """The record stays until its subject is a member and caught up."""
        if not self._store.apply(ReadyOperation(operation)):
            raise NotMine("its record is gone")
        return ""

    def _inspect_queues(self) -> q.QueueReport:
        try:
            return self._commands.queues()
        except CommandFailed as error:
            raise NotSeen(str(error)) from error

    def _grow(self, act: Perform, o: Observation) -> str:
        self._memory.queues = None
        self._commands.grow()
        return "the missing replicas were added on the running members that have room, and now catch up"

    def _prune(self, act: Perform, o: Observation) -> str:
        self._memory.queues = None
        return self._commands.prune()

    def _apply(self, act: Perform, o: Observation) -> str:
        try:
            return self._commands.apply(act.operation.why)
        finally:
            self._memory.provisioned_at, self._memory.queues = self._clock.monotonic(), None

    def _grow_for_join(self, act: Perform, o: Observation) -> str:
        self._memory.queues = None
        self._commands.grow()
        return ""

    def _rebalance(self, act: Perform, o: Observation) -> str:
        seen = o.queues if u.is_fully_replicated(o) else None
        self._commands.rebalance(replace(seen, running=u.usable(o)) if seen is not None else None)
        self._memory.rebalanced_at = o.queues_at  # members that returned since then may not have been caught up
        self._memory.queues = None
        return "queue leaders are rebalanced over the running members"

    def _repair_streams(self, act: Perform, o: Observation) -> str:
        diagnosis, report = self._begin_repair(act, o)
        self._commands.repair_streams(report)
        return f"the stream coordinator has another leader, and the replicas of {u.listed(diagnosis.labels)} run again"

    def _restart_parts(self, act: Perform, o: Observation) -> str:
        diagnosis, _ = self._begin_repair(act, o)
        self._commands.restart_parts(diagnosis.parts)
        return f"started again: {u.listed(diagnosis.labels)}"

    def _rebuild_replica(self, act: Perform, o: Observation) -> str:
        diagnosis, _ = self._begin_repair(act, o)
        [replica] = diagnosis.parts
        kept = self._commands.rebuild_replica(replica)
        cause = f" (in the old one, {replica.evidence})" if replica.evidence else ""
        return f"{replica.label} has a new replica{cause}" + (f"; the old files are kept in {kept}" if kept else "")

    def _begin_repair(self, act: Perform, o: Observation) -> tuple[repairs.Diagnosis, q.QueueReport]:
        """Count a try, if a fresh inspection still calls for the repair. No repair runs uncounted."""
        if o.store is not None and o.store.paused is not None:
            raise OperationRefused("the cluster was paused before the repair began")
        report = u.with_known_damage(o, self._inspect_queues())
        self._memory.queues = None
        diagnosis = next((due for due in repairs.next_tries(report) if due.repair.kind is act.operation.kind), None)
        if diagnosis is None:
            raise OperationRefused("a new inspection did not confirm the fault, so nothing was changed")
        try:
            self._commands.count_try(diagnosis, report.running)
        except CommandFailed as error:
            raise OperationRefused(f"nothing was changed: {error}") from error
        self._still_mine(act, o)
        return diagnosis, report

    def _recover(self, act: Perform, o: Observation) -> str:
        """Continue alone, one step at a time; the last one gives the cluster a new id, so that no old disk matches.

        Right before each step the given-up members are asked once more.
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
        before = o.disk.marker.members if o.disk.marker is not None else ()
        listed = frozenset(before) | (o.view.members if o.view is not None else frozenset())
        lost = self._commands.settle(listed - {self._me})
        cluster_id = recovered_id(act.operation)
        marker = Marker(cluster_id, Stage.MEMBER, o.disk.epoch_high, self._host, members=(self._me,))
        self._volume.write_marker(replace(marker, adopting=o.disk.adopting))
        without = f"; no local replica of {u.listed(lost)}" if lost else ""
        return f"{self._me} continues alone as cluster {cluster_id[:8]}{without}"
