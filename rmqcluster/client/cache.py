"""`Cache`: a value of which each instance of an application keeps a copy, until any instance changes it."""

import time
from collections.abc import Callable
from threading import Lock
from typing import Generic, TypeVar

from rmqcluster.client.bus import Bus

ALONE_SECONDS = 1.0  # While the bus is disconnected, changes go unnoticed, so a copy is used for only this long.
AGE_SECONDS = 60.0  # Reload at least this often: a writer may die before it announces its change.
T = TypeVar("T")


class Cache(Generic[T]):
    """Caches the result of `load`, and loads it again when any instance may have changed the value.

    The process that changes the value calls `changed` afterwards. Even without that, a copy is used for at most a
    minute, and for only a second while the bus is disconnected. All methods may be called from any thread.
    """

    def __init__(self, bus: Bus, name: str, load: Callable[[], T]) -> None:
        """Create an empty cache. `name` identifies the value on the bus, and must be the same in all instances."""
        self._bus = bus
        self._name = name
        self._load = load
        self._lock = Lock()  # held while the value is being loaded
        self._changes_lock = Lock()  # guards `_changes`, so that announcing a change never waits for a load
        self._value: list[T] = []  # empty before the first load; after that, its only item is the cached value
        self._changes = 1  # counts the announced changes; starting at 1 makes the first `get` load the value
        self._loaded_changes = 0  # what `_changes` was when the last successful load began
        self._loaded_at = 0.0
        bus.watch(name, self._note_change)

    def get(self) -> T:
        """Return the value, and load it first if the cached copy is missing or may be out of date.

        The result includes every change that was announced to this instance before the call. Raises what `load` raises.
        """
        changes_at_call = self._changes
        with self._lock:
            max_age_seconds = AGE_SECONDS if self._bus.is_connected else ALONE_SECONDS
            if self._loaded_changes < changes_at_call or time.monotonic() - self._loaded_at > max_age_seconds:
                changes = self._changes
                loaded_at = time.monotonic()
                self._value = [self._load()]
                self._loaded_changes = changes
                self._loaded_at = loaded_at
            return self._value[0]

    def changed(self) -> None:
        """Make every instance reload the value at its next `get`. The notice usually arrives within milliseconds."""
        self._bus.changed(self._name)

    def _note_change(self) -> None:
        with self._changes_lock:
            self._changes += 1
