"""Takes a sample of the workload through this member's broker, with the Erlang modules in `meter/`."""

import hashlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

from rmqcluster.broker.erlang import COMPILE, as_json
from rmqcluster.broker.workload.answer import parse
from rmqcluster.cluster.core.workload import intended
from rmqcluster.cluster.core.workload.sample import Sample
from rmqcluster.errors import CommandFailed

SAMPLE_SECONDS = 20.0  # 13 s for members that hang, and the tool itself
LOAD_SECONDS = 60.0
_MODULES = "rmqcluster_meter"
# Read at once: after a supervisor has given up root, its own files may be unreadable.
_SOURCES = [path.read_text() for path in sorted((Path(__file__).parent / "meter").glob("*.erl"))]
# Each release has modules of its own: replacing code would kill a queue that is running the old one.
_PREFIX = f"{_MODULES}_{hashlib.sha256(''.join(_SOURCES).encode()).hexdigest()[:8]}"

_TAKE = """
Loaded = erpc:multicall(%(nodes)s, erlang, module_loaded, [%(prefix)s_sample], 1000),
base64:encode(iolist_to_binary(rabbit_json:encode(case lists:member({ok, false}, Loaded) of
    false -> %(prefix)s_sample:take(%(options)s); true -> null end)))."""

# One broker compiles for all. Another compiles for itself only if its Erlang is too old for that code.
_LOAD = """
CompileOn = %(compile)s,
Compile = fun(Node) ->
    [{Name, "", Code} || Source <- %(sources)s, {Name, Code} <- [CompileOn(Node, Source, 20000)]] end,
Load = fun(Node, Modules) ->
    ok = erpc:call(Node, code, atomic_load, [Modules], 5000),
    ok = erpc:call(Node, persistent_term, put, [%(prefix)s, Modules], 5000) end,
Nodes = [node() | nodes()],
Kept = lists:zip(Nodes, erpc:multicall(Nodes, persistent_term, get, [%(prefix)s, none], 5000)),
Compiled = case [Modules || {_, {ok, [_ | _] = Modules}} <- Kept] of [] -> Compile(node()); [First | _] -> First end,
[(catch Load(Node, Compiled)) =:= ok orelse (catch Load(Node, Compile(Node))) || {Node, {ok, none}} <- Kept],
base64:encode(<<"null">>)."""


class Sampler:
    def __init__(self, read_json: Callable[..., Any], node: str) -> None:
        self._read_json, self._node = read_json, node

    def take(self, weigh_queues: bool) -> Sample:
        """`weigh_queues` also measures the files of every queue. Raises CommandFailed."""
        options = as_json({"weigh_queues": weigh_queues, "mark": intended.PARAMETER})
        # A member that has restarted gets the code first, or it would count as silent.
        answer = self._take_if_loaded("[node() | nodes()]", options)
        if answer is None:
            self._load()
            answer = self._take_if_loaded("[node()]", options)
        try:
            return parse(answer)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            why = type(error).__name__  # its text may quote the name of an account
            raise CommandFailed(
                f"the broker of {self._node} reported its workload in an unknown form ({why})"
            ) from error

    def _take_if_loaded(self, nodes: str, options: str) -> Any:
        expression = _TAKE % {"prefix": _PREFIX, "nodes": nodes, "options": options}
        return self._read_json(expression, deadline_seconds=SAMPLE_SECONDS)

    def _load(self) -> None:
        sources = [source.replace(_MODULES, _PREFIX) for source in _SOURCES]
        expression = _LOAD % {"prefix": _PREFIX, "compile": COMPILE, "sources": as_json(sources)}
        self._read_json(expression, deadline_seconds=LOAD_SECONDS)
