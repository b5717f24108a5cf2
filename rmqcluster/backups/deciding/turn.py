"""Decides which instance of the service works: the one that the record in the brokers names.

That instance renews the record. Another takes it over once it has seen the renewals stop, so no clocks are compared,
and a lost host, a frozen host and a frozen process are all the same case. Each write is a compare-and-swap.

An instance that has lost its turn unawares may finish its upload, but the repository gives each number to only one
writer. So this saves work and keeps points in one place, and no point's safety rests on it.
"""

import threading
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from rmqcluster.cluster.core.points import RENEW_SECONDS, PointCopy, PointsRecord
from rmqcluster.errors import RmqclusterError

TAKEOVER_SECONDS = 2 * RENEW_SECONDS + 5
# Takes the text to replace and the new record, and returns the record that the brokers hold afterwards. It also
# replaces any record of the same instance, since the reply to an earlier write may have been lost.
Swap = Callable[[str, PointsRecord], PointsRecord | None]


class TurnLost(RmqclusterError):
    """Another instance works, or the record was removed."""


class InstanceTurn:
    """One instance's view of the record. `renew` may be called from any thread."""

    def __init__(
        self,
        host: str,
        instance: str,
        every_seconds: float,
        monotonic: Callable[[], float] = time.monotonic,
        unix_seconds: Callable[[], float] = time.time,
    ) -> None:
        self.record: PointsRecord | None = None  # ours; None while we stand by
        self._own = PointsRecord(host, instance, every_seconds, renewed_at=0, since=0)
        self._monotonic = monotonic
        self._unix_seconds = unix_seconds
        self._lock = threading.Lock()
        self._is_starting = True
        self._seen: tuple[str, float] | None = None  # another's record, and since when it has been unchanged

    def is_free(self, text: str, record: PointsRecord | None) -> bool:
        """Note what the brokers hold now, as `text` and parsed, and tell whether this instance may take over.

        An instance that has just started succeeds its predecessor on the same host at once.
        """
        now = self._monotonic()
        if self._seen is None or self._seen[0] != text:
            self._seen = (text, now)
        if record is None or record.instance == self._own.instance or record.is_yielding:
            return True
        self._is_starting = self._is_starting and record.host == self._own.host
        return self._is_starting or now - self._seen[1] >= TAKEOVER_SECONDS

    def note_blindness(self) -> None:
        """Begin the wait again, since the working instance may have been as unable to reach the brokers as this one."""
        self._seen = None

    def take(self, text: str, earlier: PointsRecord | None, swap: Swap) -> None:
        """Replace the record that `is_free` has judged, and keep what it says about points. Raises TurnLost."""
        record = replace(self._own, since=self._unix_seconds())
        if earlier is not None:
            own = self._own
            if self._seen is not None:  # Its clock may have been ahead, and it has been silent since then.
                earlier = earlier.renewed_between(0, self._unix_seconds() - (self._monotonic() - self._seen[1]))
            record = replace(earlier, host=own.host, instance=own.instance, every_seconds=own.every_seconds)
            record = replace(record, is_yielding=False)
            if earlier.host != own.host:  # The copy may be on this host, or may lack what this one has.
                record = replace(record, copy=None)
            if earlier.uncopied_since is not None:  # While the service was stopped, no host could copy.
                stopped_seconds = max(0, self._unix_seconds() - earlier.renewed_at)
                record = replace(record, uncopied_since=earlier.uncopied_since + stopped_seconds)
        with self._lock:
            self._write(text, record, swap)

    def note(self, **changes: Any) -> None:
        """Change fields of our record, for the next renewal."""
        with self._lock:
            self.record = self.record and replace(self.record, **changes)

    def note_new_beginning(self) -> None:
        """Forget the points so far, so that none counts as late or lost."""
        self.note(since=self._unix_seconds(), last=None, complete_at=None, messages_at=None, oldest_at=None)

    def note_copies(self, is_offered: bool, copy: PointCopy | None) -> None:
        """Note whether another host may copy our local points, and the newest copy that one has reported."""
        with self._lock:
            self.record = self.record and self.record.with_copy(is_offered, copy, round(self._unix_seconds(), 3))

    def own_record(self) -> PointsRecord:
        """Raises TurnLost."""
        if (record := self.record) is None:
            raise TurnLost("another instance has taken over")
        return record

    def renew(self, swap: Swap) -> None:
        """Write our record again. Raises TurnLost."""
        with self._lock:
            self._write("", self.own_record(), swap)

    def _write(self, expected: str, record: PointsRecord, swap: Swap) -> None:
        now = round(self._unix_seconds(), 3)
        record = replace(record.renewed_between(0, now), renewed_at=now)
        current = swap(expected, record)
        self._is_starting = False
        self._seen = None
        self.record = record if current is not None and current.instance == record.instance else None
        if self.record is None:
            raise TurnLost(f"the instance on {current.host} works" if current else "its record was replaced")
