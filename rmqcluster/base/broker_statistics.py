"""Reads the management API while its statistics hang, which they can do on a broker that serves its clients well.

One member's statistics hold up those of all members. A request with `disable_stats` does not touch them.

A timeout cannot tell a hang from a long list or a busy broker. So a late request is compared with two others: one for
very few statistics, and the same request without any.
"""

import time
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from typing import TypeVar

from rmqcluster.base.parallel import begin
from rmqcluster.errors import BrokerUnavailable

Answer = TypeVar("Answer")

FEW_STATISTICS = "/api/nodes?columns=name"  # needs those of every member, but none of any queue or client
LATE_SECONDS = 0.5  # a request that is answered sooner is the only one
PATIENCE_SECONDS = 1.0  # for FEW_STATISTICS
SLOWNESS_FACTOR = 5  # The second wait for them grows by so many times the duration of the answer without statistics.


def without_statistics(path: str) -> str:
    """Return the path that gives the same rows, with only those columns that need no statistics."""
    return f"{path}{'&' if '?' in path else '?'}disable_stats=true"


def read_despite_statistics(ask: Callable[[str], Answer], path: str) -> tuple[Answer, bool]:
    """Read `path` with `ask`, or else without statistics. Return the answer, and whether it has them.

    The statistics are blamed only if they are missing both before and after an answer without them. A single failure
    may have been the broker's, and may have passed. If no answer comes at all, the first BrokerUnavailable is raised.

    `ask` is called on several threads at once, and such a call may outlast this one. So it needs a timeout of its own.
    """
    request = begin(ask, path)
    if _succeeds(request, ask, PATIENCE_SECONDS):
        return request.result(), True
    began_at = time.monotonic()
    try:
        plain_answer = ask(without_statistics(path))
    except BrokerUnavailable:
        wait([request])
    else:
        plain_seconds = time.monotonic() - began_at
        if _has_failed(request):
            request = begin(ask, path)
        if not _succeeds(request, ask, PATIENCE_SECONDS + SLOWNESS_FACTOR * plain_seconds):
            return plain_answer, False
    return request.result(), True


def _succeeds(request: Future[Answer], ask: Callable[[str], Answer], patience_seconds: float) -> bool:
    """Wait for a request, but give up if not even FEW_STATISTICS come within `patience_seconds`."""
    if not wait([request], LATE_SECONDS).done and (
        wait([request, begin(ask, FEW_STATISTICS)], patience_seconds, FIRST_COMPLETED).done
    ):
        wait([request])
    return request.done() and not _has_failed(request)


def _has_failed(request: Future[Answer]) -> bool:
    return request.done() and isinstance(request.exception(), BrokerUnavailable)
