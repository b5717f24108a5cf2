"""Reads the management API while its statistics hang, which they can do on a broker that serves its clients well.

One member's statistics hold up those of all members. A request with `disable_stats` does not touch them.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from rmqcluster.errors import BrokerUnavailable

Answer = TypeVar("Answer")


def without_statistics(path: str) -> str:
    """Return the path that gives the same rows, with only those columns that need no statistics."""
    return f"{path}{'&' if '?' in path else '?'}disable_stats=true"


def read_despite_statistics(ask: Callable[[str], Answer], path: str) -> tuple[Answer, bool]:
    """Read `path` with `ask`, or else without statistics. Return the answer, and whether it has them.

    The statistics are blamed only if they fail both before and after an answer without them. A single failure may have
    been the broker's, and may have passed. If no answer comes at all, the first BrokerUnavailable is raised.
    """
    try:
        return ask(path), True
    except BrokerUnavailable as first_error:
        try:
            plain_answer = ask(without_statistics(path))
        except BrokerUnavailable:
            raise first_error from first_error.__cause__
    with suppress(BrokerUnavailable):
        return ask(path), True
    return plain_answer, False
