"""How far ahead a worker takes tasks, and how long the leader gathers messages. Pure."""

from collections import deque

AHEAD_MAX = 100
GATHER_SECONDS_MAX = 0.05
BACKLOG_SECONDS = 0.002  # that messages may wait for each task that waits behind a slot
BUSY_RATE, BUSY_SECONDS = 50, 0.02  # above so many tasks a second they wait too, up to so long at twice that rate
WAIT_SECONDS = 1.0  # for a slot, before it is given back
NO_ROOM = "this worker has no free slot"


def ahead(ended_at: deque[float], now: float, most: int = AHEAD_MAX) -> int:
    """How many tasks a worker takes beyond its slots, by the times at which its last ones ended.

    Half of what it ends within `WAIT_SECONDS`, so that each gets its turn in time.
    """
    while ended_at and now - ended_at[0] > WAIT_SECONDS:
        ended_at.popleft()
    return min((len(ended_at) + 1) // 2, most)


def gather_seconds(held: int, slots: int, rate: int) -> float:
    """How long the leader may let messages wait for others, by the tasks that are held and ended within a second.

    Its round costs nearly the same for one message as for many.
    """
    backlog = max(0, held // slots - 2) if slots else 0
    return min(GATHER_SECONDS_MAX, max(BACKLOG_SECONDS * backlog, BUSY_SECONDS * min(1.0, rate / BUSY_RATE - 1)))
