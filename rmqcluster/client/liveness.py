"""Decides when to ping a server and when to give it up. Pure: the caller passes the time.

An AMQP heartbeat timeout is the same in both directions. It must be long, or the broker drops a client that is only
busy. So the client pings, which shows a hung broker or a dead link much sooner.
"""

import math

from rmqcluster.client.server import ConnectionTimeouts

PING_SECONDS = 1.0
TICK_SECONDS = 0.1


class Liveness:
    """What is known about one open connection."""

    def __init__(self, timeouts: ConnectionTimeouts) -> None:
        self._timeouts = timeouts
        self.read_until = -math.inf  # the broker has read all that was sent before this time
        self._pinged_at = -math.inf
        self._silent_seconds = self._overdue_seconds = 0.0

    def ping(self, now: float, wanted_at: float = -math.inf) -> bool:
        """Whether to send a ping now: one at a time, every second, and one after `wanted_at`."""
        if self.read_until < self._pinged_at or (now < self._pinged_at + PING_SECONDS and wanted_at < self._pinged_at):
            return False
        self._pinged_at = now
        return True

    def pong(self) -> None:
        self.read_until = self._pinged_at

    def tick(self, seconds: float, *, heard: bool, can_answer: bool) -> str:
        """Why the server is given up, or "". While it cannot answer a ping, its heartbeats are enough."""
        seconds = min(seconds, 2 * TICK_SECONDS)  # a thread that could not run has not listened
        self._silent_seconds = 0.0 if heard else self._silent_seconds + seconds
        self._overdue_seconds = self._overdue_seconds + seconds if can_answer and not heard else 0.0
        limit = self._timeouts.silence_seconds
        if self._overdue_seconds > limit or self._silent_seconds > limit + self._timeouts.heartbeat_seconds:
            return f"silent for {self._silent_seconds:.1f} s"
        return ""
