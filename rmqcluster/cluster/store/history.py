"""One member's copy of the lasting history, in memory and in a file for each day.

Redis only passes events on. Each member keeps its own from the moment they happen, those that it reads in Redis, and
those that it fetches from its peers (`history_exchange.py`). So the history lasts while any one member's volume does.
`cluster/core/history_days.py` decides what is kept.
"""

import functools
import hashlib
import itertools
import secrets
import shutil
import threading
import time
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.atomic import committing
from rmqcluster.cluster.core import history_days
from rmqcluster.cluster.core.history_days import DAY_BYTES_MAX, DAYS_KEPT, day_of, identity, in_order
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.incidents.incident import Incident
from rmqcluster.cluster.status.incidents.reading import read_incidents
from rmqcluster.cluster.store.events import UNSIGNED
from rmqcluster.cluster.store.kept_events import from_lines, to_line

FREE_BYTES_MIN = 16 * 1024 * 1024  # the last room on a disk is left to the broker and the marker
AHEAD_SECONDS = 86400.0  # an event from further in the future is refused, since such days would push out real ones
INCIDENTS_SECONDS = 10.0  # how long the incidents are reused while no event arrives


def _digest(identities: Iterable[str]) -> str:
    return hashlib.sha256(" ".join(sorted(identities)).encode()).hexdigest()[:16]


class EventHistory:
    """The events of the last days. Any thread may use it.

    `keep` and `add` only queue their events, and take no lock, so the supervisor's loop never waits for a reader.
    """

    def __init__(self, unix_seconds: Callable[[], float] = time.time) -> None:
        self._unix_seconds = unix_seconds
        self._lock = threading.Lock()
        self._arrivals: list[Event] = []
        self._days: dict[str, dict[str, Event]] = {}  # each by `identity`
        self._sizes: dict[str, int] = {}
        self._digests: dict[str, str] = {}
        self._numbers = itertools.count(10**14 + secrets.randbelow(10**14))  # orders the events of one millisecond
        self._incidents: dict[bool, tuple[tuple[int, float], list[Incident]]] = {}
        self._changes = 0
        self.on_arrival: Callable[[], None] = lambda: None

    def keep(self, event: Event) -> Event:
        """Add an event of this member, and return it with its key. Its time is now, unless it has one."""
        key = event.key or f"{round(1000 * (event.at or self._unix_seconds()))}-{next(self._numbers)}"
        event = replace(event, key=key, id=key)
        self.add([event])
        return event

    def add(self, events: Iterable[Event]) -> None:
        """Add events from Redis, a peer or a file. Those that are known or unsigned are ignored."""
        self._arrivals.extend([history_days.as_kept(event) for event in events if event.kind != UNSIGNED])
        self.on_arrival()

    def events(self, codes: Collection[str] = ()) -> list[Event]:
        """Return all events, or those with one of these codes, oldest first."""
        with self._lock:
            self._take_arrivals()
            events = (event for day in self._days.values() for event in day.values())
            return in_order(event for event in events if not codes or event.code in codes)

    def incidents(self, *, names_clients: bool) -> list[Incident]:
        """Return all incidents, oldest first. They name clients' accounts only with `names_clients`."""
        now = self._unix_seconds()
        with self._lock:
            self._take_arrivals()
            basis = (self._changes, now // INCIDENTS_SECONDS)
        if names_clients not in self._incidents or self._incidents[names_clients][0] != basis:
            self._incidents[names_clients] = (basis, read_incidents(self.events(), now, names_clients=names_clients))
        return self._incidents[names_clients][1]

    def digests(self) -> dict[str, str]:
        """Return a hash for each day, which is the same on all members that have the same events of it."""
        with self._lock:
            self._take_arrivals()
            for day in self._days.keys() - self._digests.keys():
                self._digests[day] = _digest(self._days[day])
            return dict(self._digests)

    def events_of(self, day: str) -> list[Event]:
        with self._lock:
            self._take_arrivals()
            return in_order(self._days.get(day, {}).values())

    def _take_arrivals(self) -> None:
        """File the queued events under their days, and enforce the limits. The caller holds the lock."""
        count = len(self._arrivals)
        arrivals = self._arrivals[:count]
        del self._arrivals[:count]
        latest = self._unix_seconds() + AHEAD_SECONDS
        for event in arrivals:
            if 0 < event.at < latest and identity(event):
                self._file(day_of(event.at), event)
        for day in sorted(self._days)[:-DAYS_KEPT]:
            del self._days[day], self._sizes[day]
            self._digests.pop(day, None)
        for day in [day for day, size in self._sizes.items() if size > DAY_BYTES_MAX]:
            size_of = functools.cache(lambda event: len(to_line(event)))
            kept = history_days.thinned(in_order(self._days[day].values()), size_of)
            self._days[day] = {identity(event): event for event in kept}
            self._sizes[day] = sum(map(size_of, kept))

    def _file(self, day: str, event: Event) -> None:
        events = self._days.setdefault(day, {})
        if known := events.get(identity(event)):
            if known.id == known.key:  # programs get the id that Redis has given it, if any
                events[identity(event)] = replace(known, id=event.id)
            return
        line = to_line(event)
        self._sizes[day] = self._sizes.get(day, 0) + len(line)
        # Decoding it escapes and shortens its texts, as it does for every other member's copy.
        events |= {identity(event): decoded for decoded in from_lines(line)}
        self._digests.pop(day, None)
        self._changes += 1


class HistoryFiles:
    """The files of an `EventHistory`, in a directory whose parent has to exist. Only one thread at a time uses them."""

    def __init__(self, history: EventHistory, directory: Path) -> None:
        self._history = history
        self._directory = directory
        self._saved: dict[str, str] | None = None  # the digest of each file; None until they have been read

    def save(self) -> None:
        """Write the days that have changed, after reading the files if that was not done yet. Raises OSError.

        What could not be written stays in memory, and is tried again by the next call.
        """
        if self._saved is None:
            self._saved = self._load()
        digests = self._history.digests()
        for day in self._saved.keys() - digests.keys():
            self._path(day).unlink(missing_ok=True)
            del self._saved[day]
        for day, digest in digests.items():
            if self._saved.get(day) != digest:
                self._write(day)
                self._saved[day] = digest

    def _load(self) -> dict[str, str]:
        """Add the events in the files to the history, and return the digests of the files that it has accepted."""
        digests = {}
        for path in self._directory.glob("*.jsonl"):
            with path.open(encoding="ascii", errors="replace") as file:
                events = from_lines(file.read(2 * DAY_BYTES_MAX))
            self._history.add(events)
            digests[path.stem] = _digest(map(identity, events))
        # The others stay as they are, since this host's clock may be wrong.
        return {day: digests[day] for day in self._history.digests().keys() & digests.keys()}

    def _write(self, day: str) -> None:
        """Replace a day's file. `atomic.write_file` would not do: the loop waits for its lock."""
        if shutil.disk_usage(self._directory.parent).free < FREE_BYTES_MIN:
            raise OSError("its disk is almost full")
        self._directory.mkdir(mode=0o700, exist_ok=True)
        temporary = self._directory / "new"
        with temporary.open("wb") as file, committing(file, temporary, lambda: self._path(day)):
            file.write("".join(map(to_line, self._history.events_of(day))).encode())

    def _path(self, day: str) -> Path:
        return self._directory / f"{day}.jsonl"
