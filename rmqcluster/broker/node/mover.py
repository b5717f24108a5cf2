"""What the mover inside the brokers (`erlang/conversion/rmqcluster_mover.erl`) is asked, and what it answers."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Self

from rmqcluster.base.text import printable
from rmqcluster.broker.node import broker_code

SLICE_SECONDS = 120.0  # a slice moves for 3 s, and then has several waits of 20 s


@dataclass(frozen=True, slots=True)
class MoveSlice:
    """A few seconds of a move. The broker ends it in order even if the command is killed."""

    messages: int
    bytes: int  # of their bodies
    left: int  # the limit with which to go on
    stop_code: str | None = None  # why it cannot go on: full, missing, alarm, locked, silent or refused
    stop_words: str = ""

    @classmethod
    def of(cls, answer: Mapping[str, Any]) -> Self:
        stop = answer["stop"] or {"code": None, "words": ""}
        return cls(answer["messages"], answer["bytes"], answer["left"], stop["code"], printable(stop["words"]))


def expression(vhost: str, source: str, target: str, limit: int | None) -> str:
    """For one slice. Without a `limit`, of all that wait now."""
    return broker_code.call("rmqcluster_mover", {"vhost": vhost, "source": source, "target": target, "limit": limit})
