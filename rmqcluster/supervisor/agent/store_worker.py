"""All communication of a supervisor with Redis, off the loop: the heartbeat, then actions in order, then one reading.

A slow or dead Redis delays this worker only. `step` does one round; in production a thread
calls it, in the simulation the scheduler does. It decides only whether Redis can be trusted: it reports since
when replies have been timely, and passes on no reading of a Redis that went back to an older copy.
"""

import threading
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from rmqcluster.cluster.core.actions import EndOperation, Leave, StartOver, StoreAction
from rmqcluster.cluster.core.model import BrokerPhase, Policy, StoreView
from rmqcluster.cluster.core.operations import in_words
from rmqcluster.cluster.core.records import Event, Heartbeat, Histogram
from rmqcluster.errors import StoreRefused, StoreUnavailable
from rmqcluster.supervisor.agent.ports import Clock, Store

UNSETTLED_SECONDS = 0.25  # how often Redis is read while something is changing
REFUSED_SECONDS = 5.0  # how long to wait before asking a Redis again that refused us
EXPIRY_MARGIN_SECONDS = 0.05
QUEUE_LIMIT = 100
EVENTS_PER_ROUND = 5
LATENCY_SECONDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)
LOOP_DEAD_SECONDS = 10.0  # a loop that is silent for so long no longer vouches for its broker


@dataclass(frozen=True, slots=True)
class Reading:
    """The newest reading, and how far it can be trusted. Times are monotonic seconds."""

    view: StoreView | None = None
    trouble: str = ""
    fix: str = ""
    refused: bool = False
    since: float = 0.0  # since when `view` is present, or absent
    steady_since: float | None = None
    claim_safe_until: float = 0.0
    last_contact_at: float | None = None


