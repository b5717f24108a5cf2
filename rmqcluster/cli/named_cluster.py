"""The options `--demo` and `--stack`, which name the cluster that a command acts on.

They may stand before or after the command, so they are collected in click's context. A command that cannot act on the
cluster that was named is refused. Only `completion` and requests for help ignore them.
"""

import os
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from rmqcluster.base.commands import Here
from rmqcluster.cli import questions
from rmqcluster.cli.shell import choose_shell
from rmqcluster.errors import WrongArgument
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.choice import Endpoint, Named, chosen
from rmqcluster.operate.targets.local import DemoTarget
from rmqcluster.operate.targets.opening import open_target

Decorator = Callable[[Callable[..., Any]], Any]
DEMO_OPTION = "--demo"
TARGET_KEY = "rmqcluster.target"  # the key in click's `Context.meta` of the running command's cluster
STACK_OPTION = "--stack"
_NAMED_KEY = "rmqcluster.named"
# For a command that does not work on the demo: what to type there instead, if that has another name.
FOR_DEMO = {"validate": "check", "scheduler": "up --tasks", "worker": "app MODULE"}


def named(context: click.Context) -> Named:
    """Return the cluster that the command line has named so far."""
    return context.meta.get(_NAMED_KEY) or Named()


def name_stack(context: click.Context, stack: str) -> None:
    """Record that the command line names this stack. Raises WrongArgument if it has named another one already."""
    if named(context).stack not in (None, stack) and not context.resilient_parsing:
        raise WrongArgument(f"{STACK_OPTION} names two stacks. Nothing was done. Give it once")
    context.meta[_NAMED_KEY] = replace(named(context), stack=stack)


def _on_demo_option(context: click.Context, _option: click.Parameter, is_given: bool) -> None:
    if is_given:
        context.meta[_NAMED_KEY] = replace(named(context), demo=True)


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
    help="Use this stack on Swarm. The default is the stack of the current directory.",
)


def current_target(endpoint: Endpoint = Endpoint.REDIS) -> ClusterTarget:
    """Choose and open the cluster of the running command. It is closed when the command ends.

    From now on, confirmation prompts and suggested commands name that cluster.
    """
    context = click.get_current_context()
    target: ClusterTarget = context.with_resource(open_target(chosen(named(context), endpoint, Path.cwd(), os.environ)))
    context.meta[TARGET_KEY] = target
    choose_shell(target)
    questions.name_cluster(lambda: target.name)
    return target


def refuse_ignored(context: click.Context, words: list[str]) -> None:
    """Raise WrongArgument if the command line names a cluster on which its command would not act.

    `words` are the arguments that follow the program's own options.
    """
    path, command = _resolved(context, words)
    if isinstance(command, click.Group) or words[len(path) :] in ([name] for name in context.help_option_names):
        return  # click shows the help, or says what is missing
    if path == ["completion"] or any(DEMO_OPTION in parameter.opts for parameter in command.params):
        return
    name = " ".join(path)
    if named(context).demo:
        choose_shell(DemoTarget())
        advice = f"See:  {Here.shell.program} --help"
        if name in FOR_DEMO:
            advice = f"For the demo, type:  {Here.shell.prefix} {FOR_DEMO[name]}"
        raise WrongArgument(
            f"{DEMO_OPTION} names the demo, and `{name}` works with this machine's own settings. Nothing was done. "
            f"If that is what you mean, leave out {DEMO_OPTION}. {advice}"
        )
    if named(context).stack is not None:
        raise WrongArgument(
            f"{STACK_OPTION} names a stack, and `{name}` works with this machine's own settings. "
            f"Nothing was done. If that is what you mean, leave out {STACK_OPTION}"
        )


def _resolved(context: click.Context, words: Sequence[str]) -> tuple[list[str], click.Command]:
    """Return the leading `words` that name a command or group, and that command or group."""
    path = list[str]()
    command = context.find_root().command
    for word in words:
        subcommand = command.get_command(context, word) if isinstance(command, click.Group) else None
        if subcommand is not None:
            path = [*path, word]
            command = subcommand
        elif word != "--" or not isinstance(command, click.Group):
            break
    return path, command


def running_command() -> str:
    """Return the name of the running top-level command."""
    return str(click.get_current_context().find_root().invoked_subcommand)
