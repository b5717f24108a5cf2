"""A command acts on the cluster that was named, or on none: what would be ignored is refused before it runs."""

import os
from collections.abc import Sequence
from pathlib import Path

import click

from rmqcluster.cli.shell import demo_variables
from rmqcluster.commands import Here, shell_word
from rmqcluster.config import env_file, files, table
from rmqcluster.errors import ConfigurationError, WrongArgument

DEMO_OPTION = "--demo"
NEED_NO_OPTION = ("demo", "completion")  # the first means the demo, the second no cluster
# What does the same for the demo, where that is not the command itself.
FOR_DEMO = {
    **{f"swarm {name}": f"demo {name}" for name in ("up", "scale", "rotate", "restart", "app", "down")},
    "swarm clean": "demo down",
    "swarm check": "demo up --plan",
    "swarm debug": "--demo doctor",
    "swarm redis-clear-cluster": "--demo clear",
    "swarm run": "--demo COMMAND",
    "validate": "demo up --plan",
    "scheduler": "demo up --tasks",
    "worker": "demo app MODULE",
}


def refuse_ignored(context: click.Context, words: list[str], *, use_demo: bool) -> None:
    """`words` follow the options of the program itself. Raises WrongArgument."""
    path, command = resolved(context, words)
    if isinstance(command, click.Group) or words[len(path) :] in ([name] for name in context.help_option_names):
        return  # click shows the help, or says what is missing
    if path[0] == "swarm":
        if use_demo or os.environ.get("TARGET") == "demo":
            raise not_for_demo(context, path, DEMO_OPTION if use_demo else "TARGET=demo", words[len(path) :])
    elif use_demo and not _can_use_demo(command) and path[0] not in NEED_NO_OPTION:
        raise not_for_demo(context, path, DEMO_OPTION)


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
    typed, program = " ".join(path), demo_variables() + Here.shell.program
    instead, rest = FOR_DEMO.get(typed), [shell_word(word) for word in arguments if word != DEMO_OPTION]
    if typed == "swarm run" and rest:
        instead = " ".join([DEMO_OPTION, *rest])
    if instead is None and path[0] == "swarm" and _can_use_demo(resolved(context, path[1:])[1], or_below=True):
        instead = " ".join([DEMO_OPTION, *path[1:], *rest])
    whose = "the Swarm stack" if path[0] == "swarm" else "this machine's own settings"
    advice = f"For the demo, type:  {program} {instead}" if instead else f"The demo's commands:  {program} demo --help"
    return WrongArgument(
        f"{given} names the demo, and `{typed}` works with {whose}. Nothing was done. "
        f"If that is what you mean, leave out {given}. {advice}"
    )


def _can_use_demo(command: click.Command, *, or_below: bool = False) -> bool:
    if isinstance(command, click.Group):
        return or_below and any(_can_use_demo(below) for below in command.commands.values())
    return any(DEMO_OPTION in parameter.opts for parameter in command.params)


def refuse_other_env_file() -> None:
    """For a command that reads `.env`, while ENV_FILE names another stack's. Raises WrongArgument.

    Other programs have a variable of that name too, so only a file with an Erlang cookie counts.
    """
    named, own = Path(os.environ.get("ENV_FILE") or ".env"), Path(".env")
    try:
        if not own.is_file() or not named.is_file() or named.samefile(own):
            return
        values = env_file.parse(files.read_bytes(named, env_file.BYTES_MAX), str(named)).values
    except (OSError, ConfigurationError):
        return
    if values.keys() & set(table.ERLANG_COOKIE.names):
        variable = f"ENV_FILE={shell_word(str(named))}"
        raise WrongArgument(
            f"{variable} names a stack, and this command would use the settings of .env. Nothing was done. "
            f"Unset it, or for that stack type:  {variable} {Here.shell.program} swarm run COMMAND"
        )
