"""Calls the Erlang modules in `erlang/conversion/` inside a broker."""

from collections.abc import Callable
from functools import cache
from typing import Any

from rmqcluster.broker.erlang import COMPILE, as_json, function, json_call, modules_in, quoted
from rmqcluster.cluster.core.queues import room

Evaluate = Callable[[str, str, float], Any]  # node, expression, seconds

_CALL = function("conversion/run")

# The mover judges room by the values that a conversion's plan uses.
_ROOM = f"""
-module(rmqcluster_room).
-export([margin_bytes/0, reserve/0, allow_unknown_disk/0, unknown_disk_remedy/0]).
margin_bytes() -> {room.MOVER_MARGIN_BYTES}.
reserve() -> {room.RESERVE}.
allow_unknown_disk() -> '{room.ALLOW_UNKNOWN_DISK}'.
unknown_disk_remedy() -> {quoted(room.UNKNOWN_DISK_REMEDY)}.
"""


def call(module: str, *arguments: object) -> str:
    """The expression for the `run` function of that module. Arguments and result are JSON."""
    return json_call(_CALL, COMPILE, as_json(_sources()), as_json(module), as_json(arguments))


@cache
def _sources() -> list[str]:
    """Always all of them: loading another set would replace the code of a fence that is up."""
    return [_ROOM, *modules_in("conversion")]
