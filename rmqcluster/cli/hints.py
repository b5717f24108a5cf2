"""What messages tell the operator to type: make targets in a checkout, elsewhere the commands behind them.

A command that speaks to the demo prints commands that do so too, from the same shell and directory.
"""

import os
import re
import shlex
import shutil
import sys
from contextvars import ContextVar
from pathlib import Path

import click

from rmqcluster.assets import ROOT, is_checkout
from rmqcluster.cli.terminal import echo
from rmqcluster.demo.layout import DEFAULT_DIRECTORY, DIRECTORY_VARIABLE, default_directory

FOR_DEMO = ContextVar("for_demo", default=False)
# Those that advice names. After any other word, `rmqcluster` is the subject of a sentence.
ADVISED = (
    *("accept", "adopt", "clear", "doctor", "explain", "finalize", "forget", "history", "provision", "queues"),
    *("rebalance", "recover", "rejoin", "replace", "restore", "resume", "retire", "revive", "status", "task", "wait"),
)
BEHIND = {
    "demo": "demo up",
    **{f"demo-{name}": f"demo {name}" for name in ("status", "kill", "start", "down")},
    **{name: f"swarm {name}" for name in ("env", "build", "up", "down", "render", "restart", "clean", "status")},
    "plan": "swarm up --plan",
    **{name: f"swarm {name}" for name in ("scale", "finalize")},
    **{name: f"swarm show {name}" for name in ("rabbitmq", "redis", "postgres")},
    **{f"{name}-cli": f"swarm cli {name}" for name in ("rabbitmq", "redis", "postgres")},
}
ON_DEMO = "TARGET=demo"
BEHIND_ON_DEMO = {
    **{name: f"demo {name}" for name in ("up", "scale", "restart")},
    **{name: f"--demo {name}" for name in ("status", "finalize")},
    "plan": "demo up --plan",
}
ARGUMENTS = {
    ("demo-kill", "NODE"): "{}",
    ("demo-start", "NODE"): "{}",
    ("scale", "N"): "{}",
    ("demo", "TASKS=1"): "--tasks",
    **{(target, "NODES"): "--nodes {}" for target in ("demo", "up", "plan")},
}
_TARGET = rf"(?:{'|'.join(BEHIND)})(?![\w-])(?: [A-Z_]+=[^\s,;)`]+)*"
_MAKE = re.compile(rf"\bmake((?: {_TARGET})+)")
_OF_ANY_CLUSTER = re.compile(rf"(?<![\w/.-])rmqcluster (?=(?:{'|'.join(ADVISED)})(?![\w-]))")
_STACK_TARGET = re.compile(r"\bmake (status|finalize)\b(?! TARGET)")
_OF_DEMO = re.compile(
    rf"(?P<directory>{DIRECTORY_VARIABLE}=(?:'[^']*'|[^\s'])+ (?:[A-Z_]+=\S+ )*)?(?<![\w/.-])(?<!-m )"
    rf"(?:(?P<program>rmqcluster)(?= --demo | demo [a-z-])|make(?= demo\b| \w+ {ON_DEMO}))"
)


def hint(text: str) -> str:
    """`text` with commands that work in this installation, on the cluster at hand. Hinting twice changes nothing."""
    if not FOR_DEMO.get():
        return text if is_checkout() else _without_make(text)
    text = _STACK_TARGET.sub(rf"make \1 {ON_DEMO}", _OF_ANY_CLUSTER.sub("rmqcluster --demo ", text))
    has_make = is_checkout() and ROOT.parents[1] == Path.cwd()
    return _OF_DEMO.sub(_start_of_demo_command, text if has_make else _without_make(text))


def say(text: str, *, err: bool = False) -> None:
    """Print a message that may name commands."""
    if err:
        click.echo(hint(text), err=True)
    else:
        echo(hint(text))


def _start_of_demo_command(command: re.Match[str]) -> str:
    if command["directory"]:
        return command[0]
    directory = default_directory()
    place = "" if directory == Path(DEFAULT_DIRECTORY) else f"{DIRECTORY_VARIABLE}={shlex.quote(str(directory))} "
    return place + (_program() if command["program"] else "make")


def _program() -> str:
    """A virtual environment need not be on PATH."""
    if shutil.which("rmqcluster"):
        return "rmqcluster"
    script = Path(sys.executable).with_name("rmqcluster")
    if not os.access(script, os.X_OK):
        return f"{shlex.quote(sys.executable)} -m rmqcluster"
    return shlex.quote(f"./{script.relative_to(Path.cwd())}" if script.is_relative_to(Path.cwd()) else str(script))


def _without_make(text: str) -> str:
    return _MAKE.sub(lambda found: _commands(found[1]), text)


def _commands(words: str) -> str:
    return " && ".join(_command(*one.split()) for one in re.findall(_TARGET, words))


def _command(target: str, *variables: str) -> str:
    """What is no argument of the command is a variable in its environment."""
    words = ["rmqcluster", (BEHIND | BEHIND_ON_DEMO if ON_DEMO in variables else BEHIND)[target]]
    for variable in variables:
        name, _, value = variable.partition("=")
        if argument := ARGUMENTS.get((target, name)) or ARGUMENTS.get((target, variable)):
            words.append(argument.format(value))
        elif variable != ON_DEMO:
            words.insert(0, variable)
    return " ".join(words)
