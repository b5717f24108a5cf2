"""Erlang expressions: values in them, and the programs that evaluate them on a broker.

No name of a queue or node can become code.
"""

import base64
import json
from pathlib import Path

# `rabbitmqctl eval` does the same with four times the processor time, most of it to load itself (measured).
_EVALUATE = """
Read = fun Read(Text) -> case io:get_chars("", 65536) of
    eof -> lists:append(lists:reverse(Text)); More -> Read([More | Text]) end end,
Fail = fun(Format, Words) -> io:format(standard_error, Format, Words), halt(1) end,
Node = list_to_atom(os:getenv("RABBITMQ_NODENAME")),
net_kernel:connect_node(Node) =:= true orelse Fail("~s cannot be reached: it is down, or has another cookie", [Node]),
{ok, Tokens, _} = erl_scan:string(Read([])),
{ok, Parsed} = erl_parse:parse_exprs(Tokens),
case rpc:call(Node, erl_eval, exprs, [Parsed, []]) of
    {value, Value, _} -> io:format("~tp~n", [Value]), halt(0);
    {badrpc, Why} -> Fail("~0tp", [Why]) end."""

# A function that compiles the text of a module on the node `Compiler`, and returns {Name, Code}.
COMPILE = """fun(Compiler, Text, Timeout) ->
    Forms = fun Again([]) -> []; Again(Tokens) ->
        {Form, [Dot | Rest]} = lists:splitwith(fun(Token) -> element(1, Token) =/= dot end, Tokens),
        {ok, Parsed} = erl_parse:parse_form(Form ++ [Dot]), [Parsed | Again(Rest)] end,
    {ok, Scanned, _} = erl_scan:string(binary_to_list(Text)),
    {ok, Name, Code} = erpc:call(Compiler, compile, forms, [Forms(Scanned), [return_errors, no_ssa_opt]], Timeout),
    {Name, Code} end"""

# A broker drops a node that is silent for its own `net_ticktime`, and Erlang's default is a tick every 15 s. Four ticks
# a second suit every broker. The caller's deadline ends the wait for a silent one.
_TICKS = ("-kernel", "net_ticktime", "250", "net_tickintensity", "1000")
# For a VM with one short job beside a broker: few threads, small tables, and no spinning while it waits.
SMALL_VM = (
    *("+S", "1", "+SDcpu", "1", "+SDio", "1", "+Q", "1024", "+P", "1024"),
    *("+sbwt", "none", "+sbwtdcpu", "none", "+sbwtdio", "none"),
)


def evaluator(host: str, flags: str) -> list[str]:
    """The command that evaluates its standard input on the node in RABBITMQ_NODENAME, and prints the value.

    It gets its own name from that node, so that it needs no port, and leaves no new name behind in it. `flags` are
    those of the tools, for distribution over TLS.
    """
    name = ["-name", f"undefined@{host}"] if "." in host else ["-sname", "undefined"]
    program = " ".join(_EVALUATE.split())
    return ["erl", *SMALL_VM, "-noshell", "-boot", "start_clean", *name, *_TICKS, *flags.split(), "-eval", program]


def direct_call(node: str, expression: str) -> tuple[list[str], bytes]:
    """A command and its input that print what `evaluator` prints for a binary, at a hundredth of the cost.

    It starts no VM, and so speaks plain TCP only. It reads the cookie in HOME, and gets its own name from the node.
    """
    name = "-name" if "." in node.partition("@")[2] else "-sname"
    printing = rf'io:put_chars(["<<\"", begin {expression.removesuffix(".")} end, "\">>\n"]).'
    return ["erl_call", name, node, "-R", "-e", "-fetch_stdout"], f"{printing}\n".encode()


def function_in(path: Path) -> str:
    """Reads a file that holds one `fun`, as an expression that can be called. Comments need lines of their own.

    Call it on import: after a supervisor has given up root, its own files may be unreadable.
    """
    code = " ".join(line for line in path.read_text().splitlines() if not line.lstrip().startswith("%"))
    return f"({code.strip().removesuffix('.')})"


def quoted(text: str) -> str:
    """An Erlang string literal."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def as_json(value: object) -> str:
    """An Erlang expression whose value is `value`, JSON objects as maps and texts as binaries."""
    return f'rabbit_json:decode(base64:decode(<<"{base64.b64encode(json.dumps(value).encode()).decode()}">>))'
