"""When a risk is worth a notification, a reminder or an all-clear. Pure.

A risk outlasts the history and the supervisors, so each member keeps what the receiver was told, in Unix seconds.
"""

import json
from contextlib import suppress
from typing import NamedTuple

from rmqcluster.base.strict_json import parse_json
from rmqcluster.cluster.core.risks import DAY_SECONDS, Risk, RiskKind

STEADY_SECONDS = 70.0  # each member reads its certificates once a minute, and one message should name them all
RISK_TOPICS = {f"risk:{kind}": kind for kind in RiskKind}


class _Told(NamedTuple):
    at: int
    is_open: bool


class Reminders:
    """`saved` is from `as_text`. Damage to it costs a duplicate or an all-clear."""

    def __init__(self, saved: str = "") -> None:
        self._told: dict[str, _Told] = {}
        self._due_since: dict[str, tuple[bool, float]] = {}
        with suppress(ValueError, TypeError, AttributeError, OverflowError):
            self._told = {topic: _Told(int(at), bool(is_open)) for topic, (at, is_open) in parse_json(saved).items()}

    def as_text(self) -> str:
        return json.dumps(self._told)

    def note_told(self, topic: str, unix_seconds: float, *, is_open: bool) -> None:
        """A member that starts reads old receipts again, so the later one counts."""
        if topic not in self._told or unix_seconds >= self._told[topic].at:
            self._told[topic] = _Told(int(unix_seconds), is_open)

    def is_news(self, now: float, unix_seconds: float, topic: str, risk: Risk | None) -> bool:
        """Call it at every look that can judge the risk. `now` is monotonic."""
        told = self._told.get(topic, _Told(0, False))
        if told.at > unix_seconds:  # a clock that was ahead must not silence the reminders
            told = self._told[topic] = _Told(int(unix_seconds), told.is_open)
        is_open = risk is not None
        is_forgotten = risk is not None and unix_seconds - told.at >= risk.reminder_days * DAY_SECONDS
        if is_open == told.is_open and not is_forgotten:
            self._due_since.pop(topic, None)
            return False
        if topic not in self._due_since or self._due_since[topic][0] != is_open:
            self._due_since[topic] = (is_open, now)
        return now - self._due_since[topic][1] >= STEADY_SECONDS
