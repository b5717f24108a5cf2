"""Decides when a risk is worth a notification, a reminder or an all-clear. The code is pure.

A *risk*, such as an expiring certificate or an overdue backup, can outlast both the history and any supervisor process.
So each member saves on its disk what the receiver was last told, with the time in Unix seconds.
"""

import json
from contextlib import suppress
from typing import NamedTuple

from rmqcluster.base.strict_json import parse_json
from rmqcluster.cluster.core.risks import DAY_SECONDS, Risk, RiskKind

# News about a risk has to hold this long before it is sent. Each member reads its certificates once a minute, and
# one message should name them all.
STEADY_SECONDS = 70.0
# Each kind of risk is one topic in the outbox and in its receipts.
RISK_TOPICS = {f"risk:{kind}": kind for kind in RiskKind}
# How long an all-clear has to hold instead. A busy queue is often empty for some inspections, and delay queues come and
# go, so each such gap would end the risk and begin it again.
ENDING_SECONDS = {f"risk:{RiskKind.SINGLE_COPIES}": 3600.0}


class _Told(NamedTuple):
    """The last notification about one risk."""

    at: int  # Unix seconds
    is_open: bool  # True for a warning or a reminder, and False for an all-clear


class Reminders:
    """Remembers what the receiver was last told about each risk.

    `saved` is an earlier result of `as_text`. If it is damaged it is ignored, which at worst causes a duplicate or
    loses an all-clear.
    """

    def __init__(self, saved: str = "") -> None:
        self._told: dict[str, _Told] = {}
        # For each topic with unsent news: whether the risk exists, and since which monotonic time that has been news.
        self._due_since: dict[str, tuple[bool, float]] = {}
        with suppress(ValueError, TypeError, AttributeError, OverflowError):
            self._told = {topic: _Told(int(at), bool(is_open)) for topic, (at, is_open) in parse_json(saved).items()}

    def as_text(self) -> str:
        """Return the state as JSON, for the caller to save."""
        return json.dumps(self._told)

    def note_told(self, topic: str, unix_seconds: float, *, is_open: bool) -> None:
        """Record that the receiver was warned of a risk (`is_open`) or given the all-clear.

        Anything older than what is already recorded is ignored, because a starting member reads old receipts again.
        """
        if topic not in self._told or unix_seconds >= self._told[topic].at:
            self._told[topic] = _Told(int(unix_seconds), is_open)

    def is_news(self, now: float, unix_seconds: float, topic: str, risk: Risk | None) -> bool:
        """Tell whether a notification is due because the risk has begun, has ended or needs a reminder.

        `risk` is None if all is well. Call this at every check of the status that can judge the risk, since the news
        has to hold for `STEADY_SECONDS` or `ENDING_SECONDS`. `now` is in monotonic seconds.
        """
        last_sent = self._told.get(topic, _Told(0, False))
        # A time in the future comes from a clock that was ahead, and must not hold back the reminders.
        if last_sent.at > unix_seconds:
            last_sent = self._told[topic] = _Told(int(unix_seconds), last_sent.is_open)
        is_open = risk is not None
        needs_reminder = risk is not None and unix_seconds - last_sent.at >= risk.reminder_days * DAY_SECONDS
        if is_open == last_sent.is_open and not needs_reminder:
            self._due_since.pop(topic, None)
            return False
        if topic not in self._due_since or self._due_since[topic][0] != is_open:
            self._due_since[topic] = (is_open, now)
        steady_seconds = STEADY_SECONDS if is_open else ENDING_SECONDS.get(topic, STEADY_SECONDS)
        return now - self._due_since[topic][1] >= steady_seconds
