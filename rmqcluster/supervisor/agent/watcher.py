"""Wakes the store worker when an event was written or a key expired: a hint to read again, never a fact."""

from collections.abc import Callable, Sequence
from datetime import UTC, datetime

from rmqcluster.cluster.core.records import Event, Past
from rmqcluster.cluster.status.history import EVENTS_READ, read_past
from rmqcluster.errors import StoreUnavailable
from rmqcluster.supervisor.agent.ports import Store

RETRY_SECONDS = 2.0
LISTEN_SECONDS = 5.0  # an event or expiry ends the wait at once, so a long one only saves wake-ups


class ExpiryWatcher:
    """Wakes the worker when Redis reports an expired key. Without such notifications it only waits."""

    def __init__(self, store: Store, wake: Callable[[], None]) -> None:
        self._store, self._wake = store, wake

    def step(self) -> float:
        try:
            if self._store.wait_for_expiry(LISTEN_SECONDS):
                self._wake()
        except StoreUnavailable:
            return RETRY_SECONDS  # the store worker reports the trouble; this only listens
        return 0.0


class Watcher:
    """Follows the event stream, and keeps its newest events. Without it everything still works, at heartbeat pace."""

    def __init__(self, store: Store, wake: Callable[[], None]) -> None:
        self._store, self._wake = store, wake
        self._events: Sequence[Event] | None = None  # None: not read yet

    def past(self) -> Past:
        return read_past(self._events or (), datetime.now(UTC).timestamp())

    @property
    def events(self) -> tuple[Event, ...]:
        return tuple(self._events or ())

    def step(self) -> float:
        try:
            if self._events is None:
                self._events = self._store.recent_events(EVENTS_READ)
            last_id = self._events[-1].id if self._events else "0"
            events = self._store.wait_for_event(last_id, LISTEN_SECONDS)
        except StoreUnavailable:
            return RETRY_SECONDS  # the store worker reports the trouble; this only follows
        if events:
            self._events = [*self._events, *events][-EVENTS_READ:]
            self._wake()
        return 0.0
