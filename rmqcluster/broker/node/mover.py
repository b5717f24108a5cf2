"""The Python side of the *mover*, our Erlang module that moves messages between queues inside a broker.

Each call of `erlang/conversion/rmqcluster_mover.erl` moves messages for a few seconds, which is called a *slice*. The
broker ends a slice cleanly even if the command is killed.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

from rmqcluster.base.text import printable
from rmqcluster.broker.node import broker_code

SLICE_SECONDS = 120.0  # the timeout of a slice, which moves for 3 s and then has several waits of 20 s


@dataclass(frozen=True, slots=True)
class MoveSlice:
    """What one slice has moved, and whether the move can go on."""

    messages: int
    bytes: int  # the size of their bodies
    left: int  # how many messages remain to be moved, which is the limit for the next slice
    stop_code: str | None = None  # why it cannot go on: full, missing, alarm, locked, silent or refused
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
