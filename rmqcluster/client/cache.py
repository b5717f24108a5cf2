"""A value that every instance keeps a copy of, and that is read again wherever one of them changed it."""

import time
from collections.abc import Callable
from threading import Lock
from typing import Generic, TypeVar

from rmqcluster.client.bus import Bus

ALONE_SECONDS = 1.0  # while nobody is heard, a copy is used for so long
AGE_SECONDS = 60.0  # else: who changes it may be killed before it could say so
T = TypeVar("T")


class Cache(Generic[T]):
    """Caches the result of `load`, and loads it again when any instance may have changed the value.

    The process that changes the value calls `changed` afterwards. All methods may be called from any thread.
    """

    def __init__(self, bus: Bus, name: str, load: Callable[[], T]) -> None:
        self._bus, self._name, self._load = bus, name, load
        self._lock, self._counting = Lock(), Lock()  # the first is held while it loads
        self._value: list[T] = []  # none, or the copy
        self._changes, self._loaded_changes, self._loaded_at = 1, 0, 0.0
        bus.watch(name, self._note_change)

    def get(self) -> T:
        """Return the value, with every change announced to this instance before the call. Raises what `load` raises."""
        wanted = self._changes
        with self._lock:
            most_seconds = AGE_SECONDS if self._bus.is_connected else ALONE_SECONDS
            if self._loaded_changes < wanted or time.monotonic() - self._loaded_at > most_seconds:
                changes, loaded_at = self._changes, time.monotonic()
                self._value = [self._load()]
                self._loaded_changes, self._loaded_at = changes, loaded_at
            return self._value[0]

    def changed(self) -> None:
        """Make every instance reload the value at its next `get`. The notice usually arrives within milliseconds."""
        self._bus.changed(self._name)

    def _note_change(self) -> None:
        with self._counting:
            self._changes += 1
