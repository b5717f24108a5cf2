"""The Python side of the *mover*, our Erlang module that moves messages between queues inside a broker.

Each call of `erlang/conversion/rmqcluster_mover.erl` moves messages for a few seconds, which is called a *slice*. The
broker ends a slice cleanly even if the command is killed.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

from rmqcluster.base.text import printable
from rmqcluster.broker.node import broker_code

# How long a caller waits for the broker to answer one call; not how long a slice lasts. A slice moves messages for
# 3 s, but may also have to wait several times, for up to 20 s each, for a queue to answer.
SLICE_SECONDS = 120.0


@dataclass(frozen=True, slots=True)
class MoveSlice:
    """What one slice has moved, and whether the move can go on."""

    messages: int
    bytes: int  # the size of their bodies
    left: int  # how many messages remain to be moved, which is the limit for the next slice
    # Why the move cannot go on, or None if it can:
    # - full: the target is full, or has no majority
    # - missing: a queue is gone, or does not answer
    # - alarm: a member is at or close to its memory or disk alarm, or its free disk space is unknown
    # - locked: another command or consumer takes the source's messages
    # - silent: the target does not confirm messages, or a member does not say how far it is from its alarms
    # - refused: the target cannot store the next message
    stop_code: str | None = None
    stop_words: str = ""  # that reason as text for the operator

    @classmethod
    def of(cls, answer: Mapping[str, Any]) -> Self:
        """Parse the mover's answer."""
        stop = answer["stop"] or {"code": None, "words": ""}
        return cls(answer["messages"], answer["bytes"], answer["left"], stop["code"], printable(stop["words"]))


def expression(vhost: str, source: str, target: str, limit: int | None) -> str:
    """Return the Erlang expression that moves one slice from the queue `source` to `target`.

    If `limit` is None, the limit is the number of messages that are waiting now.
    """
    return broker_code.call("rmqcluster_mover", {"vhost": vhost, "source": source, "target": target, "limit": limit})
