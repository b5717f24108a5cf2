"""Observe, decide, act: one tick of a supervisor. No thread, no select and no clock of its own.

The same code runs in production, driven by `supervisor`, and in the simulation, driven by its scheduler.
"""

from collections.abc import Callable
from dataclasses import replace

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import repairs
from rmqcluster.cluster.core.actions import ExitProcess
from rmqcluster.cluster.core.certificates import TlsState
from rmqcluster.cluster.core.disk import DiskHealth
from rmqcluster.cluster.core.generations import while_running
from rmqcluster.cluster.core.logins import LoginCheck
from rmqcluster.cluster.core.model import (
    Announcement,
    BrokerPhase,
    BrokerState,
    Decision,
    Disk,
    Exit,
    Marker,
    Observation,
    Policy,
    Stage,
)
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues import notes as queue_notes
from rmqcluster.cluster.core.queues import plugin_data, single_copies
from rmqcluster.cluster.core.records import Identity, Snapshot
from rmqcluster.cluster.core.remarks import QueueNote
from rmqcluster.cluster.core.risks import LastBackup
from rmqcluster.cluster.rules import announcement as say
from rmqcluster.cluster.rules.engine import Rule, decide
from rmqcluster.cluster.rules.failing_disk import disk_unusable
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES
from rmqcluster.errors import RmqclusterError
from rmqcluster.supervisor.agent.act import Executor, Parts
from rmqcluster.supervisor.agent.conversion_watch import ConversionWatch
from rmqcluster.supervisor.agent.disk_news import DiskNews
from rmqcluster.supervisor.agent.file_watch import FileWatch
from rmqcluster.supervisor.agent.memory import Memory, observe


