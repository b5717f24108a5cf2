"""Decides when to ping a server and when to give it up. Pure: the caller passes the time.

An AMQP heartbeat timeout is the same in both directions. It must be long, or the broker drops a client that is only
busy. So the client pings, which shows a hung broker or a dead link much sooner.

Leaving returns a consumer's messages and deletes the queue of a bus, so those wait out a grace period. A publisher
risks only a duplicate, and leaves early.
"""

import math
from collections import deque

from rmqcluster.client.server import ConnectionTimeouts

PING_SECONDS = 1.0
TICK_SECONDS = 0.1
DEPARTURES_MAX = 2  # one from a lost member, and one from a member that still waits for the lost one
DEPARTURES_SECONDS = 30.0


class Departures:
    """When a client last left servers. If it keeps leaving, all are slow, and sending again only adds to their load."""

    def __init__(self) -> None:
        self._left_at: deque[float] = deque(maxlen=DEPARTURES_MAX)

    def add(self, now: float) -> None:
        self._left_at.append(now)

    def are_frequent(self, now: float) -> bool:
        return len(self._left_at) == DEPARTURES_MAX and now - self._left_at[0] < DEPARTURES_SECONDS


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

    @property
    def is_overdue(self) -> bool:
        """Has the server been silent for longer than a publisher would wait?"""
        return self._overdue_seconds > self._timeouts.silence_seconds

    def tick(self, seconds: float, *, heard: bool, can_answer: bool, leaves_early: bool = False) -> str:
        """Why the server is given up, or "". While it cannot answer a ping, its heartbeats are enough."""
        seconds = min(seconds, 2 * TICK_SECONDS)  # a thread that could not run has not listened
        self._silent_seconds = 0.0 if heard else self._silent_seconds + seconds
        self._overdue_seconds = self._overdue_seconds + seconds if can_answer and not heard else 0.0
        timeouts = self._timeouts
        limit = timeouts.silence_seconds if leaves_early else timeouts.grace_seconds
        heartbeat_limit = max(limit, timeouts.silence_seconds + timeouts.heartbeat_seconds)
        if self._overdue_seconds > limit or self._silent_seconds > heartbeat_limit:
            return f"silent for {self._silent_seconds:.1f} s"
        return ""
