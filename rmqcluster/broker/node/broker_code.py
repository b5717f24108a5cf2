"""Calls the Erlang modules in `conversion/` inside a broker."""

from collections.abc import Callable
from functools import cache
from importlib.resources import files
from typing import Any

from rmqcluster.broker.erlang import COMPILE, as_json, quoted
from rmqcluster.cluster.core.queues import room

Evaluate = Callable[[str, str, float], Any]  # node, expression, seconds

# A broker compiles them once, and passes them on to the others.
_CALL = """
[Sources, Module, Given] = %s,
CompileOn = %s,
Load = fun(Source) ->
    {Name, Code} = CompileOn(node(), Source, infinity),
    {module, _} = code:load_binary(Name, "", Code), {Name, Code} end,
global:trans({rmqcluster_code, self()}, fun() -> case persistent_term:get(rmqcluster_code, none) of
    {Sources, _} -> ok;
    _ -> persistent_term:put(rmqcluster_code, {Sources, lists:map(Load, Sources)}) end end, [node()]),
base64:encode(iolist_to_binary(rabbit_json:encode(apply(binary_to_atom(Module), run, Given))))."""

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
    return _CALL % (as_json([_sources(), module, arguments]), COMPILE)


@cache
def _sources() -> list[str]:
    """Always all of them: loading another set would replace the code of a fence that is up."""
    modules = (path for path in (files(__package__) / "conversion").iterdir() if path.name.endswith(".erl"))
    return [_ROOM, *(path.read_text() for path in sorted(modules, key=lambda path: path.name))]
