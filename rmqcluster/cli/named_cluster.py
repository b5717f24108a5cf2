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

from rmqcluster.base.commands import Here, shell_word
from rmqcluster.cli import questions
from rmqcluster.cli.shell import choose_shell
from rmqcluster.errors import WrongArgument
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.choice import Endpoint, Named, chosen
from rmqcluster.operate.targets.local import DemoTarget
from rmqcluster.operate.targets.opening import open_target

Decorator = Callable[[Callable[..., Any]], Any]
DEMO_OPTION = "--demo"
STACK_OPTION = "--stack"
_NAMED_KEY = "rmqcluster.named"
# For a command that does not work on the demo: what to type there instead, if that has another name.
FOR_DEMO = {
    "swarm debug": "doctor",
    "swarm redis-clear-cluster": "clear",
    "swarm run": "COMMAND",
    "validate": "check",
    "scheduler": "up --tasks",
    "worker": "app MODULE",
}


def named(context: click.Context) -> Named:
    """Return the cluster that the command line has named so far."""
    return context.meta.get(_NAMED_KEY) or Named()


def name_demo(context: click.Context) -> None:
    """Record that the command line names the demo."""
    context.meta[_NAMED_KEY] = replace(named(context), demo=True)


def name_swarm(context: click.Context) -> None:
    """Record that the command was spelled `swarm VERB`, which means the stack of this directory."""
    context.meta[_NAMED_KEY] = replace(named(context), swarm=True)


def name_stack(context: click.Context, stack: str) -> None:
    """Record that the command line names this stack. Raises WrongArgument if it has named another one already."""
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
    help="Use this stack on Swarm. The default is the stack of the current directory.",
)


def current_target(endpoint: Endpoint = Endpoint.REDIS) -> ClusterTarget:
    """Choose and open the cluster of the running command. It is closed when the command ends.

    From now on, confirmation prompts and suggested commands name that cluster.
    """
    context = click.get_current_context()
    target: ClusterTarget = context.with_resource(open_target(chosen(named(context), endpoint, Path.cwd(), os.environ)))
    choose_shell(target)
    questions.name_cluster(lambda: target.name)
    return target


def refuse_ignored(context: click.Context, words: list[str]) -> None:
    """Raise WrongArgument if the command line names a cluster on which its command would not act.

    `words` are the arguments that follow the program's own options.
    """
    path, command = resolved(context, words)
    if isinstance(command, click.Group) or words[len(path) :] in ([name] for name in context.help_option_names):
        return  # click shows the help, or says what is missing
    named_cluster = named(context)
    if path[0] == "swarm":
        if named_cluster.demo or os.environ.get("TARGET") == "demo":
            raise not_for_demo(context, path, DEMO_OPTION if named_cluster.demo else "TARGET=demo", words[len(path) :])
    elif path[0] not in ("demo", "completion") and not _uses_cluster(command):
        if named_cluster.demo:
            raise not_for_demo(context, path, DEMO_OPTION)
        if named_cluster.stack is not None:
            raise WrongArgument(
                f"{STACK_OPTION} names a stack, and `{' '.join(path)}` works with this machine's own settings. "
                f"Nothing was done. If that is what you mean, leave out {STACK_OPTION}"
            )


def resolved(context: click.Context, words: Sequence[str]) -> tuple[list[str], click.Command]:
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


def not_for_demo(
    context: click.Context, path: Sequence[str], given: str, arguments: Sequence[str] = ()
) -> WrongArgument:
    """Return the error for a command that does not work on the demo, with what to type instead.

    `path` is the command's name, word by word. `given` is the option or variable that named the demo. The advice
    repeats the `arguments` if the demo's command takes the same ones.
    """
    choose_shell(DemoTarget())
    command_name = " ".join(path)
    quoted_arguments = [shell_word(word) for word in arguments if word != DEMO_OPTION]
    demo_command = (
        " ".join(quoted_arguments) if command_name == "swarm run" and quoted_arguments else FOR_DEMO.get(command_name)
    )
    if demo_command is None and path[0] == "swarm" and _uses_cluster(resolved(context, path[1:])[1], or_below=True):
        demo_command = " ".join([*path[1:], *quoted_arguments])
    actual_target = "the Swarm stack" if path[0] == "swarm" else "this machine's own settings"
    advice = (
        f"For the demo, type:  {Here.shell.prefix} {demo_command}"
        if demo_command
        else f"See:  {Here.shell.program} --help"
    )
    return WrongArgument(
        f"{given} names the demo, and `{command_name}` works with {actual_target}. Nothing was done. "
        f"If that is what you mean, leave out {given}. {advice}"
    )


def _uses_cluster(command: click.Command, *, or_below: bool = False) -> bool:
    """Tell whether the command acts on a cluster of the operator's choice, which shows in its having `--demo`.

    A group counts only with `or_below`, and only if one of its own commands does.
    """
    if isinstance(command, click.Group):
        return or_below and any(_uses_cluster(subcommand) for subcommand in command.commands.values())
    return any(DEMO_OPTION in parameter.opts for parameter in command.params)