class StoreWorker:
    """Owns the connection of one instance to the store."""

    def __init__(self, store: Store, policy: Policy, clock: Clock, instance: str) -> None:
        self._store, self._policy, self._clock, self._instance = store, policy, clock, instance
        self._lock = threading.Lock()
        self._idle = threading.Event()
        self._acts: deque[StoreAction] = deque(maxlen=QUEUE_LIMIT)
        self._events: deque[Event] = deque(maxlen=QUEUE_LIMIT)
        self._announced_at = clock.monotonic()
        self._heartbeat: Heartbeat | None = None
        self._written: Heartbeat | None = None
        self._refused: tuple[StoreAction, float] | None = None
        self._sequence = 0
        self._known_writes: Mapping[str, float] = {}  # of the last reading
        self._epoch = 0  # the highest that I read
        self._next_heartbeat_at = clock.monotonic()
        self._reading = Reading(since=clock.monotonic())
        self.latency = Histogram(LATENCY_SECONDS)  # of the readings that Redis gave
        self.settled = False
        self.on_reading: Callable[[], None] = lambda: None
        self.on_act: Callable[[StoreAction, bool], None] = lambda _action, _done: None
        self.wake: Callable[[], None] = lambda: None

    def submit(self, act: StoreAction | Event) -> None:
        """Queue one action; the store checks its condition when it is carried out.

        An action that was just refused is skipped for a moment: decided again on every reading, it would make the
        loop and this worker wake each other without pause until its time has come.
        """
        with self._lock:
            if isinstance(act, Event):
                self._events.append(act)
            elif act in self._acts or (self._refused is not None and self._is_refused(act, *self._refused)):
                return
            else:
                self._acts.append(act)
            if isinstance(act, Leave) and self._heartbeat is not None:
                # A heartbeat prepared earlier must not register a leaving member again.
                gone = replace(self._heartbeat, registered=False, keep_lease=False, keep_claim=False)
                self._heartbeat = None if act.final else gone
            if isinstance(act, EndOperation) and self._heartbeat is not None:
                self._heartbeat = replace(self._heartbeat, operation=None)
            self._idle.clear()
        self.wake()

    def _is_refused(self, act: StoreAction, refused: StoreAction, at: float) -> bool:
        return act == refused and self._clock.monotonic() - at < UNSETTLED_SECONDS

    def drain(self, seconds: float) -> bool:
        """Wait until every queued action was tried and every event written, at most so long."""
        with self._lock:
            if not self._acts and not self._events:
                return True
        return self._idle.wait(seconds)

    def announce(self, heartbeat: Heartbeat) -> None:
        """Set what to announce; a change is written at once, otherwise with the next heartbeat."""
        with self._lock:
            changed = heartbeat != self._heartbeat
            self._heartbeat, self._announced_at = heartbeat, self._clock.monotonic()
        if changed:
            self.wake()

    def announce_trouble(self, trouble: str, runs: bool) -> None:
        """Announce the trouble of a failing loop: its last announcement stands as far as its broker runs."""
        with self._lock:
            heartbeat = self._heartbeat
        if heartbeat is None:
            return
        phase = heartbeat.announcement.broker if runs else BrokerPhase.DOWN
        said = replace(heartbeat.announcement, trouble=trouble, crash_loop=False, broker=phase)
        self.announce(replace(heartbeat, announcement=said, registered=heartbeat.registered and runs))

    def reading(self) -> Reading:
        """The newest reading; its view is None when it is older than two heartbeats."""
        with self._lock:
            reading = self._reading
        limit = 2 * self._policy.heartbeat_seconds
        if reading.view is not None and self._clock.monotonic() - reading.view.at > limit:
            return replace(reading, view=None, since=reading.view.at + limit, trouble=reading.trouble or "no reply")
        return reading

    def step(self) -> float:
        """One round with the store. Returns the seconds until the next one is due."""
        asked_at = self._clock.monotonic()
        try:
            # The heartbeat comes first: an event wakes the others, which then read the announcement.
            view, reads_at = self._write_heartbeat(), asked_at
            if view is None or self._acts or not self.settled:  # at rest the heartbeat's own reading is enough
                self._carry_out()
                reads_at, view = self._clock.monotonic(), self._store.snapshot()
            view = replace(view, at=asked_at)
            self.latency = self.latency.plus(self._clock.monotonic() - reads_at)
            if missed := self._missed_writes(view):
                self._start_over(view, missed[0])
                return 0.0
        except StoreUnavailable as error:
            self._failed(asked_at, error)
            return REFUSED_SECONDS if isinstance(error, StoreRefused) else 1.0
        self._succeeded(asked_at, view)
        return 0.0 if self._tell_events() else self._pause_seconds(view)

    def _carry_out(self) -> None:
        while True:
            with self._lock:
                act = self._acts[0] if self._acts else None
            if act is None:
                return
            try:
                done = self._store.apply(act)
                self._refused = None if done else (act, self._clock.monotonic())
                self.on_act(act, done)
            finally:  # an action that hits a bug does not block those behind it
                with self._lock:
                    if self._acts and self._acts[0] is act:
                        self._acts.popleft()

    def _tell_events(self) -> bool:
        """Write a few events; the history never delays a heartbeat. Returns whether more wait.

        An event that the store refuses is dropped: the log has it, and the last reading proved that the
        store works.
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
        with self._lock:
            heartbeat = self._heartbeat
        if heartbeat is None or (heartbeat == self._written and self._clock.monotonic() < self._next_heartbeat_at):
            return None
        self._sequence += 1
        started_at = self._clock.monotonic()
        if started_at - self._announced_at > max(LOOP_DEAD_SECONDS, 2 * self._policy.heartbeat_seconds):
            heartbeat = replace(heartbeat, registered=False, keep_lease=False, keep_claim=False)  # the loop is silent
        said = heartbeat.announcement
        numbered = replace(said, beat_sequence=self._sequence)
        view = self._store.write_heartbeat(
            replace(heartbeat, announcement=numbered, written_at=self._known_writes.get(said.node, 0.0))
        )
        self._written = heartbeat
        self._next_heartbeat_at = started_at + self._policy.heartbeat_seconds
        if heartbeat.keep_claim:
            with self._lock:
                safe = started_at + self._policy.claim_seconds - 1.0
                self._reading = replace(self._reading, claim_safe_until=safe)
        return view

    def _missed_writes(self, view: StoreView) -> list[str]:
        """Members whose last known write Redis no longer has. An emptied Redis has none at all."""
        return [n for n, at in sorted(self._known_writes.items()) if view.written.get(n, at) < at]

    def _start_over(self, view: StoreView, missed: str) -> None:
        """Redis no longer has what I read from it: it holds an older copy. All members register again."""
        found = view.operation
        dropped = f"; {in_words(found)} is dropped: request it again if it is still wanted" if found else ""
        text = f"Redis went back to an older copy: all members register again, under a higher epoch{dropped}"
        act = StartOver(missed, self._known_writes[missed], self._epoch, text, found.id if found else "")
        self.on_act(act, self._store.apply(act))
        self._written = None

    def _failed(self, at: float, error: StoreUnavailable) -> None:
        with self._lock:
            old = self._reading
            stale = old.view is not None and at - old.view.at > self._policy.heartbeat_seconds
            self._reading = replace(
                old,
                view=None if stale else old.view,
                since=at if stale else old.since,
                steady_since=None,
                trouble=str(error),
                fix=error.fix,
                refused=isinstance(error, StoreRefused),
            )
            # The action is decided again on the next reading; it must not wait here and be carried out late.
            self._acts.clear()
        self._written = None
        self.on_reading()

    def _succeeded(self, at: float, view: StoreView) -> None:
        self._known_writes, self._epoch = view.written, max(self._epoch, view.epoch)
        with self._lock:
            old = self._reading
            late = old.last_contact_at is None or at - old.last_contact_at > 2 * self._policy.heartbeat_seconds
            emptied = old.view is not None and view.roll_call_seconds + 1.0 < old.view.roll_call_seconds
            mine = view.claim is not None and view.claim.instance == self._instance
            self._reading = Reading(
                view=view,
                since=old.since if old.view is not None else at,
                steady_since=at if late or emptied or old.steady_since is None else old.steady_since,
                claim_safe_until=old.claim_safe_until if mine else 0.0,
                last_contact_at=self._clock.monotonic(),
            )
        if emptied:
            self._written = None
        self.on_reading()

    def _pause_seconds(self, view: StoreView) -> float:
        if not self.settled:
            return UNSETTLED_SECONDS
        pause = max(0.0, self._next_heartbeat_at - self._clock.monotonic())
        if view.next_expiry_seconds is not None:
            pause = min(pause, view.next_expiry_seconds + EXPIRY_MARGIN_SECONDS)
        return pause
