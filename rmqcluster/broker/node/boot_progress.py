"""Tells a slow boot from a stuck one by the broker's output: a stuck broker is silent, or repeats itself."""

import re

KINDS_MAX = 2000  # after this many kinds of lines, further ones no longer count as progress
_WORD_WITH_DIGIT = re.compile(r"[0-9]")  # such as times, process ids and counts of attempts


class BootProgress:
    """Tracks one boot. `at` is the time at which the broker last wrote a new kind of line.

    Two lines are of the same kind if they differ only in words that contain a digit.
    """

    def __init__(self) -> None:
        self.at = 0.0
        self._kinds: set[int] = set()

    def hear(self, line: str, now: float) -> None:
        """Note a line that the broker wrote at the time `now`."""
        kind = hash(tuple(word for word in line.split() if not _WORD_WITH_DIGIT.search(word)))
        if kind not in self._kinds and len(self._kinds) < KINDS_MAX:
            self._kinds.add(kind)
            self.at = now
