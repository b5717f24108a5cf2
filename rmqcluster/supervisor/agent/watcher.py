"""Wakes the store worker as soon as an event is written to Redis, or a key expires there.

Both are only hints to read Redis again, and no decision rests on them. Each watcher has a thread of its own that calls
its `step`.
"""

from collections.abc import Callable, Sequence
from datetime import UTC, datetime

from rmqcluster.cluster.core.records import Event, Past
from rmqcluster.cluster.status.history import EVENTS_READ, read_past
from rmqcluster.errors import StoreUnavailable
from rmqcluster.supervisor.agent.ports import Store

RETRY_SECONDS = 2.0
EVENTS_AT_START = 1000  # as many as Redis keeps, since no other member may have them
LISTEN_SECONDS = 5.0  # an event or expiry ends the wait at once, so a long one only saves wake-ups


class ExpiryWatcher:
    """Calls `wake` when Redis reports an expired key. If Redis sends no such notifications, it only waits."""

    def __init__(self, store: Store, wake: Callable[[], None]) -> None:
        self._store = store
        self._wake = wake

    def step(self) -> float:
        """Wait once for an expiry. Return the seconds until the next step."""
        try:
            if self._store.wait_for_expiry(LISTEN_SECONDS):
                self._wake()
        except StoreUnavailable:
            return RETRY_SECONDS  # the store worker reports the trouble
        return 0.0


class Watcher:
    """Follows the events in Redis, passes them to `keep`, calls `wake`, and holds the newest ones for the status.

    Without these wake-ups, a supervisor would still notice every change at its next heartbeat.
    """

    def __init__(
        self, store: Store, wake: Callable[[], None], keep: Callable[[Sequence[Event]], None] = lambda _: None
    ) -> None:
        self._store = store
        self._wake = wake
        self._keep = keep
        self._events: Sequence[Event] | None = None  # None until the history was first read

    def past(self) -> Past:
        """Summarise the kept events, for example since when each member has been lost."""
        return read_past(self._events or (), datetime.now(UTC).timestamp())

    @property
    def events(self) -> tuple[Event, ...]:
        return tuple(self._events or ())

    def step(self) -> float:
        """Load the recent history the first time, then wait for new events. Return the seconds until the next step."""
        try:
            if self._events is None:
                earlier_events = self._store.recent_events(EVENTS_AT_START)
                self._keep(earlier_events)
                self._events = earlier_events[-EVENTS_READ:]
            last_id = self._events[-1].id if self._events else "0"
            events = self._store.wait_for_event(last_id, LISTEN_SECONDS)
        except StoreUnavailable:
            return RETRY_SECONDS  # the store worker reports the trouble
        if events:
            self._keep(events)
            self._events = [*self._events, *events][-EVENTS_READ:]
            self._wake()
        return 0.0
