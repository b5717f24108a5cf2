"""Finds out which of a point's objects are no longer intact at the destination, a little with each point."""

import random
from collections.abc import Mapping, Sequence

from rmqcluster.backups.storing.points.object_reader import ObjectReader
from rmqcluster.backups.storing.points.objects import Stored

# Providers charge for downloads. At one point a minute this is about 3 GiB a day, at most.
BYTES_PER_POINT = 2 * 2**20
OBJECTS_PER_POINT = 8
RECHECK_POINTS = 60


class ObjectCheck:
    """A listing shows each object that is missing or has another size. The others are read in turn."""

    def __init__(self, reader: ObjectReader) -> None:
        self._reader = reader
        self._round = 0
        self._allowance_bytes = 0
        self._last_rounds: dict[Stored, int] = {}  # when each was last read, or else when it was first seen
        self.damaged: set[Stored] = set()

    def run(self, objects: Sequence[Stored], sizes: Mapping[str, int]) -> set[Stored]:
        """Check the next share of `objects`, and return all that are known to be lost. Raises StorageFailed."""
        self._round += 1
        self._last_rounds = {stored: self._last_rounds.get(stored, self._round - RECHECK_POINTS) for stored in objects}
        self.damaged = {stored for stored in objects if stored in self.damaged or sizes.get(stored.name) != stored.size}
        due = [stored for stored, last in self._last_rounds.items() if self._round - last >= RECHECK_POINTS]
        random.shuffle(due)  # A service that often restarts must not always read the same ones.
        self._allowance_bytes = min(self._allowance_bytes, 0) + BYTES_PER_POINT
        share = []
        for stored in sorted(due, key=self._last_rounds.__getitem__)[:OBJECTS_PER_POINT]:
            if self._allowance_bytes > 0 and stored not in self.damaged:
                self._allowance_bytes -= stored.size
                share.append(stored)
        self.damaged |= set(share) - self._reader.fetch_intact(share).keys()
        self._last_rounds |= dict.fromkeys(share, self._round)
        return self.damaged