class Agent:
    """The decision loop of one member. `tick` may be called at any rate; only changes are logged and written."""

    def __init__(self, identity: Identity, policy: Policy, parts: Parts) -> None:
        self._identity, self._policy, self._parts = identity, policy, parts
        self.memory = Memory(started_at=parts.clock.monotonic())
        self._hands = Executor(identity, self.memory, parts)
        self._said: dict[str, tuple[int, str, str]] = {}
        self._warned: tuple[str, ...] = ()
        self._disk: Disk | None = None
        self._trouble: tuple[str, ...] = ()  # from the last completed tick and since
        self._new_trouble: tuple[str, ...] = ()
        self._found: tuple[QueueNote, ...] = ()  # by the last queue inspection
        self._diagnoses: tuple[repairs.Diagnosis, ...] = ()
        self._single_copies: single_copies.SingleCopies | None = None
        self._stuck_queues: tuple[str, ...] = ()
        self._last_backup: LastBackup | None = None
        self._disk_news = DiskNews()
        self._conversions = ConversionWatch()
        self._plugin_data: plugin_data.PluginData | None = None
        self._found_in: tuple[float, tuple[str, ...]] = (0.0, ())  # time of that inspection, and the alarms since
        self._full: frozenset[str] = frozenset()
        self.snapshot: Snapshot | None = None
        self.on_snapshot: Callable[[Snapshot], None] = lambda _snapshot: None
        self.sign_of_life: Callable[[str], None] = lambda _words: None  # until the first snapshot exists
        self.name_trouble: Callable[[], str] = lambda: ""
        self.tls_state: Callable[[], TlsState | None] = lambda: None
        self.login_checks: Callable[[], tuple[LoginCheck, ...] | None] = lambda: None
        self.disk_health: Callable[[bool], DiskHealth | None] = lambda _is_broker_down: None
        self.file_watch: FileWatch | None = None
        self.member_rules: tuple[Rule, ...] = MEMBER_RULES
        self.monitor_rules: tuple[Rule, ...] = MONITOR_RULES

    def request_stop(self) -> None:
        """Note that a stop was requested; a second request changes nothing."""
        if self.memory.stop_asked_at is None:
            self.memory.stop_asked_at = self._parts.clock.monotonic()

    @property
    def marker(self) -> Marker | None:
        """The marker as it was last read."""
        return self._disk.marker if self._disk is not None else None

    @property
    def trouble(self) -> str:
        """What keeps this supervisor from working, "" when nothing does."""
        return "; ".join(self._trouble)

    def continue_without_decision(self, trouble: str, broker_runs: bool) -> None:
        """Publish the trouble beside what Redis holds: a tick failed, but the loop goes on."""
        self.report_trouble(trouble)
        self._parts.worker.announce_trouble(self.trouble, broker_runs)
        if self.snapshot is None:
            self.sign_of_life(trouble)
        else:
            now, reading = self._parts.clock.monotonic(), self._parts.worker.reading()
            bugs = self._parts.journal.bugs.total()
            o = replace(self.snapshot.observation, now=now, store=reading.view)
            o = replace(o, store_trouble=reading.trouble, store_fix=reading.fix)
            said = replace(self.snapshot.said, trouble=self.trouble, crash_loop=False)
            self.snapshot = replace(self.snapshot, tick_at=now, observation=o, said=said, bugs=bugs)
            self.on_snapshot(self.snapshot)

    def report_trouble(self, text: str) -> None:
        """Log it once, and show it until a tick completes without it."""
        self._new_trouble = tuple(dict.fromkeys((*self._new_trouble, text)))
        if text not in self._trouble:
            self._trouble = (*self._trouble, text)
            self.event("trouble", f"{text}; running processes continue")

    def broker_exits(self) -> tuple[Exit, ...]:
        """The unexpected exits of my broker that still count."""
        return self._parts.broker.state().exits

    def event(self, kind: str, text: str) -> None:
        """Write something that happened outside a decision to log and history."""
        self._hands.event(kind, text)

    def tick(self) -> ExitProcess | None:
        """Observe once, decide by both tables, act. Returns the request to exit, if any."""
        o = self._remember_peers(self._observe())
        self._say_warnings(o)
        decision = decide(self.member_rules, o)
        monitors = o.store is not None and e.stage(o) is Stage.MEMBER
        monitor = decide(self.monitor_rules, o) if monitors else None
        self._say_change("member", decision)
        for event in self._disk_news.events(o, decision):
            self._parts.worker.submit(event)
        if ending := self.memory.end_again(o.store):
            self._parts.worker.submit(ending)
        said = self._announce(o, decision)
        self.memory.time_recovery(o)
        self._publish(o, decision, monitor, said)  # first: an action that fails must not make the loop look dead
        leaving = self._hands.carry_out(o, decision)
        if monitor is not None and leaving is None:
            self._say_change("monitor", monitor)
            self._hands.carry_out(o, monitor)
        self._count(o)
        self._trouble, self._new_trouble = self._new_trouble, ()
        return leaving

    def _observe(self) -> Observation:
        parts = self._parts
        broker = parts.broker.state()
        if parts.prober.active != (broker.phase is BrokerPhase.READY):
            parts.prober.active = broker.phase is BrokerPhase.READY
            parts.prober.wake()
        return observe(
            self._identity,
            self._policy,
            self.memory,
            parts.clock.monotonic(),
            self._examine_disk(broker),
            broker,
            parts.worker.reading(),
            parts.prober.answers(broker.since),
            parts.long_acts.busy,
        )

    def _examine_disk(self, broker: BrokerState) -> Disk:
        """An unusable volume is not read: once it is unmounted, it would look blank."""
        memory = self.memory
        memory.disk_health = self.disk_health(broker.phase is BrokerPhase.DOWN)
        is_unusable = memory.disk_health is not None and memory.disk_health.is_unusable
        disk = self._disk if is_unusable and self._disk is not None else self._read_disk()
        if self.file_watch is not None:
            memory.files = self.file_watch.follow(None if is_unusable else disk, broker, memory.damage_accepted_at)
        return disk

    def _read_disk(self) -> Disk:
        """The volume as it is, or as it was while it cannot be read under a running broker."""
        try:
            self._disk = self._parts.volume.read()
        except RmqclusterError as error:
            if self._disk is None or self._parts.broker.state().phase is BrokerPhase.DOWN:
                raise
            self.report_trouble(str(error))
        return self._disk

    def _count(self, o: Observation) -> None:
        """Raise the generation while the broker serves; it is written before it is announced."""
        due = while_running(o, self.memory.counted_at) if e.membership_confirmed(o) else None
        if due is not None and not disk_unusable(o):
            try:
                self._parts.volume.raise_generation(due)
                self.memory.counted_at = o.now
            except RmqclusterError as error:
                self.report_trouble(f"its generation cannot be written to the disk: {error}")

    def _announce(self, o: Observation, decision: Decision) -> Announcement:
        memory, parts = self.memory, self._parts
        memory.was_registered = registered = e.registers(o)
        troubles = say.troubles(o, decision, [self.trouble, self.name_trouble(), *memory.failing_acts(o.now)])
        said = replace(say.announcement(o, decision, self._identity, self._notes(o), troubles), tls=self.tls_state())
        said = replace(said, logins=self.login_checks())
        if said.inspected_seconds is not None:
            said = replace(
                said,
                single_copies=self._single_copies,
                plugin_data=self._plugin_data,
                stuck_queues=self._stuck_queues,
                last_backup=self._last_backup,
            )
        if self.snapshot is not None:
            said = say.with_standing_blockers(o, said, self.snapshot.said)
        held = say.held_operation(o, memory.held, memory.left_open)
        if held != memory.held:
            memory.held = held
        parts.worker.announce(say.heartbeat(o, said, held))
        quiet = registered and o.store is not None and o.busy is None and not e.membership_is_changing(o)
        parts.worker.settled = quiet or decision.held is not None
        parts.prober.settled = quiet
        return said

    def _notes(self, o: Observation) -> tuple[QueueNote, ...]:
        """The result of the last queue inspection, also while the next one is due."""
        alarms = o.view.alarms if o.view is not None else ()
        if o.queues is not None and self._found_in != (o.queues_at, alarms):
            self._found_in = (o.queues_at, alarms)
            self._full = queue_notes.full(o.queues, self._full)
            self._found = queue_notes.in_words(o.queues, o.policy.replicas, self._full, alarms)
            self._diagnoses = repairs.diagnose(o.queues)
            self._stuck_queues = queue_notes.stuck_labels(o.queues)
            backup_at = o.queues.backup_at
            self._last_backup = None if backup_at is None else LastBackup(backup_at, o.policy.backup_overdue_hours)
            self._single_copies = single_copies.count(o.queues)
            self._plugin_data = plugin_data.announced(o.queues.plugin_data)
        return self._conversions.notes(o, (*repairs.notes(o, self._diagnoses), *self._found))

    def _remember_peers(self, o: Observation) -> Observation:
        """Keep on disk what is known of the others, and ask them directly for what Redis does not hold.

        Written before it is announced: others only rely on what the disk already has.
        """
        prober, due = self._parts.prober, say.marker_due(o)
        prober.want_peers(say.brokers_to_ask(o))
        prober.want_disks(say.disks_to_ask(o))
        if due is not None and due != o.disk.marker and o.busy != OperationKind.RETIRE:  # that writes its own
            o = self._keep_marker(o, due)
        since = max(o.broker.since, self.memory.provisioned_at)
        prober.want_provisioned(since if say.needs_provisioning_state(o) else None)
        if prober.unread:
            self.report_trouble(prober.unread)
        prober.watch_lost(say.lost_to_ask(o, self._identity.http))
        return o

    def _keep_marker(self, o: Observation, fresh: Marker) -> Observation:
        if disk_unusable(o):
            return o
        try:
            self._parts.volume.write_marker(fresh)
        except RmqclusterError as error:
            self.report_trouble(str(error))
            return o
        return replace(o, disk=replace(o.disk, marker=fresh))

    def _say_warnings(self, o: Observation) -> None:
        warnings = o.store.warnings if o.store is not None else self._warned
        for warning in sorted(set(warnings) - set(self._warned)):
            self._parts.journal.say(warning, kind="warning")
        self._warned = warnings

    def _say_change(self, who: str, decision: Decision) -> None:
        """Log a decision only when its text changes, not when another rule gives the same one."""
        before, said = self._said.get(who), (decision.rule, str(decision.held or decision.state), decision.reason)
        self._said[who] = said
        is_news = before is None or (before[:2] != said[:2] and before[1:] != said[1:])
        if is_news and (who == "member" or decision.actions or decision.state):
            text = str(decision.held or decision.reason)
            self._parts.journal.say(text, kind=decision.state or who, rule=decision.rule)

    def _publish(self, o: Observation, decision: Decision, monitor: Decision | None, said: Announcement) -> None:
        registered = o.store is not None and o.me in o.store.members and o.me in o.store.heartbeats
        self.snapshot = Snapshot(
            o.now,
            o,
            decision,
            monitor,
            said,
            registered,
            bugs=self._parts.journal.bugs.total(),
            counts=self.memory.counts,
            redis_seconds=self._parts.worker.latency,
            recovery_seconds=self.memory.recovery_seconds,
        )
        self.on_snapshot(self.snapshot)
