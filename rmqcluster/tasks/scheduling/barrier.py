"""Proves that a silent worker is really silent, and that its reports are not just stuck in a queue. It does no I/O.

The leading scheduler sends a *marker* through its own inbox queue. Once that has come back, the leader has read
everything that the workers sent before it. Only then does it take a silent worker's tasks back.

The first marker is sent long before a task's lease ends. One that was sent only at that point might find the brokers
working again after an outage, and overtake the reports that the outage has held up.
"""

import math
from collections.abc import Callable

from rmqcluster.tasks.protocol.messages import BarrierMarker

SUSPECT_SECONDS = 5.0  # how long a running task may go unreported before the first marker is sent
MARKER_SECONDS = 10.0  # how long to wait for a marker before sending another
PROMPT_SECONDS = 2.0  # a marker that takes longer was held up, and the workers' reports may have been, too
RECONNECT_SECONDS = 15.0  # the time that the workers then get to reconnect


class Barrier:
    """The markers of one period during which some running task has gone unreported.

    Times are seconds on any monotonic clock. `token` makes a random token for each marker.
    """

    def __init__(self, now: float, token: Callable[[], str]) -> None:
        self._token = token
        self._send_at = now
        self._awaited_since = math.inf  # when the first marker that has not come back was sent
        self._sent: dict[BarrierMarker, float] = {}  # the newest marker, with the time at which it was sent
        self._has_passed = False  # some marker has come back
        self._has_waited = False  # the workers have been given time to reconnect

    def markers(self, now: float, *, is_overdue: bool) -> list[BarrierMarker]:
        """Return the marker to send now, in a list that is empty if none is due.

        Once one has come back, the next is sent only when a task's lease `is_overdue`.
        """
        if now < self._send_at or (self._has_passed and not is_overdue):
            return []
        self._sent = {BarrierMarker(self._token()): now}
        self._send_at = now + MARKER_SECONDS
        self._awaited_since = min(self._awaited_since, now)
        return list(self._sent)

    def passed(self, marker: BarrierMarker, now: float) -> float | None:
        """Handle a marker that has come back, and return the time up to which every live worker has been heard.

        Returns None if this marker is not the newest. It also does for the first marker that was held up, so that the
        workers get time to reconnect. Later markers count even if they are slow.
        """
        sent_at = self._sent.pop(marker, None)
        if sent_at is None:
            return None
        was_held_up = now - self._awaited_since > PROMPT_SECONDS
        self._awaited_since = math.inf
        self._has_passed = True
        if was_held_up and not self._has_waited:  # wait only once, because the inbox may always be slow
            self._has_waited = True
            self._send_at = now + RECONNECT_SECONDS
            return None
        self._send_at = now
        return sent_at
