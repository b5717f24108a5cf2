"""Holds all of rmqcluster's Erlang, and builds the expressions and commands that run it on a broker.

A file named `rmqcluster_*.erl` is a module, which a broker compiles and keeps (`modules.py`). What they assume of
RabbitMQ's internals is in `shared/` as far as several need it, and `tests/contract/` tries it on a broker. Names from
the cluster are passed as encoded JSON (`as_json`), so the name of a queue or node can never become code.

Each of the few other files holds one `fun`, which is interpreted: it runs in a VM of our own, or has to work where
nothing can be compiled.

An interpreted `receive` must have no guard and no binary pattern. The interpreter may load a module to match those,
which receives too, and that corrupts the heap and crashes the VM.
"""

import base64
import json
from pathlib import Path

DIRECTORY = Path(__file__).parent

# A broker drops a node that is silent for the broker's own `net_ticktime`, and by default Erlang sends a tick
# only every 15 s. These options send four a second, which suits every broker. The wait for a silent broker is
# ended by the caller's deadline instead.
_TICKS = ("-kernel", "net_ticktime", "250", "net_tickintensity", "1000")
# A socket option for links between Erlang nodes. Over TLS, Erlang would read them 1,460 bytes at a time, which halves
# the rate of large messages.
READ_BUFFER = "{buffer,65536}"
# Options for a VM that does one short job beside a broker: few threads, small tables, and no busy waiting.
SMALL_VM = (
    *("+S", "1", "+SDcpu", "1", "+SDio", "1", "+Q", "1024", "+P", "1024"),
    *("+sbwt", "none", "+sbwtdcpu", "none", "+sbwtdio", "none"),
)


def evaluator(host: str, flags: str, fun: str = "") -> list[str]:
    """Return the command that evaluates its standard input on the node in RABBITMQ_NODENAME, and prints the value.

    Its VM gets its node name from that broker, so it needs no port and leaves no new name behind there. `host` is this
    machine's name, and `flags` are the arguments that RabbitMQ's tools need for distribution over TLS. If `fun` is
    given, the VM runs that instead.
    """
    name = ["-name", f"undefined@{host}"] if "." in host else ["-sname", "undefined"]
    program = f"{called(fun or _EVALUATE)}."
    links = [*_TICKS, *flags.split(), "-kernel", "inet_dist_connect_options", f"[{READ_BUFFER}]"]
    return ["erl", *SMALL_VM, "-noshell", "-boot", "start_clean", *name, *links, "-eval", program]


def direct_call(node: str, expression: str) -> tuple[list[str], bytes]:
    """Return an `erl_call` command and its input, which evaluate an expression whose value is a binary.

    It prints the same as `evaluator`, at a hundredth of the cost. But it starts no VM, and so cannot use TLS. It reads
    the cookie in HOME, and gets its own node name from the broker.
    """
    name = "-name" if "." in node.partition("@")[2] else "-sname"
    printing = rf'io:put_chars(["<<\"", begin {expression.removesuffix(".")} end, "\">>\n"]).'
    return ["erl_call", name, node, "-R", "-e", "-fetch_stdout"], f"{printing}\n".encode()


def function_in(path: Path) -> str:
    """Read a file that holds one `fun`, and return that as a one-line expression that can be called.

    Only comments on lines of their own are removed; any other would swallow the rest of the code. Call this at import
    time: after a supervisor has given up root, its own files may be unreadable.
    """
    lines = map(str.strip, path.read_text().splitlines())
    code = " ".join(line for line in lines if line and not line.startswith("%"))
    return f"({code.removesuffix('.')})"


def function(name: str) -> str:
    """Return the `fun` in a file of this package, such as `node/serve_view`. See `function_in`."""
    return function_in(DIRECTORY / f"{name}.erl")


def called(fun: str, *arguments: str | int) -> str:
    """Return the Erlang that calls `fun`. The arguments are Erlang source too: pass values with `as_json`."""
    return f"{fun}({', '.join(map(str, arguments))})"


def json_answer(value: str) -> str:
    """Return the complete expression that yields the Erlang `value` as JSON in base64, which is what `Ctl` reads."""
    return f"base64:encode(iolist_to_binary(rabbit_json:encode({value})))."


def json_call(fun: str, *arguments: str | int) -> str:
    """Return the complete expression that calls a file's `fun`, and yields its result as `json_answer` does."""
    return json_answer(called(fun, *arguments))


def quoted(text: str) -> str:
    """Return `text` as an Erlang string literal."""
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return f'"{escaped}"'


def as_json(value: object) -> str:
    """Return an Erlang expression that evaluates to `value`, with maps for dicts and binaries for strings."""
    return f'rabbit_json:decode(base64:decode(<<"{base64.b64encode(json.dumps(value).encode()).decode()}">>))'


LOAD = function("load")
_EVALUATE = function("evaluate")
