"""Does a supervisor's regular work with Redis, so that a slow or dead Redis never blocks the loop.

The loop hands over its announcement, actions and events, and picks up the latest reading. Each call of `step` is one
round: write the heartbeat, carry out the queued actions in order, read the cluster's state, and write a few events. In
production a thread calls it, and in the simulation the scheduler does.

The worker judges only whether Redis can be trusted. It reports since when replies have been timely, and passes on no
reading from a Redis that has gone back to an older copy.
"""

import threading
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from rmqcluster.cluster.core.actions import EndOperation, Leave, StartOver, StoreAction, TakeLease
from rmqcluster.cluster.core.model import BrokerPhase, Policy, StoreView
from rmqcluster.cluster.core.operations import in_words
from rmqcluster.cluster.core.records import Event, Heartbeat, Histogram
from rmqcluster.errors import StoreRefused, StoreUnavailable, StoreUnreachable
from rmqcluster.supervisor.agent.ports import Clock, Store

UNSETTLED_SECONDS = 0.25  # how often Redis is read while something is changing
REFUSED_SECONDS = 5.0  # the pause after Redis has refused us, as it does for a wrong password
EXPIRY_MARGIN_SECONDS = 0.05  # how long after a key's expected expiry Redis is read again
QUEUE_LIMIT = 100
EVENTS_PER_ROUND = 5
LATENCY_SECONDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)  # histogram buckets
LOOP_DEAD_SECONDS = 10.0  # after this long without a word from the loop, heartbeats stop vouching for the broker


@dataclass(frozen=True, slots=True)
class Reading:
    """The latest reading of Redis, and how far it can be trusted. Times are monotonic seconds."""

    view: StoreView | None = None  # None if there is no recent one
    trouble: str = ""  # why the last round failed
    fix: str = ""  # what the operator can do about that
    refused: bool = False  # Redis answered, but denied us access
    unreachable: bool = False  # no connection could be made
    since: float = 0.0  # since when `view` has been present, or absent
    steady_since: float | None = None  # since when Redis has answered without a gap, and without being emptied
    claim_safe_until: float = 0.0  # until when our claim to found cannot have expired
    last_contact_at: float | None = None


