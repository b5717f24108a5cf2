"""All of rmqcluster's Erlang, the expressions that call it, and the programs that evaluate those on a broker.

A file named `rmqcluster_*.erl` is a module, which a broker compiles and keeps. Any other holds one `fun`, which is
interpreted and leaves no code behind. It gets its values, and the funs of other files, as arguments.
No name of a queue or node can become code.
"""

import base64
import json
from pathlib import Path

DIRECTORY = Path(__file__).parent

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
    program = f"{called(_EVALUATE)}."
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
    lines = map(str.strip, path.read_text().splitlines())
    code = " ".join(line for line in lines if line and not line.startswith("%"))
    return f"({code.removesuffix('.')})"


def function(name: str) -> str:
    """`function_in` for a file of this package, such as `node/facts`."""
    return function_in(DIRECTORY / f"{name}.erl")


def modules_in(directory: str) -> list[str]:
    """The sources of the modules in a directory of this package. A supervisor has to call it on import too."""
    return [path.read_text() for path in sorted((DIRECTORY / directory).glob("rmqcluster_*.erl"))]


def called(fun: str, *arguments: str | int) -> str:
    """A call of `fun`. The arguments are Erlang: give values with `as_json`, and code for other nodes with `quoted`."""
    return f"{fun}({', '.join(map(str, arguments))})"


def inlined(fun: str, *arguments: str | int) -> str:
    """As `called`, for the fun of a file, which has one clause. A comprehension binds its parameters.

    The interpreter is slower at funs within a fun: an inspection would take twice the processor time (measured).
    """
    parameters, body = fun.removeprefix("(fun(").removesuffix(")").split(") ->", 1)
    return f"hd([begin{body} || {{{parameters}}} <- [{{{', '.join(map(str, arguments))}}}]])"


def json_answer(value: str) -> str:
    """The whole expression that answers with `value`, in the form that `Ctl` reads."""
    return f"base64:encode(iolist_to_binary(rabbit_json:encode({value})))."


def json_call(fun: str, *arguments: str | int) -> str:
    """The whole expression that answers with the result of a file's `fun`."""
    return json_answer(inlined(fun, *arguments))


def asking(fun: str, seconds: float) -> str:
    """A fun that calls `fun` on the given nodes, and maps those that answered in time to their answers."""
    return f"({called(_ASKING, ON_NODES, quoted(fun), round(1000 * seconds))})"


def quoted(text: str) -> str:
    """An Erlang string literal."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def as_json(value: object) -> str:
    """An Erlang expression whose value is `value`, JSON objects as maps and texts as binaries."""
    return f'rabbit_json:decode(base64:decode(<<"{base64.b64encode(json.dumps(value).encode()).decode()}">>))'


COMPILE = function("compile_module")
ON_NODES = function("on_nodes")
_ASKING = function("asking")
_EVALUATE = function("evaluate")
