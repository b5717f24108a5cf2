"""Builds the Erlang expression that loads our modules from `erlang/conversion/` into a broker, and calls one.

Those modules convert queues and move messages. `conversion_steps.py` and `mover.py` are their Python side.
"""

from collections.abc import Callable
from typing import Any

from rmqcluster.broker.erlang import as_json, json_answer, quoted
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.queues import room

Evaluate = Callable[[str, str, float], Any]  # takes a node, an expression and a timeout; returns the JSON result

# A generated module that gives the Erlang code our limits for free disk space, so that the mover judges room by
# the same values as a conversion's plan.
_ROOM = f"""
-module(rmqcluster_room).
-export([margin_bytes/0, reserve/0, allow_unknown_disk/0, unknown_disk_remedy/0]).
margin_bytes() -> {room.MOVER_MARGIN_BYTES}.
reserve() -> {room.RESERVE}.
allow_unknown_disk() -> <<"{room.ALLOW_UNKNOWN_DISK}">>.
unknown_disk_remedy() -> {quoted(room.UNKNOWN_DISK_REMEDY)}.
"""
MODULES = Modules("rmqcluster_conversion", generated=[_ROOM])


def call(module: str, *arguments: object) -> str:
    """Return the expression that calls the function `run` of this Erlang module. Arguments and result are JSON."""
    return json_answer(MODULES.run(f"apply({module}, run, {as_json(arguments)})"))
