"""Tells a slow boot from one that is stuck, which is silent or repeats itself."""

import re

KINDS_MAX = 2000
_WORD_WITH_DIGIT = re.compile(r"[0-9]")  # times, process ids, counts of attempts


class BootProgress:
    """`at` is when the broker last wrote a kind of line that it had not written before."""

    def __init__(self) -> None:
        self.at = 0.0
        self._kinds: set[int] = set()

    def hear(self, line: str, now: float) -> None:
        kind = hash(tuple(word for word in line.split() if not _WORD_WITH_DIGIT.search(word)))
        if kind not in self._kinds and len(self._kinds) < KINDS_MAX:
            self._kinds.add(kind)
            self.at = now
