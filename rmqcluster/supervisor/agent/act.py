"""Carries out the actions that the rules have decided on: the last step of a tick.

`Executor` has one method for each kind of action in `cluster/core/actions.py`, and decides nothing itself. Quick
actions run on the loop. Actions on Redis are queued for the store worker. *Long actions*, which wait for a broker, run
on another thread, one at a time. While one runs, others are skipped, and the rules ask for them again later.

The *log* is this supervisor's output, and the *history* is the stream of events in Redis that all members share.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Protocol, get_args

from rmqcluster.cluster.core import actions, evidence, versions
from rmqcluster.cluster.core.adoption import as_found
from rmqcluster.cluster.core.destructive import is_destructive
from rmqcluster.cluster.core.founding_facts import BrokerContents
from rmqcluster.cluster.core.generations import at_boot
from rmqcluster.cluster.core.links import Aside
from rmqcluster.cluster.core.model import Decision, Marker, Observation, Purpose, Stage
from rmqcluster.cluster.core.operations import KINDS, step
from rmqcluster.cluster.core.records import SET_ASIDE, Boot, Counted, Event, Identity, counted, event_for
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.upkeep import with_known_damage
from rmqcluster.errors import BrokerUnavailable, CommandFailed, DiskUnavailable, RmqclusterError
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.memory import Memory
from rmqcluster.supervisor.agent.operation_runner import OperationRunner
from rmqcluster.supervisor.agent.ports import BrokerProcess, Clock, Commands, Store, Volume
from rmqcluster.supervisor.agent.prober import Prober
from rmqcluster.supervisor.agent.store_worker import StoreWorker

STORE_ACTIONS = get_args(actions.StoreAction)
# These may end later than their executor, or not begin at all, so their success is counted where it is known. Those
# that only read are expected to change nothing, and never count.
COUNTED_ELSEWHERE = (
    *STORE_ACTIONS,
    actions.StartBroker,
    actions.ArchiveData,
    actions.JoinByCommand,
    actions.Provision,
    actions.Perform,
    actions.Inspect,
    actions.InspectFounding,
    actions.LoadTables,
)
HESITATION_SECONDS = 1.0  # an observation that is older than this must not lead to a destructive action


class LongActs(Protocol):
    """Runs one long action at a time, on a thread other than the loop's."""

    @property
    def busy(self) -> str | None:
        """The name of the action that is running, or None."""
        ...

    def run(self, name: str, act: Callable[[], None]) -> None: ...


@dataclass(slots=True)
class Parts:
    """The objects through which a supervisor reaches Redis, its volume, its broker, its log and the clock."""

    store: Store
    worker: StoreWorker
    prober: Prober
    volume: Volume
    broker: BrokerProcess
    commands: Commands
    long_acts: LongActs
    journal: Journal
    clock: Clock


