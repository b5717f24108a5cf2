"""Calls the Erlang modules in `conversion/` inside a broker."""

from collections.abc import Callable
from functools import cache
from importlib.resources import files
from typing import Any

from rmqcluster.broker.erlang import as_json

Evaluate = Callable[[str, str, float], Any]  # node, expression, seconds

# A broker compiles them once, and passes them on to the others.
_CALL = """
[Sources, Module, Given] = %s,
Forms = fun Again([]) -> []; Again(Tokens) ->
    {Form, [Dot | Rest]} = lists:splitwith(fun(Token) -> element(1, Token) =/= dot end, Tokens),
    {ok, Parsed} = erl_parse:parse_form(Form ++ [Dot]), [Parsed | Again(Rest)] end,
Load = fun(Source) ->
    {ok, Tokens, _} = erl_scan:string(binary_to_list(Source)),
    {ok, Name, Code} = compile:forms(Forms(Tokens), [return_errors, no_ssa_opt]),
    {module, _} = code:load_binary(Name, "", Code), {Name, Code} end,
global:trans({rmqcluster_code, self()}, fun() -> case persistent_term:get(rmqcluster_code, none) of
    {Sources, _} -> ok;
    _ -> persistent_term:put(rmqcluster_code, {Sources, lists:map(Load, Sources)}) end end, [node()]),
base64:encode(iolist_to_binary(rabbit_json:encode(apply(binary_to_atom(Module), run, Given))))."""


def call(module: str, *arguments: object) -> str:
    """The expression for the `run` function of that module. Arguments and result are JSON."""
    return _CALL % as_json([_sources(), module, arguments])


@cache
def _sources() -> list[str]:
    """Always all of them: loading another set would replace the code of a fence that is up."""
    modules = (path for path in (files(__package__) / "conversion").iterdir() if path.name.endswith(".erl"))
    return [path.read_text() for path in sorted(modules, key=lambda path: path.name)]
