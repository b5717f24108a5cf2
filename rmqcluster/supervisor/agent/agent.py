"""One tick of a supervisor: observe the cluster, decide by the rules, announce this member's state, and act.

An `Agent` has no thread or clock of its own, and waits for no input. So the same code runs in production, where
`supervisor.py` calls it, and in the simulation.
"""

from collections.abc import Callable
from dataclasses import replace

from rmqcluster.cluster.core import evidence, repairs, upkeep
from rmqcluster.cluster.core.actions import ExitProcess
from rmqcluster.cluster.core.disk import DiskHealth
from rmqcluster.cluster.core.generations import while_running
from rmqcluster.cluster.core.logins import LoginCheck, admits_all_clients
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
from rmqcluster.cluster.core.progress import CopyTracker, WorkProgress
from rmqcluster.cluster.core.queues import notes as queue_notes
from rmqcluster.cluster.core.queues import plugin_data, single_copies
from rmqcluster.cluster.core.records import Identity, Snapshot
from rmqcluster.cluster.core.remarks import QueueNote
from rmqcluster.cluster.core.replay_log import ReplayLogState
from rmqcluster.cluster.core.risks import BackupFacts, TlsState
from rmqcluster.cluster.rules import announcement as announcing
from rmqcluster.cluster.rules.engine import Rule, decide
from rmqcluster.cluster.rules.failing_disk import disk_unusable
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES
from rmqcluster.cluster.status import ineffective
from rmqcluster.errors import RmqclusterError
from rmqcluster.supervisor.agent.act import HESITATION_SECONDS, Executor, Parts
from rmqcluster.supervisor.agent.conversion_watch import ConversionWatch
from rmqcluster.supervisor.agent.file_watch import FileWatch
from rmqcluster.supervisor.agent.link_watch import LinkWatch
from rmqcluster.supervisor.agent.memory import Memory, observe
from rmqcluster.supervisor.agent.news import DiskNews, LinkNews
from rmqcluster.supervisor.agent.prober import GAP_SECONDS

SLOW_DISK_SECONDS = HESITATION_SECONDS / 4  # the rest of that time is kept for deciding and announcing