class Executor:
    """Carries out the actions of a decision, and records the notable ones in the log or the history."""

    def __init__(self, identity: Identity, memory: Memory, parts: Parts) -> None:
        self._identity = identity
        self._memory = memory
        self._clock = parts.clock
        self._store = parts.store
        self._worker = parts.worker
        self._volume = parts.volume
        self._broker = parts.broker
        self._commands = parts.commands
        self._long_acts = parts.long_acts
        self._journal = parts.journal
        self._executors: dict[type, Callable[[Any, Observation, Decision], None]] = {
            actions.WriteMarker: self._write_marker,
            actions.RaiseEpoch: lambda act, _observation, _decision: self._volume.raise_epoch(act.epoch),
            actions.RaiseGeneration: lambda act, _observation, _decision: self._volume.raise_generation(act.generation),
            actions.GiveUpDisks: self._give_up_disks,
            actions.StartBroker: self._start,
            actions.StopBroker: self._stop,
            actions.KillBroker: self._kill,
            actions.AbortBroker: self._abort,
            actions.StepAside: self._step_aside,
            actions.ComeBack: self._come_back,
            actions.AcceptFiles: self._accept_files,
            actions.JoinByCommand: self._join_by_command,
            actions.Provision: self._provision,
            actions.Inspect: self._inspect,
            actions.InspectFounding: self._inspect_founding,
            actions.LoadTables: self._load_tables,
            actions.Perform: self._perform,
            actions.ArchiveData: self._archive,
            actions.Report: self._report,
            actions.ExitProcess: lambda _act, _observation, _decision: None,
            **dict.fromkeys(STORE_ACTIONS, lambda act, _observation, _decision: self._worker.submit(act)),
            actions.EndOperation: lambda act, _observation, decision: self._worker.submit(
                replace(act, rule=decision.rule)
            ),
        }
        self._worker.on_act = self._on_store_action
        self._runner = OperationRunner(
            identity,
            memory,
            parts.clock,
            parts.store,
            parts.volume,
            parts.commands,
            parts.worker.submit,
            self._tell_operation,
            parts.prober.ask_lost,
        )

    def carry_out(self, o: Observation, decision: Decision) -> actions.ExitProcess | None:
        """Carry out the decision's actions in order, and return the request to exit if there is one.

        If the observation `o` has become stale, as after this process was paused, a destructive action is dropped
        together with all that follow it. The next tick observes again.
        """
        exit_request = None
        for act in decision.actions:
            if is_destructive(act, o) and (age_seconds := self._clock.monotonic() - o.now) > HESITATION_SECONDS:
                text = f"the decision is {age_seconds:.1f} s old, so the supervisor looks again before it acts"
                self._journal.say(text, kind="warning", rule=decision.rule)
                return None
            self._executors[type(act)](act, o, decision)
            if not isinstance(act, COUNTED_ELSEWHERE):
                self._count_success(act)
            exit_request = act if isinstance(act, actions.ExitProcess) else exit_request
        return exit_request

    def _count_success(self, act: object) -> None:
        self._memory.count_success(act, self._clock.monotonic())

    def _record(self, kind: str, text: str, rule: int = 0, epoch: int = 0, code: Code | None = None) -> None:
        """Add an event to the history only, because the decision that led to it is already in the log."""
        self._worker.submit(Event(self._identity.me, kind, text, rule, epoch, code=code or ""))

    def event(self, kind: str, text: str, rule: int = 0, epoch: int = 0, operation: str = "") -> None:
        """Write an event to both the log and the history."""
        self._journal.say(text, kind=kind, rule=rule, epoch=epoch)
        self._worker.submit(Event(self._identity.me, kind, text, rule, epoch, operation))

    def _tell_operation(self, kind: str, text: str, operation: str) -> None:
        self.event(kind, text, operation=operation)

    def _write_marker(self, act: actions.WriteMarker, observation: Observation, decision: Decision) -> None:
        """Record the disk's new stage. A marker of the same cluster keeps what it knows about the other members."""
        old_marker = observation.disk.marker
        marker = Marker(act.cluster_id, act.stage, act.epoch, self._identity.host)
        if old_marker is not None and old_marker.cluster_id == act.cluster_id:
            marker = replace(
                old_marker, stage=act.stage, epoch=max(act.epoch, old_marker.epoch), host=self._identity.host
            )
        self._volume.write_marker(replace(marker, adopting=act.adopting))
        self._volume.raise_epoch(act.epoch)
        kind = "member" if act.stage is Stage.MEMBER else str(act.stage)
        self._record(kind, decision.reason, decision.rule, act.epoch)

    def _give_up_disks(self, act: actions.GiveUpDisks, observation: Observation, decision: Decision) -> None:
        """Record in the marker, for each disk that was given up, a generation that it never reached.

        If such a disk returns, it is therefore recognised as an old copy.
        """
        if (marker := observation.disk.marker) is not None:
            generations = dict(marker.generations) | dict(act.generations)
            self._volume.write_marker(replace(marker, generations=tuple(sorted(generations.items()))))
        self._memory.begun(act.operation.id)
        self._record("report", decision.reason, decision.rule)

    def _start(self, act: actions.StartBroker, observation: Observation, decision: Decision) -> None:
        """Prepare the disk and boot the broker.

        For a `fresh` boot, old or damaged data is moved aside. Other data is deleted, unless it is a member's: then the
        volume raises IdentityRefused. A founder or joiner writes its marker before the broker can create any data.

        A founder or joiner does not boot if its name may have been taken meanwhile. The next tick decides again.
        """
        if act.fresh and observation.disk.is_given_up:
            description = "the old copy of its data" if observation.disk.went_back else "its damaged data"
            self._record("aside", f"{description} is kept in {self._move_data_aside(observation)}", decision.rule)
        elif act.fresh:
            self._volume.empty()
        if act.fresh:
            self._memory.strayed = False
        self._count_boot(observation, act.fresh)
        if act.purpose is not Purpose.DATA:
            assert act.cluster_id is not None, "a founding or a join always has an id"
            stage = Stage.FOUNDING if act.purpose is Purpose.FOUND else Stage.JOINING
            self._volume.write_marker(Marker(act.cluster_id, stage, act.epoch, self._identity.host))
            if self._may_have_lost_name(observation):
                text = "its name may have been taken meanwhile, so the supervisor looks again before it boots"
                self._journal.say(text, kind="warning", rule=decision.rule)
                return
        if version_warning := versions.warning(observation.broker.version):
            self.event("warning", version_warning, decision.rule)
        self._memory.count(Counted.STARTS)
        adopting = act.purpose is Purpose.DATA and observation.disk.adopting
        has_khepri = versions.has_khepri(observation.disk.flags) if act.purpose is Purpose.DATA else None
        is_committed = evidence.committed_id(observation) is not None
        self._broker.start(Boot(act.purpose, act.cluster_id, act.target, is_committed, adopting, has_khepri))
        self._count_success(act)
        self._record("boot", decision.reason, decision.rule, act.epoch, decision.code)

    def _may_have_lost_name(self, observation: Observation) -> bool:
        """Tell whether the observation is stale, and no recent reading of Redis shows that the name is still ours.

        Age alone would keep a member with a slow disk from ever booting. Its heartbeats go on, unlike a frozen one's.
        """
        if self._clock.monotonic() - observation.now <= HESITATION_SECONDS:
            return False
        view = self._worker.reading().view
        return view is None or (view.owner is not None and view.owner.instance != observation.instance)

    def _count_boot(self, observation: Observation, new_disk: bool) -> None:
        """Raise the disk's generation before a boot. If it cannot be written, report that and let the broker boot."""
        generation = at_boot(observation, new_disk)
        if generation is None:
            return
        self._memory.counted_at = observation.now
        try:
            self._volume.raise_generation(generation)
        except DiskUnavailable:
            raise  # the disk hangs, so the loop would hang too when it writes the broker's configuration
        except RmqclusterError as error:
            self.event("trouble", f"this boot was not counted on the disk, so an old copy would look the same: {error}")

    def _stop(self, act: actions.StopBroker, observation: Observation, decision: Decision) -> None:
        self._memory.stop_signalled = observation.stop_asked_at is not None
        self._memory.broker_stops += 1
        self._broker.terminate()
        self._record("stop", act.reason, decision.rule, code=decision.code)

    def _kill(self, act: actions.KillBroker, observation: Observation, decision: Decision) -> None:
        self._memory.stop_killed = observation.stop_asked_at is not None
        self._memory.broker_stops += 1
        self._broker.kill()
        self.event("kill", act.reason, decision.rule)

    def _abort(self, act: actions.AbortBroker, observation: Observation, decision: Decision) -> None:
        """Close the broker's connections and kill it. The history records that as a repair, so that it is notified."""
        self._memory.broker_stops += 1
        self._broker.abort()
        self._journal.say(act.reason, kind="kill", rule=decision.rule)
        repair_id = f"{observation.instance}-{self._memory.broker_stops}"
        self._worker.submit(
            Event(observation.me, "kill", act.reason, decision.rule, operation=repair_id, code=Code.REPAIR)
        )

    def _step_aside(self, act: actions.StepAside, observation: Observation, decision: Decision) -> None:
        def hand_over() -> None:
            with suppress(CommandFailed):  # likely on a bad link; the queues then elect their leaders
                self._commands.prepare_stop(act.hand_over_seconds)

        self._memory.aside = Aside(observation.now, act.count)
        if act.hand_over_seconds:
            self._long(SET_ASIDE, hand_over, decision, quiet=True)

    def _come_back(self, act: actions.ComeBack, observation: Observation, decision: Decision) -> None:
        self._memory.aside = observation.aside and replace(observation.aside, ended_at=observation.now)
        self._memory.faulty_since = None
        self._record("return", decision.reason, decision.rule)

    def _accept_files(self, act: actions.AcceptFiles, observation: Observation, decision: Decision) -> None:
        """Drop the record that shows the broker's files to be damaged, as the operator has chosen to boot with them."""
        self._volume.forget_progress()
        self._memory.damage_accepted_at = observation.now

    def _report(self, act: actions.Report, observation: Observation, decision: Decision) -> None:
        """Record that a member is a suspect, and remember it so that it is reported only once."""
        self._memory.suspects |= {act.node}
        self._record("report", act.text, decision.rule)

    def _join_by_command(self, act: actions.JoinByCommand, observation: Observation, decision: Decision) -> None:
        def join() -> None:
            try:
                self._commands.join(act.target)
                self._count_success(act)
            finally:  # One that has timed out may have joined too.
                self._memory.joined_at = self._clock.monotonic()

        self._long("join", join, decision)

    def _provision(self, act: actions.Provision, observation: Observation, decision: Decision) -> None:
        """Create the accounts and apply the definitions, unless the lease has changed since the observation."""
        observed_lease = observation.store.lease if observation.store is not None else None

        def provision() -> None:
            lease = self._store.read_lease()
            if lease is None or lease != observed_lease:
                raise CommandFailed("provisioning did not start: the lease has moved")
            self._commands.provision(act.cluster_id)
            self._count_success(act)
            self._memory.provisioned_at = self._clock.monotonic()
            self._memory.queues = None

        self._long("provision", provision, decision, act.epoch)

    def _inspect(self, act: actions.Inspect, observation: Observation, decision: Decision) -> None:
        """Inspect the queues, and keep the report for the following ticks."""

        def inspect() -> None:
            asked_at = self._clock.monotonic()
            report = with_known_damage(observation, self._commands.queues())
            self._memory.queues = as_found(report) if observation.disk.adopting else report
            self._memory.queues_at = asked_at

        self._long(actions.INSPECTION, inspect, decision, quiet=True)

    def _inspect_founding(self, act: actions.InspectFounding, observation: Observation, decision: Decision) -> None:
        """Ask the founding broker whether it holds accounts, vhosts or queues that no founding creates."""

        def inspect() -> None:
            asked_at = self._clock.monotonic()
            self._memory.contents = BrokerContents(self._commands.strange_contents(), asked_at)

        self._long("inspect the founding", inspect, decision, quiet=True)

    def _load_tables(self, act: actions.LoadTables, observation: Observation, decision: Decision) -> None:
        """Make the booting broker load its Mnesia tables if it should, and otherwise remember why not."""
        stops_before = self._memory.broker_stops

        def load() -> None:
            self._memory.tables_asked_at = now = self._clock.monotonic()
            try:
                why_not = self._commands.load_tables(act.missed)
            except CommandFailed as error:
                self._tell_failure("load tables", error, stops_before, decision)
            else:
                if not why_not:
                    self.event("load tables", f"done: {decision.reason}", decision.rule)
                self._memory.tables_seen(now, observation.broker.since, why_not)

        self._long("load tables", load, decision, quiet=True)

    def _perform(self, act: actions.Perform, observation: Observation, decision: Decision) -> None:
        """Begin one step of an operation as a long action. `OperationRunner` carries it out and reports its end."""
        if self._long_acts.busy is not None:
            return
        seconds_left = observation.store.operation_left_seconds if observation.store is not None else 0.0
        self._memory.begun(step(act.operation, act.part))
        will_claim = act.part == 1 and not KINDS[act.operation.kind].by_subject
        operation = replace(act.operation, executor=self._identity.me) if will_claim else act.operation
        if act.part > 1 and KINDS[operation.kind].joins:
            operation = replace(operation, grower=self._identity.me)
        # The heartbeat restores this record if Redis is emptied while the operation runs.
        self._memory.held = (operation, observation.now + seconds_left)
        self.event("begin", decision.reason, decision.rule, act.epoch, act.operation.id)
        self._long_acts.run(str(act.operation.kind), lambda: self._runner.run(act, observation, decision.rule))

    def _archive(self, act: actions.ArchiveData, observation: Observation, decision: Decision) -> None:
        """Archive a forgotten member's data, once a fresh reading has confirmed that the operation still stands.

        This takes two ticks. The first has another thread read the record again. In the second, the loop itself moves
        the data, because a tick could otherwise observe a half-moved disk.
        """
        confirmed_id, confirmed_at = self._memory.confirmed
        if confirmed_id != act.operation.id or self._clock.monotonic() - confirmed_at > HESITATION_SECONDS:
            self._long("confirm", self._confirm, decision, quiet=True)
            return
        directory = self._move_data_aside(observation)
        self._count_success(act)
        self._memory.begun(act.operation.id)
        self.event("rejoin", f"{decision.reason}: {directory}", decision.rule, operation=act.operation.id)

    def _move_data_aside(self, observation: Observation) -> Path:
        return self._volume.set_aside(observation.disk.damage.evidence if observation.disk.damage is not None else "")

    def _confirm(self) -> None:
        """Read the operation record again, and remember its id and the time for `_archive`."""
        operation = self._store.read_operation()
        self._memory.confirmed = (operation.id if operation is not None else "", self._clock.monotonic())

    def _long(
        self, name: str, act: Callable[[], None], decision: Decision, epoch: int = 0, quiet: bool = False
    ) -> None:
        """Run `act` as a long action, unless one is running already.

        A failure is reported, and remembered so that the rules back off. A success is reported unless the action is
        `quiet`, as inspections are.
        """
        if self._long_acts.busy is not None:
            return
        stops_before = self._memory.broker_stops

        def guarded() -> None:
            try:
                act()
            except RmqclusterError as error:
                self._failed(name)
                if not self._is_interruption(error, stops_before):
                    self._memory.failed_because(name, self._clock.monotonic(), str(error))
                self._tell_failure(name, error, stops_before, decision, epoch)
            except Exception:
                self._failed(name)  # back off after a bug too
                raise
            else:
                self._memory.succeeded(name, read_only=quiet)
                if not quiet:
                    self.event(name, f"done: {decision.reason}", decision.rule, epoch)

        self._long_acts.run(name, guarded)

    def _is_interruption(self, error: RmqclusterError, stops_before: int) -> bool:
        """Tell whether an action failed in the broker while this supervisor stopped or killed that broker."""
        return self._memory.broker_stops != stops_before and isinstance(error, CommandFailed | BrokerUnavailable)

    def _tell_failure(
        self, name: str, error: RmqclusterError, stops_before: int, decision: Decision, epoch: int = 0
    ) -> None:
        """Report a failed action. An interruption goes only to the log, because the history already has the stop."""
        if self._is_interruption(error, stops_before):
            text = f"{name}: its broker was stopped meanwhile: {error}"
            self._journal.say(text, kind="interrupted", rule=decision.rule, epoch=epoch)
        else:
            self.event("failed", f"{name}: {error}", decision.rule, epoch)

    def _failed(self, name: str) -> None:
        """Remember the time of a failure, so that the rules back off. Provisioning has a back-off of its own."""
        now = self._clock.monotonic()
        if name == "provision":
            self._memory.provision_failed_at = now
        else:
            self._memory.failed(name, now)

    def _on_store_action(self, act: actions.StoreAction, accepted: bool) -> None:
        """Count and report an action on Redis if Redis has `accepted` it. The store worker calls this on its thread.

        Only some kinds of action are counted. One that has neither a reason nor a text of its own is not reported.
        """
        default_texts = {
            actions.ClaimFounding: "the founding claim is mine",
            actions.CommitFounding: "the cluster is committed",
            actions.TakeLease: "the monitor lease is mine",
            actions.TakeOwnership: "took over the name: its last owner is dead",
            actions.RestoreRecord: "the cluster record was rebuilt from the disks",
        }
        text = getattr(act, "reason", "") or default_texts.get(type(act), "")
        event = Event(self._identity.me, type(act).__name__, text, epoch=getattr(act, "epoch", 0))
        if isinstance(act, actions.RemoveMember):
            event = replace(event, text=f"LOST {act.node}: {act.reason}", code=Code.LOST, values=(act.node,))
        elif isinstance(act, actions.SetMaster) and act.replaces:
            event = replace(event, code=Code.MOVED, values=(act.node, act.replaces))
        elif isinstance(act, actions.ReleaseLease) and act.minority:
            event = replace(event, code=Code.MINORITY)
        if accepted:
            self._count_success(act)
        if accepted and (counter := counted(act)):
            self._memory.count(*counter)
        if isinstance(act, actions.EndOperation | actions.StartOperation | actions.StartOver):
            if accepted:  # the action itself has already written its event to the history
                event = event_for(act, self._identity.me)
                self._journal.say(event.text, kind=event.kind, epoch=event.epoch)
        elif accepted and event.text:
            self._journal.say(event.text, kind=event.kind, epoch=event.epoch)
            self._worker.submit(event)
