"""When silence means that a worker is lost. Pure.

The leader sends a marker through its own inbox. Once that is back, all that workers sent before has been read.

The first marker leaves long before a lease ends. One that is sent only then may find the brokers working again after
an outage, and overtake the reports that the outage has held up.
"""

import math
from collections.abc import Callable

from rmqcluster.tasks.protocol.messages import BarrierMarker

SUSPECT_SECONDS = 5.0  # without a report, until the first marker
MARKER_SECONDS = 10.0  # until another one is sent
PROMPT_SECONDS = 2.0  # a marker that takes longer was held up, and the workers may have been, too
RECONNECT_SECONDS = 15.0  # that they get then


class Barrier:
    """For as long as the worker of some task is suspect. Times are seconds of any clock that only goes forward."""

    def __init__(self, now: float, token: Callable[[], str]) -> None:
        self._token = token
        self._send_at = now
        self._awaited_since = math.inf  # when the first marker that has not come back was sent
        self._sent: dict[BarrierMarker, float] = {}
        self._has_passed = False
        self._has_waited = False

    def markers(self, now: float, *, is_overdue: bool) -> list[BarrierMarker]:
        """The one to send now, if any. Once one has come back, the next waits until a lease `is_overdue`."""
        if now < self._send_at or (self._has_passed and not is_overdue):
            return []
        self._sent = {BarrierMarker(self._token()): now}
        self._send_at = now + MARKER_SECONDS
        self._awaited_since = min(self._awaited_since, now)
        return list(self._sent)

    def passed(self, marker: BarrierMarker, now: float) -> float | None:
        """The time up to which every living worker has been heard; None if this marker does not prove one."""
        sent_at = self._sent.pop(marker, None)
        if sent_at is None:
            return None
        was_held_up = now - self._awaited_since > PROMPT_SECONDS
        self._awaited_since = math.inf
        self._has_passed = True
        if was_held_up and not self._has_waited:  # once: an inbox may always be slow
            self._has_waited = True
            self._send_at = now + RECONNECT_SECONDS
            return None
        self._send_at = now
        return sent_at
