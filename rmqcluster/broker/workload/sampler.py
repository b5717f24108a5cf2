"""Takes a sample of the workload through this member's broker, with the Erlang modules in `meter/`."""

import hashlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.workload.answer import parse
from rmqcluster.core.workload import intended
from rmqcluster.core.workload.sample import Sample
from rmqcluster.errors import CommandFailed

SAMPLE_SECONDS = 20.0  # 12 s for members that hang, and the tool itself
LOAD_SECONDS = 60.0
_MODULES = "rmqcluster_meter"
# Read at once: after a supervisor has given up root, its own files may be unreadable.
_SOURCES = [path.read_text() for path in sorted((Path(__file__).parent / "meter").glob("*.erl"))]
# Each release has modules of its own: replacing code would kill a queue that is running the old one.
_PREFIX = f"{_MODULES}_{hashlib.sha256(''.join(_SOURCES).encode()).hexdigest()[:8]}"

_TAKE = """
base64:encode(iolist_to_binary(rabbit_json:encode(case erlang:module_loaded(%(prefix)s_sample) of
    true -> %(prefix)s_sample:take(%(options)s); false -> null end)))."""

# One broker compiles for all. Another compiles for itself only if its Erlang is too old for that code.
_LOAD = """
Forms = fun Again([]) -> []; Again(Tokens) ->
    {Form, [Dot | Rest]} = lists:splitwith(fun(Token) -> element(1, Token) =/= dot end, Tokens),
    {ok, Parsed} = erl_parse:parse_form(Form ++ [Dot]), [Parsed | Again(Rest)] end,
Compile = fun(Node) -> [begin
    {ok, Tokens, _} = erl_scan:string(binary_to_list(Source)),
    {ok, Name, Code} = erpc:call(Node, compile, forms, [Forms(Tokens), [return_errors, no_ssa_opt]], 20000),
    {Name, "", Code} end || Source <- %(sources)s] end,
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
        expression = _TAKE % {"prefix": _PREFIX, "options": options}
        answer = self._read_json(expression, deadline_seconds=SAMPLE_SECONDS)
        if answer is None:
            self._load()
            answer = self._read_json(expression, deadline_seconds=SAMPLE_SECONDS)
        try:
            sample = parse(answer)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            why = type(error).__name__  # its text may quote the name of an account
            raise CommandFailed(
                f"the broker of {self._node} reported its workload in an unknown form ({why})"
            ) from error
        if answer.get("lacking_code"):
            self._load()
        return sample

    def _load(self) -> None:
        sources = [source.replace(_MODULES, _PREFIX) for source in _SOURCES]
        self._read_json(_LOAD % {"prefix": _PREFIX, "sources": as_json(sources)}, deadline_seconds=LOAD_SECONDS)