class StoreWorker:
    """The go-between of the loop and Redis, for one `instance` (run) of a supervisor."""

    def __init__(self, store: Store, policy: Policy, clock: Clock, instance: str) -> None:
        self._store = store
        self._policy = policy
        self._clock = clock
        self._instance = instance
        self._lock = threading.Lock()
        self._idle = threading.Event()  # set when both queues have been worked off
        self._acts: deque[StoreAction] = deque(maxlen=QUEUE_LIMIT)
        self._events: deque[Event] = deque(maxlen=QUEUE_LIMIT)
        self._announced_at = clock.monotonic()
        self._heartbeat: Heartbeat | None = None  # what the loop wants written
        self._last_written: Heartbeat | None = None  # None makes the next round write at once
        self._last_refusal: tuple[StoreAction, float] | None = None  # the action, and when it was refused
        self._sequence = 0
        self._known_writes: Mapping[str, float] = {}  # the time of each node's last write, as last read
        self._epoch = 0  # the highest epoch that was read so far
        self._next_heartbeat_at = clock.monotonic()
        self._reading = Reading(since=clock.monotonic())
        self.latency = Histogram(LATENCY_SECONDS)  # how long the successful readings took
        self.settled = False  # set by the loop while nothing is changing, so that Redis is read less often
        self.on_reading: Callable[[], None] = lambda: None
        self.on_act: Callable[[StoreAction, bool], None] = lambda _action, _done: None
        self.wake: Callable[[], None] = lambda: None
        # Gets each event at once, whether or not Redis will, and returns it as it is to be written.
        self.keep: Callable[[Event], Event] = lambda event: event

    def submit(self, act: StoreAction | Event) -> None:
        """Queue an action or an event. An action's condition is checked only when it is carried out.

        An action is ignored if it is already queued, or was refused a moment ago. The rules decide on it again after
        every reading, so the loop and this worker would otherwise keep waking each other until Redis accepts it. Each
        of the two queues holds QUEUE_LIMIT entries, and drops its oldest beyond that.
        """
        if isinstance(act, Event):
            act = self.keep(act)
        with self._lock:
            if isinstance(act, Event):
                self._events.append(act)
            elif act in self._acts or (self._last_refusal is not None and self._is_refused(act, *self._last_refusal)):
                return
            else:
                self._acts.append(act)
            if isinstance(act, Leave) and self._heartbeat is not None:
                # A heartbeat prepared earlier must not register a leaving member again.
                unregistered = replace(self._heartbeat, registered=False, keep_lease=False, keep_claim=False)
                self._heartbeat = None if act.final else unregistered
            if isinstance(act, EndOperation) and self._heartbeat is not None:
                # Nor must it restore the record of an operation that has ended.
                self._heartbeat = replace(self._heartbeat, operation=None)
            self._idle.clear()
        self.wake()

    def _is_refused(self, act: StoreAction, refused_act: StoreAction, refused_at: float) -> bool:
        return act == refused_act and self._clock.monotonic() - refused_at < UNSETTLED_SECONDS

    def drain(self, seconds: float) -> bool:
        """Wait up to `seconds` until all queued actions were tried and all events written. Return whether they were."""
        with self._lock:
            if not self._acts and not self._events:
                return True
        return self._idle.wait(seconds)

    def announce(self, heartbeat: Heartbeat) -> None:
        """Set the heartbeat to write from now on. A changed one is written at once, an equal one when it is due."""
        with self._lock:
            changed = heartbeat != self._heartbeat
            self._heartbeat = heartbeat
            self._announced_at = self._clock.monotonic()
        if changed:
            self.wake()

    def announce_trouble(self, trouble: str, runs: bool) -> None:
        """Repeat the last announcement with `trouble` added, for a loop whose ticks fail.

        Unless the broker still `runs`, it is announced as down and the registration is no longer renewed.
        """
        with self._lock:
            heartbeat = self._heartbeat
        if heartbeat is None:
            return
        phase = heartbeat.announcement.broker if runs else BrokerPhase.DOWN
        announcement = replace(heartbeat.announcement, trouble=trouble, crash_loop=False, broker=phase)
        self.announce(replace(heartbeat, announcement=announcement, registered=heartbeat.registered and runs))

    def reading(self) -> Reading:
        """Return the latest reading. Its `view` is None if it is older than two heartbeats."""
        with self._lock:
            reading = self._reading
        max_age = 2 * self._policy.heartbeat_seconds
        if reading.view is not None and self._clock.monotonic() - reading.view.at > max_age:
            return replace(reading, view=None, since=reading.view.at + max_age, trouble=reading.trouble or "no reply")
        return reading

    def step(self) -> float:
        """Do one round with Redis. Return the seconds until the next one is due."""
        asked_at = self._clock.monotonic()
        try:
            # The heartbeat comes first, because an event wakes the other members, which then read our
            # announcement.
            view = self._write_heartbeat()
            read_began_at = asked_at
            if view is None or self._acts or not self.settled:  # at rest the heartbeat's own reading is enough
                self._carry_out()
                read_began_at = self._clock.monotonic()
                view = self._store.snapshot()
            view = replace(view, at=asked_at)
            self.latency = self.latency.plus(self._clock.monotonic() - read_began_at)
            if missing_writers := self._missed_writes(view):
                self._start_over(view, missing_writers[0])
                return 0.0
        except StoreUnavailable as error:
            self._failed(asked_at, error)
            return REFUSED_SECONDS if isinstance(error, StoreRefused) else 1.0
        self._succeeded(asked_at, view)
        return 0.0 if self._write_events() else self._pause_seconds(view)

    def _carry_out(self) -> None:
        """Carry out the queued actions in order, and report each result to `on_act`."""
        while True:
            with self._lock:
                act = self._acts[0] if self._acts else None
            if act is None:
                return
            try:
                accepted = self._store.apply(self._brought_up_to_date(act))
                self._last_refusal = None if accepted else (act, self._clock.monotonic())
                self.on_act(act, accepted)
            finally:  # remove the action even if it raised, or it would block those behind it
                with self._lock:
                    if self._acts and self._acts[0] is act:
                        self._acts.popleft()

    def _brought_up_to_date(self, act: StoreAction) -> StoreAction:
        """Return the action, with a lease's floor raised to the highest epoch that was read while it was queued.

        Redis may have lost that epoch since.
        """
        return replace(act, floor=max(act.floor, self._epoch)) if isinstance(act, TakeLease) else act

    def _write_events(self) -> bool:
        """Write a few of the queued events, and return whether more may be waiting.

        Only a few are written in a round, so that the history never delays a heartbeat. An event that Redis does not
        take is dropped rather than retried, because the last reading has shown that Redis works otherwise. The round
        then counts as failed.
        """
        for _ in range(EVENTS_PER_ROUND):
            with self._lock:
                event = self._events.popleft() if self._events else None
                if event is None and not self._acts:
                    self._idle.set()
            if event is None:
                return False
            try:
                self._store.record_event(event)
            except StoreUnavailable as error:
                self._failed(self._clock.monotonic(), error)
                return False
        return True

    def _write_heartbeat(self) -> StoreView | None:
        """Write the heartbeat if it has changed or is due. Return the reading that came with the write, if any."""
        with self._lock:
            heartbeat = self._heartbeat
        if heartbeat is None or (heartbeat == self._last_written and self._clock.monotonic() < self._next_heartbeat_at):
            return None
        self._sequence += 1
        started_at = self._clock.monotonic()
        if started_at - self._announced_at > max(LOOP_DEAD_SECONDS, 2 * self._policy.heartbeat_seconds):
            # The loop seems to hang, so let the registration, the lease and the claim expire. Whom its broker sees is
            # no longer known either.
            unknown = heartbeat.announcement.without_view()
            heartbeat = replace(heartbeat, announcement=unknown, registered=False, keep_lease=False, keep_claim=False)
        announcement = heartbeat.announcement
        numbered = replace(announcement, beat_sequence=self._sequence)
        view = self._store.write_heartbeat(
            replace(heartbeat, announcement=numbered, written_at=self._known_writes.get(announcement.node, 0.0))
        )
        self._last_written = heartbeat
        self._next_heartbeat_at = started_at + self._policy.heartbeat_seconds
        if heartbeat.keep_claim:
            with self._lock:
                safe_until = started_at + self._policy.claim_seconds - 1.0
                self._reading = replace(self._reading, claim_safe_until=safe_until)
        return view

    def _missed_writes(self, view: StoreView) -> list[str]:
        """Return the members whose last write in `view` is older than one that we have read before.

        That shows that Redis has gone back to an older copy. An emptied Redis has no writes at all, and does not count.
        """
        return [
            node
            for node, written_at in sorted(self._known_writes.items())
            if view.written.get(node, written_at) < written_at
        ]

    def _start_over(self, view: StoreView, missed: str) -> None:
        """Have Redis discard the outdated state of an older copy, so that all members register again.

        `missed` is a member whose last write is missing from that copy.
        """
        operation = view.operation
        dropped = f"; {in_words(operation)} is dropped: request it again if it is still wanted" if operation else ""
        text = f"Redis went back to an older copy: all members register again, under a higher epoch{dropped}"
        act = StartOver(missed, self._known_writes[missed], self._epoch, text, operation.id if operation else "")
        self.on_act(act, self._store.apply(act))
        self._last_written = None

    def _failed(self, asked_at: float, error: StoreUnavailable) -> None:
        """Record a failed round, drop the queued actions, and wake the loop. The last view stays if it is recent."""
        with self._lock:
            previous = self._reading
            is_stale = previous.view is not None and asked_at - previous.view.at > self._policy.heartbeat_seconds
            self._reading = replace(
                previous,
                view=None if is_stale else previous.view,
                since=asked_at if is_stale else previous.since,
                steady_since=None,
                trouble=str(error),
                fix=error.fix,
                refused=isinstance(error, StoreRefused),
                unreachable=isinstance(error, StoreUnreachable),
            )
            # A queued action must not be carried out late. The rules decide again after the next reading.
            self._acts.clear()
        self._last_written = None
        self.on_reading()

    def _succeeded(self, asked_at: float, view: StoreView) -> None:
        """Publish a new reading, and wake the loop. If Redis was emptied, the next round writes a heartbeat at once."""
        self._known_writes = view.written
        self._epoch = max(self._epoch, view.epoch)
        with self._lock:
            previous = self._reading
            had_gap = (
                previous.last_contact_at is None
                or asked_at - previous.last_contact_at > 2 * self._policy.heartbeat_seconds
            )
            # A roll call that has become younger is a new one, and only an emptied Redis gets a new one.
            was_emptied = previous.view is not None and view.roll_call_seconds + 1.0 < previous.view.roll_call_seconds
            holds_claim = view.claim is not None and view.claim.instance == self._instance
            self._reading = Reading(
                view=view,
                since=previous.since if previous.view is not None else asked_at,
                steady_since=asked_at
                if had_gap or was_emptied or previous.steady_since is None
                else previous.steady_since,
                claim_safe_until=previous.claim_safe_until if holds_claim else 0.0,
                last_contact_at=self._clock.monotonic(),
            )
        if was_emptied:
            self._last_written = None
        self.on_reading()

    def _pause_seconds(self, view: StoreView) -> float:
        """Return the pause before the next round.

        At rest, it lasts until the next heartbeat or the next key's expiry.
        """
        if not self.settled:
            return UNSETTLED_SECONDS
        pause = max(0.0, self._next_heartbeat_at - self._clock.monotonic())
        if view.next_expiry_seconds is not None:
            pause = min(pause, view.next_expiry_seconds + EXPIRY_MARGIN_SECONDS)
        return pause