class Agent:
    """The decisions of one member. `tick` may be called at any rate, because only changes are logged and written.

    Each tick publishes a `snapshot` of what it observed and decided, which other threads may read.
    """

    def __init__(self, identity: Identity, policy: Policy, parts: Parts) -> None:
        self._identity = identity
        self._policy = policy
        self._parts = parts
        self.memory = Memory(started_at=parts.clock.monotonic())
        self._executor = Executor(identity, self.memory, parts)
        self._last_decisions: dict[str, tuple[int, str, str]] = {}  # by table of rules: rule, state and reason
        self._logged_warnings: tuple[str, ...] = ()
        self._disk: Disk | None = None  # the last successful reading of the volume
        self._trouble: tuple[str, ...] = ()  # what was reported during the last completed tick, or since
        self._new_trouble: tuple[str, ...] = ()  # what was reported since the last completed tick
        self._queue_notes: tuple[QueueNote, ...] = ()  # from the last queue inspection
        self._diagnoses: tuple[repairs.Diagnosis, ...] = ()
        self._single_copies: single_copies.SingleCopies | None = None
        self._stuck_queues: tuple[str, ...] = ()
        self._backups: BackupFacts | None = None
        self._copies = CopyTracker()
        self._disk_news = DiskNews()
        self._link_news = LinkNews()
        self._conversions = ConversionWatch()
        self._plugin_data: plugin_data.PluginData | None = None
        # The time of the inspection, and the broker's alarms, from which the notes were derived.
        self._notes_basis: tuple[float, tuple[str, ...]] = (0.0, ())
        self._full_queues: frozenset[str] = frozenset()  # those at their length limit
        self._pending_version: str | None = None
        self.snapshot: Snapshot | None = None
        # `run/member.py` connects these hooks to the HTTP server and to the threads that make the checks.
        self.on_snapshot: Callable[[Snapshot], None] = lambda _snapshot: None
        self.sign_of_life: Callable[[str], None] = lambda _text: None  # for failed ticks before the first snapshot
        self.name_trouble: Callable[[], str] = lambda: ""
        self.tls_state: Callable[[], TlsState | None] = lambda: None
        self.parse_backups: Callable[[str, str], BackupFacts | None] = lambda _backup, _points: None
        self.login_checks: Callable[[], tuple[LoginCheck, ...] | None] = lambda: None
        self.site_phase: Callable[[], str] = lambda: ""
        self.replay_log: Callable[[], ReplayLogState | None] = lambda: None
        self.disk_health: Callable[[bool], DiskHealth | None] = lambda _is_broker_down: None
        self.follow_installation: Callable[[], str | None] = lambda: None
        self.unfinished_rollout: Callable[[], str | None] = lambda: None
        self.file_watch: FileWatch | None = None
        self.link_watch: LinkWatch | None = None
        self.member_rules: tuple[Rule, ...] = MEMBER_RULES
        self.monitor_rules: tuple[Rule, ...] = MONITOR_RULES

    def request_stop(self) -> None:
        """Remember that this supervisor was asked to stop. A second request changes nothing."""
        if self.memory.stop_asked_at is None:
            self.memory.stop_asked_at = self._parts.clock.monotonic()

    @property
    def marker(self) -> Marker | None:
        """The marker as it was last read."""
        return self._disk.marker if self._disk is not None else None

    @property
    def trouble(self) -> str:
        """A description of what keeps this supervisor from working, or "" if nothing does."""
        return "; ".join(self._trouble)

    def continue_without_decision(self, trouble: str, broker_runs: bool) -> None:
        """Announce and publish the trouble that made a tick fail, so that the supervisor does not look dead.

        The last snapshot is published again, with the current time and the newest reading of Redis.
        """
        self.report_trouble(trouble)
        self._parts.worker.announce_trouble(self.trouble, broker_runs)
        if self.snapshot is None:
            self.sign_of_life(trouble)
        else:
            now = self._parts.clock.monotonic()
            reading = self._parts.worker.reading()
            bugs = self._parts.journal.bugs.total()
            observation = replace(self.snapshot.observation, now=now, store=reading.view)
            observation = replace(observation, store_trouble=reading.trouble, store_fix=reading.fix)
            announcement = replace(self.snapshot.said, trouble=self.trouble, crash_loop=False)
            self.snapshot = replace(self.snapshot, tick_at=now, observation=observation, said=announcement, bugs=bugs)
            self.on_snapshot(self.snapshot)

    def report_trouble(self, text: str) -> None:
        """Add a problem to `trouble`, and write it to the log and the history if it is new.

        It stays there until a tick completes during which it was not reported again.
        """
        self._new_trouble = tuple(dict.fromkeys((*self._new_trouble, text)))
        if text not in self._trouble:
            self._trouble = (*self._trouble, text)
            self.event("trouble", f"{text}; running processes continue")

    def broker_exits(self) -> tuple[Exit, ...]:
        """Return the broker's unexpected exits since it last ran stably."""
        return self._parts.broker.state().exits

    def event(self, kind: str, text: str) -> None:
        """Write something that happened outside any decision to the log and the history."""
        self._executor.event(kind, text)

    def tick(self) -> ExitProcess | None:
        """Observe once, decide and act. Return the request to exit, if there is one.

        There are two tables of rules. The member's rules look after this node. The monitor's rules look after the
        cluster. Every member that can read Redis evaluates the monitor's rules, but only the lease holder acts for the
        cluster. The others can only take a free lease, or do small chores such as ending an abandoned operation.
        """
        self._pending_version = self.follow_installation()
        observation = self._refreshed(self._remember_peers(self._observe()))
        if self.link_watch is not None:
            self.link_watch.follow(observation, accepts_logins=admits_all_clients(self.login_checks()))
        self._log_new_warnings(observation)
        decision = decide(self.member_rules, observation)
        may_monitor = observation.store is not None and evidence.stage(observation) is Stage.MEMBER
        monitor_decision = decide(self.monitor_rules, observation) if may_monitor else None
        self._follow_streaks(observation, decision, monitor_decision)
        self._say_change("member", decision)
        for event in (*self._disk_news.events(observation, decision), *self._link_news.events(observation)):
            self._parts.worker.submit(event)
        # If this member has ended an operation whose record Redis still has, send the action that ends it again.
        if undelivered_end := self.memory.end_again(observation.store):
            self._parts.worker.submit(undelivered_end)
        announcement = self._announce(observation, decision)
        self.memory.time_recovery(observation)
        # Publish before acting, so that an action that raises does not make the loop look dead.
        self._publish(observation, decision, monitor_decision, announcement)
        exit_request = self._executor.carry_out(observation, decision)
        if monitor_decision is not None and exit_request is None:
            self._say_change("monitor", monitor_decision)
            self._executor.carry_out(observation, monitor_decision)
        self._raise_generation(observation)
        self._trouble = self._new_trouble
        self._new_trouble = ()
        return exit_request

    def _follow_streaks(self, observation: Observation, member: Decision, monitor: Decision | None) -> None:
        """Note the attempts of both tables, and report each action that newly turns out to have no effect."""
        reported_rules = {action.rule for action in self.memory.ineffective_actions()}
        self.memory.follow_streaks(self.member_rules, observation, member)
        self.memory.follow_streaks(self.monitor_rules, observation, monitor)
        for action in self.memory.ineffective_actions():
            if action.rule not in reported_rules:
                text = f"{action}; it is repeated with growing pauses. DO: {ineffective.advice(observation.me)}"
                self._executor.event("trouble", text, action.rule)

    def _observe(self) -> Observation:
        """Collect the newest state of the broker, the disk, Redis and the peers into one observation."""
        parts = self._parts
        broker = parts.broker.state()
        if parts.prober.active != (broker.phase is BrokerPhase.READY):
            parts.prober.active = broker.phase is BrokerPhase.READY
            parts.prober.wake()
        now = parts.clock.monotonic()
        disk = self._examine_disk(broker)
        return self._with_readings(now, disk, broker, parts.long_acts.busy)

    def _refreshed(self, observation: Observation) -> Observation:
        """Observe Redis and the brokers again if the calls to the disk have taken long, and this broker is ready.

        On a starved host or a slow disk, every observation would otherwise be too old for a destructive action.
        Without a ready broker the old time stands, because such an action may then rest on what the disk holds.
        It also stands after a gap in which the whole process may have been paused, and the disk's health has aged.
        """
        now = self._parts.clock.monotonic()
        if not SLOW_DISK_SECONDS <= now - observation.now <= GAP_SECONDS:
            return observation
        broker = self._parts.broker.state()
        if broker.phase is not BrokerPhase.READY:
            return observation
        disk_as_read = replace(observation.disk, went_back=False, damage=None)
        # A long action that has ended meanwhile may have changed the disk, so it counts as running for this tick.
        return self._with_readings(now, disk_as_read, broker, observation.busy)

    def _with_readings(self, now: float, disk: Disk, broker: BrokerState, busy: str | None) -> Observation:
        """Return an observation with the newest results of the worker threads. This never waits for them."""
        parts = self._parts
        if self.link_watch is not None:
            self.memory.links = self.link_watch.view()
        return observe(
            self._identity,
            self._policy,
            self.memory,
            now,
            disk,
            broker,
            parts.worker.reading(),
            parts.prober.answers(max(broker.since, self.memory.joined_at)),
            busy,
        )

    def _examine_disk(self, broker: BrokerState) -> Disk:
        """Return the state of the disk, and note its health and the result of the check of its files.

        An unusable volume is not read again, because it would look blank once the operator has unmounted it.
        """
        memory = self.memory
        memory.disk_health = self.disk_health(broker.phase is BrokerPhase.DOWN)
        is_unusable = memory.disk_health is not None and memory.disk_health.is_unusable
        disk = self._disk if is_unusable and self._disk is not None else self._read_disk()
        if self.file_watch is not None:
            memory.files = self.file_watch.follow(None if is_unusable else disk, broker, memory.damage_accepted_at)
        return disk

    def _read_disk(self) -> Disk:
        """Read the volume. If that fails while the broker runs, report the trouble and return the last reading."""
        try:
            self._disk = self._parts.volume.read()
        except RmqclusterError as error:
            if self._disk is None or self._parts.broker.state().phase is BrokerPhase.DOWN:
                raise
            self.report_trouble(str(error))
        return self._disk

    def _raise_generation(self, observation: Observation) -> None:
        """Raise the disk's generation if that is due. It reaches the disk before the next tick announces it."""
        if not evidence.membership_confirmed(observation):
            return
        generation = while_running(observation, self.memory.counted_at)
        if generation is not None and not disk_unusable(observation):
            try:
                self._parts.volume.raise_generation(generation)
                self.memory.counted_at = observation.now
            except RmqclusterError as error:
                self.report_trouble(f"its generation cannot be written to the disk: {error}")

    def _announce(self, observation: Observation, decision: Decision) -> Announcement:
        """Build this member's announcement, hand it to the store worker as the next heartbeat, and return it.

        This also tells the store worker and the prober whether things are calm enough for them to poll less often.
        """
        memory = self.memory
        parts = self._parts
        self._follow_single_copies(observation)
        memory.was_registered = registered = evidence.registers(observation)
        troubles = announcing.troubles(
            observation, decision, [self.trouble, self.name_trouble(), *memory.failing_acts(observation.now)]
        )
        announcement = replace(
            announcing.announcement(observation, decision, self._identity, self._notes(observation), troubles),
            tls=self.tls_state(),
            replay_log=self.replay_log(),
            site_phase=self.site_phase(),
            ineffective=memory.ineffective_actions(),
        )
        announcement = replace(announcement, logins=self.login_checks(), pending_version=self._pending_version)
        if copies := self._follow_copies(observation):
            announcement = replace(announcement, progress=(*announcement.progress, *copies))
        if upkeep.holds_lease(observation):
            announcement = replace(announcement, unfinished_rollout=self.unfinished_rollout())
        if announcement.inspected_seconds is not None:  # only a lease holder that has inspected the queues
            announcement = replace(
                announcement,
                single_copies=self._single_copies,
                plugin_data=self._plugin_data,
                stuck_queues=self._stuck_queues,
                backups=self._backups,
            )
        if self.snapshot is not None:
            announcement = announcing.with_standing_blockers(observation, announcement, self.snapshot.said)
        held_operation = announcing.held_operation(observation, memory.held)
        if held_operation != memory.held:
            memory.held = held_operation
        parts.worker.announce(announcing.heartbeat(observation, announcement, held_operation))
        is_calm = (
            registered
            and observation.store is not None
            and observation.busy is None
            and not evidence.membership_is_changing(observation)
        )
        parts.worker.settled = is_calm or decision.held is not None
        parts.prober.settled = is_calm
        return announcement

    def _follow_single_copies(self, observation: Observation) -> None:
        """Remember what another lease holder has counted, since its own queues cannot be counted once it is down."""
        lease = observation.store.lease if observation.store is not None else None
        holder = evidence.others(observation).get(lease.node) if lease is not None else None
        if holder is not None and holder.single_copies is not None:
            self._single_copies = holder.single_copies

    def _follow_copies(self, observation: Observation) -> tuple[WorkProgress, ...]:
        """Return the progress of the copies. The lease holder follows them, and so does a member that retires."""
        if observation.lease_since is None and observation.busy != OperationKind.RETIRE:
            self._copies = CopyTracker(since=observation.now)
            return ()
        if observation.queues is not None:
            self._copies.follow(observation.queues, observation.queues_at)
        return self._copies.progress(observation.now)

    def _notes(self, observation: Observation) -> tuple[QueueNote, ...]:
        """Return the notes about the queues from the last inspection, even if the next one is due.

        After a new inspection, or a change of the alarms, this derives all that is announced about the queues again.
        """
        alarms = observation.view.alarms if observation.view is not None else ()
        if observation.queues is not None and self._notes_basis != (observation.queues_at, alarms):
            seconds = max(0.0, observation.queues_at - self._notes_basis[0])
            self._notes_basis = (observation.queues_at, alarms)
            self._full_queues = queue_notes.full(observation.queues, self._full_queues)
            self._queue_notes = queue_notes.in_words(
                observation.queues, observation.policy.replicas, self._full_queues, alarms
            )
            self._diagnoses = repairs.diagnose(observation.queues)
            self._stuck_queues = queue_notes.stuck_labels(observation.queues)
            backups = self.parse_backups(*observation.queues.backup_records)
            backups = backups and backups.following(self._backups, seconds)
            self._backups = backups and replace(backups, overdue_hours=observation.policy.backup_overdue_hours)
            self._single_copies = single_copies.count(observation.queues, self._single_copies)
            self._plugin_data = plugin_data.announced(observation.queues.plugin_data)
        return self._conversions.notes(observation, (*repairs.notes(observation, self._diagnoses), *self._queue_notes))

    def _remember_peers(self, observation: Observation) -> Observation:
        """Save what is known of the other members in the marker, and tell the prober what to ask them directly.

        Returns the observation with the new marker. The marker is written before its contents are announced, so that
        other members rely only on what is already on the disk.
        """
        prober = self._parts.prober
        new_marker = announcing.marker_due(observation)
        prober.want_peers(announcing.brokers_to_ask(observation))
        prober.want_disks(announcing.disks_to_ask(observation))
        # A member that is retiring writes its own marker, which must not be overwritten.
        if (
            new_marker is not None
            and new_marker != observation.disk.marker
            and observation.busy != OperationKind.RETIRE
        ):
            observation = self._update_marker(observation, new_marker)
        changed_at = max(observation.broker.since, self.memory.provisioned_at)
        prober.want_provisioned(changed_at if announcing.needs_provisioning_state(observation) else None)
        if prober.unread:
            self.report_trouble(prober.unread)
        prober.watch_lost(announcing.lost_to_ask(observation, self._identity.http))
        return observation

    def _update_marker(self, observation: Observation, marker: Marker) -> Observation:
        """Write the marker and return the observation with it, or the unchanged one if the marker cannot be written."""
        if disk_unusable(observation):
            return observation
        try:
            self._parts.volume.write_marker(marker)
        except RmqclusterError as error:
            self.report_trouble(str(error))
            return observation
        return replace(observation, disk=replace(observation.disk, marker=marker))

    def _log_new_warnings(self, observation: Observation) -> None:
        """Log the warnings about Redis that the previous reading did not have."""
        warnings = observation.store.warnings if observation.store is not None else self._logged_warnings
        for warning in sorted(set(warnings) - set(self._logged_warnings)):
            self._parts.journal.say(warning, kind="warning")
        self._logged_warnings = warnings

    def _say_change(self, table: str, decision: Decision) -> None:
        """Log a decision if it differs from the previous one of the same table ("member" or "monitor").

        It differs if its state has changed, or both its rule and its reason. A monitor's decision is logged only if it
        has an action or a state.
        """
        previous = self._last_decisions.get(table)
        current = (decision.rule, str(decision.held or decision.state), decision.reason)
        self._last_decisions[table] = current
        is_news = previous is None or (previous[:2] != current[:2] and previous[1:] != current[1:])
        if is_news and (table == "member" or decision.actions or decision.state):
            text = str(decision.held or decision.reason)
            self._parts.journal.say(text, kind=decision.state or table, rule=decision.rule)

    def _publish(
        self, observation: Observation, decision: Decision, monitor: Decision | None, announcement: Announcement
    ) -> None:
        """Make this tick's observation and decisions available to other threads as `snapshot`."""
        registered = (
            observation.store is not None
            and observation.me in observation.store.members
            and observation.me in observation.store.heartbeats
        )
        self.snapshot = Snapshot(
            observation.now,
            observation,
            decision,
            monitor,
            announcement,
            registered,
            bugs=self._parts.journal.bugs.total(),
            counts=self.memory.counts,
            redis_seconds=self._parts.worker.latency,
            recovery_seconds=self.memory.recovery_seconds,
        )
        self.on_snapshot(self.snapshot)
