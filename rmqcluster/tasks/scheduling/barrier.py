"""When silence means that a worker is lost. Pure.

The leader sends a marker through its own inbox. Once that is back, all that workers sent before has been read.
"""

from collections.abc import Callable

from rmqcluster.tasks.protocol.messages import BarrierMarker

MARKER_SECONDS = 10.0  # until another one is sent
PROMPT_SECONDS = 2.0  # a marker that takes longer was held up, and the workers may have been, too
RECONNECT_SECONDS = 15.0  # that they get then


class Barrier:
    """For as long as some lease is overdue. Times are seconds of any clock that only goes forward."""

    def __init__(self, now: float, token: Callable[[], str]) -> None:
        self._token, self._began_at, self._send_at = token, now, now
        self._sent: dict[BarrierMarker, float] = {}
        self._has_waited = False

    def markers(self, now: float) -> list[BarrierMarker]:
        """The one to send now, if any."""
        if now < self._send_at:
            return []
        self._sent, self._send_at = {BarrierMarker(self._token()): now}, now + MARKER_SECONDS
        return list(self._sent)

    def passed(self, marker: BarrierMarker, now: float) -> float | None:
        """The time up to which every living worker has been heard; None if this marker does not prove one."""
        sent_at = self._sent.pop(marker, None)
        if sent_at is not None and now - self._began_at > PROMPT_SECONDS and not self._has_waited:
            self._has_waited, self._send_at = True, now + RECONNECT_SECONDS  # once: an inbox may always be slow
            return None
        return sent_at
