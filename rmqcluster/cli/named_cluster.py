"""`--demo` and `--stack`. A command acts on the cluster that was named, or on none."""

import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from rmqcluster.base.commands import Here, shell_word
from rmqcluster.cli import questions
from rmqcluster.cli.shell import choose_shell
from rmqcluster.errors import WrongArgument
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.choice import Endpoint, Named, chosen
from rmqcluster.operate.targets.local import DemoTarget
from rmqcluster.operate.targets.opening import open_target

Decorator = Callable[[Callable[..., Any]], Any]
DEMO_OPTION, STACK_OPTION = "--demo", "--stack"
_NAMED_KEY = "rmqcluster.named"
# What does the same for the demo, where that is not the command of the same name.
FOR_DEMO = {
    "swarm debug": "doctor",
    "swarm redis-clear-cluster": "clear",
    "swarm run": "COMMAND",
    "validate": "check",
    "scheduler": "up --tasks",
    "worker": "app MODULE",
}


def named(context: click.Context) -> Named:
    """What the command line has said so far."""
    return context.meta.get(_NAMED_KEY) or Named()


def name_demo(context: click.Context) -> None:
    context.meta[_NAMED_KEY] = replace(named(context), demo=True)


def name_swarm(context: click.Context) -> None:
    """For the spelling `swarm VERB`."""
    context.meta[_NAMED_KEY] = replace(named(context), swarm=True)


def name_stack(context: click.Context, stack: str) -> None:
    """Raises WrongArgument."""
    if named(context).stack not in (None, stack) and not context.resilient_parsing:
        raise WrongArgument(f"{STACK_OPTION} names two stacks. Nothing was done. Give it once")
    context.meta[_NAMED_KEY] = replace(named(context), stack=stack)


def _on_demo_option(context: click.Context, _option: click.Parameter, is_given: bool) -> None:
    if is_given:
        name_demo(context)


def _on_stack_option(context: click.Context, _option: click.Parameter, stack: str | None) -> None:
    if stack is not None:
        name_stack(context, stack)


demo_option: Decorator = click.option(
    DEMO_OPTION, is_flag=True, expose_value=False, callback=_on_demo_option, help="Use the demo on this machine."
)
stack_option: Decorator = click.option(
    STACK_OPTION,
    metavar="DIR|NAME",
    expose_value=False,
    callback=_on_stack_option,
    help="Use this stack on Swarm; by default that of this directory.",
)


def current_target(endpoint: Endpoint = Endpoint.REDIS) -> ClusterTarget:
    """The cluster of the running command, which closes it. From here on, questions and advice name it."""
    context = click.get_current_context()
    target: ClusterTarget = context.with_resource(open_target(chosen(named(context), endpoint, Path.cwd(), os.environ)))
    choose_shell(target)
    questions.name_cluster(lambda: target.name)
    return target


def refuse_ignored(context: click.Context, words: list[str]) -> None:
    """`words` follow the options of the program itself. Raises WrongArgument."""
    path, command = resolved(context, words)
    if isinstance(command, click.Group) or words[len(path) :] in ([name] for name in context.help_option_names):
        return  # click shows the help, or says what is missing
    given = named(context)
    if path[0] == "swarm":
        if given.demo or os.environ.get("TARGET") == "demo":
            raise not_for_demo(context, path, DEMO_OPTION if given.demo else "TARGET=demo", words[len(path) :])
    elif path[0] not in ("demo", "completion") and not _uses_cluster(command):
        if given.demo:
            raise not_for_demo(context, path, DEMO_OPTION)
        if given.stack is not None:
            raise WrongArgument(
                f"{STACK_OPTION} names a stack, and `{' '.join(path)}` works with this machine's own settings. "
                f"Nothing was done. If that is what you mean, leave out {STACK_OPTION}"
            )


def resolved(context: click.Context, words: Sequence[str]) -> tuple[list[str], click.Command]:
    """The first words, as far as they name a command, and that command."""
    path, command = list[str](), context.find_root().command
    for word in words:
        below = command.get_command(context, word) if isinstance(command, click.Group) else None
        if below is not None:
            path, command = [*path, word], below
        elif word != "--" or not isinstance(command, click.Group):
            break
    return path, command


def not_for_demo(
    context: click.Context, path: Sequence[str], given: str, arguments: Sequence[str] = ()
) -> WrongArgument:
    """The advice keeps the `arguments` where the demo's command takes the same ones."""
    choose_shell(DemoTarget())
    typed, rest = " ".join(path), [shell_word(word) for word in arguments if word != DEMO_OPTION]
    instead = " ".join(rest) if typed == "swarm run" and rest else FOR_DEMO.get(typed)
    if instead is None and path[0] == "swarm" and _uses_cluster(resolved(context, path[1:])[1], or_below=True):
        instead = " ".join([*path[1:], *rest])
    whose = "the Swarm stack" if path[0] == "swarm" else "this machine's own settings"
    advice = f"For the demo, type:  {Here.shell.prefix} {instead}" if instead else f"See:  {Here.shell.program} --help"
    return WrongArgument(
        f"{given} names the demo, and `{typed}` works with {whose}. Nothing was done. "
        f"If that is what you mean, leave out {given}. {advice}"
    )


def _uses_cluster(command: click.Command, *, or_below: bool = False) -> bool:
    if isinstance(command, click.Group):
        return or_below and any(_uses_cluster(below) for below in command.commands.values())
    return any(DEMO_OPTION in parameter.opts for parameter in command.params)
