"""Decides when to ping a server, and when to give up on a silent one. It reads no clock: the caller passes the time.

AMQP's heartbeat timeout is the same in both directions. It must be long, or the broker would drop a client that is only
busy. So the client also pings, which reveals a hung broker or a dead link much sooner.

Leaving a server requeues a consumer's messages and deletes the queue of a bus, so those clients wait for the whole
*grace period*. Here that means `grace_seconds`, 15 s by default, and not the cluster's grace period. A publisher risks
only a duplicate, so it *leaves early*, after `silence_seconds`, unless its `Departures` are frequent.
"""

import math
from collections import deque

from rmqcluster.client.server import ConnectionTimeouts

PING_SECONDS = 1.0
TICK_SECONDS = 0.1  # how often a connection calls `Liveness.tick`
# One failure can make a client leave two servers: the lost member, and then one that is still waiting for the
# lost one.
DEPARTURES_MAX = 2
DEPARTURES_SECONDS = 30.0


class Departures:
    """The times at which a client last left a server.

    If it keeps leaving, all servers are slow, and sending its messages again would only add to their load.
    """

    def __init__(self) -> None:
        self._left_at: deque[float] = deque(maxlen=DEPARTURES_MAX)

    def add(self, now: float) -> None:
        self._left_at.append(now)

    def are_frequent(self, now: float) -> bool:
        """Tell whether the client has left `DEPARTURES_MAX` servers within the last `DEPARTURES_SECONDS`."""
        return len(self._left_at) == DEPARTURES_MAX and now - self._left_at[0] < DEPARTURES_SECONDS


class Liveness:
    """Tracks the pings of one open connection, and how long its server has been silent."""

    def __init__(self, timeouts: ConnectionTimeouts) -> None:
        self._timeouts = timeouts
        self.read_until = -math.inf  # The broker has read everything that was sent before this time.
        self._pinged_at = -math.inf
        self._silent_seconds = 0.0  # since anything was received
        self._overdue_seconds = 0.0  # the same, but only since the server has been able to answer pings

    def ping(self, now: float, wanted_at: float = -math.inf) -> bool:
        """Tell whether to send a ping now, and if so, record that it is being sent.

        Only one ping is outstanding at a time. The next is due after a second, or at once if none was sent after
        `wanted_at`.
        """
        awaits_answer = self.read_until < self._pinged_at
        is_too_soon = now < self._pinged_at + PING_SECONDS and wanted_at < self._pinged_at
        if awaits_answer or is_too_soon:
            return False
        self._pinged_at = now
        return True

    def pong(self) -> None:
        """Record that the server has answered the outstanding ping."""
        self.read_until = self._pinged_at

    @property
    def is_overdue(self) -> bool:
        """Whether the server has been silent for longer than a publisher would wait."""
        return self._overdue_seconds > self._timeouts.silence_seconds

    def tick(self, seconds: float, *, heard: bool, can_answer: bool, leaves_early: bool = False) -> str:
        """Record that `seconds` have passed. Return the reason for giving up on the server, or "" to stay.

        `heard` says whether any bytes arrived in that time. `can_answer` is false while the server cannot answer pings,
        as during an alarm. It then only has to keep sending AMQP heartbeats.
        """
        seconds = min(seconds, 2 * TICK_SECONDS)  # Time in which this thread could not run is not the server's silence.
        self._silent_seconds = 0.0 if heard else self._silent_seconds + seconds
        self._overdue_seconds = self._overdue_seconds + seconds if can_answer and not heard else 0.0
        timeouts = self._timeouts
        limit = timeouts.silence_seconds if leaves_early else timeouts.grace_seconds
        heartbeat_limit = max(limit, timeouts.silence_seconds + timeouts.heartbeat_seconds)
        if self._overdue_seconds > limit or self._silent_seconds > heartbeat_limit:
            return f"silent for {self._silent_seconds:.1f} s"
        return ""
