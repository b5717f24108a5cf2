"""Two rules that trade latency for throughput when tasks are short. This module does no I/O.

A worker takes tasks *ahead*, beyond its free slots, so that a slot need not wait for the scheduler. The leading
scheduler *gathers* messages for a moment, so that one transaction records many.
"""

from collections import deque

AHEAD_MAX = 100  # the most tasks that a worker takes beyond its slots
GATHER_SECONDS_MAX = 0.05
BACKLOG_SECONDS = 0.002  # how much longer messages may wait for each task, after the first, queued behind a slot
BUSY_RATE = 50  # above this many tasks a second, messages wait even without a backlog
BUSY_SECONDS = 0.02  # how long they wait at twice that rate or more
WAIT_SECONDS = 1.0  # how long a claimed task may wait for a slot before it is given back
NO_ROOM = "this worker has no free slot"


def ahead(ended_at: deque[float], now: float, most: int = AHEAD_MAX) -> int:
    """Return how many tasks a worker may take beyond its slots, given the times at which its last tasks ended.

    That is half of the number that ended within `WAIT_SECONDS`, rounded up and at most `most`, so that each is likely
    to get a slot in time. Older times are removed from `ended_at`.
    """
    while ended_at and now - ended_at[0] > WAIT_SECONDS:
        ended_at.popleft()
    return min((len(ended_at) + 1) // 2, most)


def gather_seconds(held: int, slots: int, rate: int) -> float:
    """Return how long the leader may let messages wait, so that it handles more of them in one round.

    A round costs nearly the same for one message as for many. `held` is the number of tasks that are offered or
    running, `slots` that of all workers' slots, and `rate` that of the tasks which ended within the last second.
    """
    backlog = max(0, held // slots - 2) if slots else 0
    for_backlog = BACKLOG_SECONDS * backlog
    for_rate = BUSY_SECONDS * min(1.0, rate / BUSY_RATE - 1)
    return min(GATHER_SECONDS_MAX, max(for_backlog, for_rate))
