"""One method for each action. It does what the action's record says, or raises a named error; it decides nothing."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Protocol, get_args

from rmqcluster.cluster.core import actions as a
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import versions
from rmqcluster.cluster.core.adoption import as_found
from rmqcluster.cluster.core.destructive import is_destructive
from rmqcluster.cluster.core.founding_facts import BrokerContents
from rmqcluster.cluster.core.generations import at_boot
from rmqcluster.cluster.core.model import Decision, Marker, Observation, Purpose, Stage
from rmqcluster.cluster.core.operations import KINDS, step
from rmqcluster.cluster.core.records import Boot, Counted, Event, Identity, counted, event_for
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.upkeep import with_known_damage
from rmqcluster.errors import BrokerUnavailable, CommandFailed, DiskUnavailable, RmqclusterError
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.memory import Memory
from rmqcluster.supervisor.agent.operation_runner import OperationRunner
from rmqcluster.supervisor.agent.ports import BrokerProcess, Clock, Commands, Store, Volume
from rmqcluster.supervisor.agent.prober import Prober
from rmqcluster.supervisor.agent.store_worker import StoreWorker

STORE_ACTIONS = get_args(a.StoreAction)
HESITATION_SECONDS = 1.0  # how old an observation may be when something is destroyed because of it


class LongActs(Protocol):
    """Runs one long action at a time, off the loop."""

    @property
    def busy(self) -> str | None: ...

    def run(self, name: str, act: Callable[[], None]) -> None: ...


@dataclass(slots=True)
class Parts:
    """The adapters of one supervisor."""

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
    """Carries out actions; holds everything that they may touch."""

    def __init__(self, identity: Identity, memory: Memory, parts: Parts) -> None:
        self._identity, self._memory, self._clock, self._store = identity, memory, parts.clock, parts.store
        self._worker, self._volume, self._broker = parts.worker, parts.volume, parts.broker
        self._commands, self._long_acts, self._journal = parts.commands, parts.long_acts, parts.journal
        self._executors: dict[type, Callable[[Any, Observation, Decision], None]] = {
            a.WriteMarker: self._write_marker,
            a.RaiseEpoch: lambda act, _o, _d: self._volume.raise_epoch(act.epoch),
            a.RaiseGeneration: lambda act, _o, _d: self._volume.raise_generation(act.generation),
            a.GiveUpDisks: self._give_up_disks,
            a.StartBroker: self._start,
            a.StopBroker: self._stop,
            a.KillBroker: self._kill,
            a.AbortBroker: self._abort,
            a.AcceptFiles: self._accept_files,
            a.JoinByCommand: self._join_by_command,
            a.Provision: self._provision,
            a.Inspect: self._inspect,
            a.InspectFounding: self._inspect_founding,
            a.LoadTables: self._load_tables,
            a.Perform: self._perform,
            a.SetAside: self._set_aside,
            a.Report: self._report,
            a.ExitProcess: lambda _act, _o, _d: None,
            **dict.fromkeys(STORE_ACTIONS, lambda act, _o, _d: self._worker.submit(act)),
            a.EndOperation: lambda act, _o, d: self._worker.submit(replace(act, rule=d.rule)),
        }
        self._worker.on_act = self._store_act_done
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

    def carry_out(self, o: Observation, decision: Decision) -> a.ExitProcess | None:
        """Do the actions in order. Returns the request to exit, if there is one.

        Nothing is destroyed because of an observation from before a pause: the next tick observes again.
        """
        leaving = None
        for act in decision.actions:
            if is_destructive(act, o) and self._clock.monotonic() - o.now > HESITATION_SECONDS:
                return None
            self._executors[type(act)](act, o, decision)
            leaving = act if isinstance(act, a.ExitProcess) else leaving
        return leaving

    def _record(self, kind: str, text: str, rule: int = 0, epoch: int = 0, code: Code | None = None) -> None:
        """Write to the history only: the decision that led here is already in the log."""
        self._worker.submit(Event(self._identity.me, kind, text, rule, epoch, code=code or ""))

    def event(self, kind: str, text: str, rule: int = 0, epoch: int = 0, operation: str = "") -> None:
        """Write to the log and the history."""
        self._journal.say(text, kind=kind, rule=rule, epoch=epoch)
        self._worker.submit(Event(self._identity.me, kind, text, rule, epoch, operation))

    def _tell_operation(self, kind: str, text: str, operation: str) -> None:
        self.event(kind, text, operation=operation)

    def _write_marker(self, act: a.WriteMarker, o: Observation, d: Decision) -> None:
        old = o.disk.marker
        marker = Marker(act.cluster_id, act.stage, act.epoch, self._identity.host)
        if old is not None and old.cluster_id == act.cluster_id:
            marker = replace(old, stage=act.stage, epoch=max(act.epoch, old.epoch), host=self._identity.host)
        self._volume.write_marker(replace(marker, adopting=act.adopting))
        self._volume.raise_epoch(act.epoch)
        self._record("member" if act.stage is Stage.MEMBER else str(act.stage), d.reason, d.rule, act.epoch)

    def _give_up_disks(self, act: a.GiveUpDisks, o: Observation, d: Decision) -> None:
        if (marker := o.disk.marker) is not None:
            known = dict(marker.generations) | dict(act.generations)
            self._volume.write_marker(replace(marker, generations=tuple(sorted(known.items()))))
        self._memory.begun(act.operation.id)
        self._record("report", d.reason, d.rule)

    def _start(self, act: a.StartBroker, o: Observation, d: Decision) -> None:
        if act.fresh and o.disk.is_given_up:
            data = "the old copy of its data" if o.disk.went_back else "its damaged data"
            self._record("aside", f"{data} is kept in {self._move_data_aside(o)}", d.rule)
        elif act.fresh:
            self._volume.empty()
        if act.fresh:
            self._memory.strayed = False
        self._count_boot(o, act.fresh)
        if act.purpose is not Purpose.DATA:
            assert act.cluster_id is not None, "a founding or a join always has an id"
            stage = Stage.FOUNDING if act.purpose is Purpose.FOUND else Stage.JOINING
            self._volume.write_marker(Marker(act.cluster_id, stage, act.epoch, self._identity.host))
        if untested := versions.warning(o.broker.version):
            self.event("warning", untested, d.rule)
        self._memory.count(Counted.STARTS)
        adopting = act.purpose is Purpose.DATA and o.disk.adopting
        has_khepri = versions.has_khepri(o.disk.flags) if act.purpose is Purpose.DATA else None
        is_committed = e.committed_id(o) is not None
        self._broker.start(Boot(act.purpose, act.cluster_id, act.target, is_committed, adopting, has_khepri))
        self._record("boot", d.reason, d.rule, act.epoch, d.code)

    def _count_boot(self, o: Observation, new_disk: bool) -> None:
        """A counter that cannot be written does not keep a broker from booting."""
        generation = at_boot(o, new_disk)
        if generation is None:
            return
        self._memory.counted_at = o.now
        try:
            self._volume.raise_generation(generation)
        except DiskUnavailable:
            raise  # the loop would hang in writing the broker's configuration
        except RmqclusterError as error:
            self.event("trouble", f"this boot was not counted on the disk, so an old copy would look the same: {error}")

    def _stop(self, act: a.StopBroker, o: Observation, d: Decision) -> None:
        self._memory.stop_signalled = o.stop_asked_at is not None
        self._memory.broker_stops += 1
        self._broker.terminate()
        self._record("stop", act.reason, d.rule, code=d.code)

    def _kill(self, act: a.KillBroker, o: Observation, d: Decision) -> None:
        self._memory.stop_killed = o.stop_asked_at is not None
        self._memory.broker_stops += 1
        self._broker.kill()
        self.event("kill", act.reason, d.rule)

    def _abort(self, act: a.AbortBroker, o: Observation, d: Decision) -> None:
        self._memory.broker_stops += 1
        self._broker.abort()
        self._journal.say(act.reason, kind="kill", rule=d.rule)
        repair_id = f"{o.instance}-{self._memory.broker_stops}"
        self._worker.submit(Event(o.me, "kill", act.reason, d.rule, operation=repair_id, code=Code.REPAIR))

    def _accept_files(self, act: a.AcceptFiles, o: Observation, d: Decision) -> None:
        self._volume.forget_progress()
        self._memory.damage_accepted_at = o.now

    def _report(self, act: a.Report, o: Observation, d: Decision) -> None:
        self._memory.suspects |= {act.node}
        self._record("report", act.text, d.rule)

    def _join_by_command(self, act: a.JoinByCommand, o: Observation, d: Decision) -> None:
        self._long("join", lambda: self._commands.join(act.target), d)

    def _provision(self, act: a.Provision, o: Observation, d: Decision) -> None:
        seen = o.store.lease if o.store is not None else None

        def provision() -> None:
            lease = self._store.read_lease()
            if lease is None or lease != seen:
                raise CommandFailed("provisioning did not start: the lease has moved")
            self._commands.provision(act.cluster_id)
            self._memory.provisioned_at = self._clock.monotonic()
            self._memory.queues = None

        self._long("provision", provision, d, act.epoch)

    def _inspect(self, act: a.Inspect, o: Observation, d: Decision) -> None:
        def inspect() -> None:
            asked_at = self._clock.monotonic()
            report = with_known_damage(o, self._commands.queues())
            self._memory.queues, self._memory.queues_at = as_found(report) if o.disk.adopting else report, asked_at

        self._long("look", inspect, d, quiet=True)

    def _inspect_founding(self, act: a.InspectFounding, o: Observation, d: Decision) -> None:
        def inspect() -> None:
            asked_at = self._clock.monotonic()
            self._memory.contents = BrokerContents(self._commands.strange_contents(), asked_at)

        self._long("inspect the founding", inspect, d, quiet=True)

    def _load_tables(self, act: a.LoadTables, o: Observation, d: Decision) -> None:
        stops = self._memory.broker_stops

        def load() -> None:
            self._memory.tables_asked_at = now = self._clock.monotonic()
            try:
                why_not = self._commands.load_tables(act.missed)
            except CommandFailed as error:
                self._tell_failure("load tables", error, stops, d)
            else:
                if not why_not:
                    self.event("load tables", f"done: {d.reason}", d.rule)
                self._memory.tables_seen(now, o.broker.since, why_not)

        self._long("load tables", load, d, quiet=True)

    def _perform(self, act: a.Perform, o: Observation, d: Decision) -> None:
        if self._long_acts.busy is not None:
            return
        left = o.store.operation_left_seconds if o.store is not None else 0.0
        self._memory.begun(step(act.operation, act.part))
        claimed = act.part == 1 and not KINDS[act.operation.kind].by_subject
        mine = replace(act.operation, executor=self._identity.me) if claimed else act.operation
        self._memory.held = (mine, o.now + left)
        self.event("begin", d.reason, d.rule, act.epoch, act.operation.id)
        self._long_acts.run(str(act.operation.kind), lambda: self._runner.run(act, o, d.rule))

    def _set_aside(self, act: a.SetAside, o: Observation, d: Decision) -> None:
        """Read the record again off the loop; the loop itself moves the data, or it would see half of it."""
        confirmed, at = self._memory.confirmed
        if confirmed != act.operation.id or self._clock.monotonic() - at > HESITATION_SECONDS:
            self._long("confirm", self._confirm, d, quiet=True)
            return
        kept = self._move_data_aside(o)
        self._memory.begun(act.operation.id)
        self.event("rejoin", f"{d.reason}: {kept}", d.rule, operation=act.operation.id)

    def _move_data_aside(self, o: Observation) -> Path:
        return self._volume.set_aside(o.disk.damage.evidence if o.disk.damage is not None else "")

    def _confirm(self) -> None:
        found = self._store.read_operation()
        self._memory.confirmed = (found.id if found is not None else "", self._clock.monotonic())

    def _long(self, name: str, act: Callable[[], None], d: Decision, epoch: int = 0, quiet: bool = False) -> None:
        """Run `act` on the worker; report its failure, and its success unless it is `quiet`."""
        if self._long_acts.busy is not None:
            return
        stops = self._memory.broker_stops

        def guarded() -> None:
            try:
                act()
            except RmqclusterError as error:
                self._failed(name)
                if not self._is_interruption(error, stops):
                    self._memory.failed_because(name, self._clock.monotonic(), str(error))
                self._tell_failure(name, error, stops, d, epoch)
            except Exception:
                self._failed(name)  # a bug is not retried at once, either
                raise
            else:
                self._memory.succeeded(name, read_only=quiet)
                if not quiet:
                    self.event(name, f"done: {d.reason}", d.rule, epoch)

        self._long_acts.run(name, guarded)

    def _is_interruption(self, error: RmqclusterError, stops_before: int) -> bool:
        """Did the broker fail an act during which this supervisor stopped or killed it, for whatever reason?"""
        return self._memory.broker_stops != stops_before and isinstance(error, CommandFailed | BrokerUnavailable)

    def _tell_failure(self, name: str, error: RmqclusterError, stops_before: int, d: Decision, epoch: int = 0) -> None:
        """An interruption goes to the log only: the history has the stop."""
        if self._is_interruption(error, stops_before):
            text = f"{name}: its broker was stopped meanwhile: {error}"
            self._journal.say(text, kind="interrupted", rule=d.rule, epoch=epoch)
        else:
            self.event("failed", f"{name}: {error}", d.rule, epoch)

    def _failed(self, name: str) -> None:
        now = self._clock.monotonic()
        if name == "provision":
            self._memory.provision_failed_at = now
        else:
            self._memory.failed(name, now)

    def _store_act_done(self, act: a.StoreAction, done: bool) -> None:
        said = {
            a.ClaimFounding: "the founding claim is mine",
            a.CommitFounding: "the cluster is committed",
            a.TakeLease: "the monitor lease is mine",
            a.TakeOwnership: "took over the name: its last owner is dead",
            a.RestoreRecord: "the cluster record was rebuilt from the disks",
        }
        text = getattr(act, "reason", "") or said.get(type(act), "")
        event = Event(self._identity.me, type(act).__name__, text, epoch=getattr(act, "epoch", 0))
        if isinstance(act, a.RemoveMember):
            event = replace(event, text=f"LOST {act.node}: {act.reason}", code=Code.LOST, values=(act.node,))
        elif isinstance(act, a.SetMaster) and act.replaces:
            event = replace(event, code=Code.MOVED, values=(act.node, act.replaces))
        elif isinstance(act, a.ReleaseLease) and act.minority:
            event = replace(event, code=Code.MINORITY)
        if done and (what := counted(act)):
            self._memory.count(*what)
        if isinstance(act, a.EndOperation | a.StartOperation | a.StartOver):
            if done:  # the same step has written it to the history
                event = event_for(act, self._identity.me)
                self._journal.say(event.text, kind=event.kind, epoch=event.epoch)
        elif done and event.text:
            self._journal.say(event.text, kind=event.kind, epoch=event.epoch)
            self._worker.submit(event)
