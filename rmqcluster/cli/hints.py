"""What messages tell the operator to type: make targets in a checkout, elsewhere the commands behind them."""

import re

import click

from rmqcluster.assets import is_checkout
from rmqcluster.cli.terminal import echo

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


def hint(text: str) -> str:
    """`text` with commands that exist in this installation."""
    return text if is_checkout() else _MAKE.sub(lambda found: _commands(found[1]), text)


def say(text: str, *, err: bool = False) -> None:
    """Print a message that may name commands."""
    if err:
        click.echo(hint(text), err=True)
    else:
        echo(hint(text))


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
