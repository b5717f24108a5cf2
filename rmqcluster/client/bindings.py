"""Binds queues, and remembers for a few seconds to which exchanges this process has bound one.

With Khepri, a binding is confirmed before every member has applied it. Until then, another member returns the messages
that the binding should route. Only time distinguishes that from a message that no queue will ever take, so a
`Publisher` retries a returned message if its exchange was bound recently.
"""

import math
import time

from pika.adapters.blocking_connection import BlockingChannel

SPREAD_SECONDS = 5.0  # how long a new binding may take to reach every member

_bound_at: dict[str, float] = {}  # the time of each exchange's latest binding; all threads share this


def bind(channel: BlockingChannel, queue: str, exchange: str, routing_key: str | None = None) -> None:
    """Bind a queue to an exchange, and record the time for `may_be_spreading`."""
    channel.queue_bind(queue, exchange, routing_key)
    now = _bound_at[exchange] = time.monotonic()
    for name in list(_bound_at):
        if not may_be_spreading(name, now):
            _bound_at.pop(name, None)


def may_be_spreading(exchange: str, now: float) -> bool:
    """Tell whether this process has bound a queue to `exchange` so recently that a member may not know it yet."""
    return now < _bound_at.get(exchange, -math.inf) + SPREAD_SECONDS
