"""Binds queues, and remembers for a moment to which exchanges.

With Khepri, a binding is confirmed before every member has applied it. Until then another member returns what is
published to it, and only time distinguishes that from a message that no queue will ever take.
"""

import math
import time

from pika.adapters.blocking_connection import BlockingChannel

SPREAD_SECONDS = 5.0

_bound_at: dict[str, float] = {}  # by exchange, for all threads of this process


def bind(channel: BlockingChannel, queue: str, exchange: str, routing_key: str | None = None) -> None:
    channel.queue_bind(queue, exchange, routing_key)
    now = _bound_at[exchange] = time.monotonic()
    for name in list(_bound_at):
        if not may_be_spreading(name, now):
            _bound_at.pop(name, None)


def may_be_spreading(exchange: str, now: float) -> bool:
    """Has this process bound a queue to it so recently that a member may not know yet?"""
    return now < _bound_at.get(exchange, -math.inf) + SPREAD_SECONDS
