"""Spells the running command again, for the rmqcluster inside a stack."""

import sys
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from rmqcluster.base.config import files
from rmqcluster.cli.named_cluster import DEMO_OPTION, STACK_OPTION
from rmqcluster.cli.terminal import ended_in_order

if TYPE_CHECKING:  # they need Docker's SDK, which the image does not have
    from rmqcluster.operate.targets.stack import StackTarget
    from rmqcluster.operate.targets.stack_commands import SentFile

TYPED_KEY = "rmqcluster.typed"  # the words after the options of the program itself
ALIAS_GROUPS = ("swarm", "demo")
FILE_BYTES_MAX = 64 * 1024 * 1024  # more than any command reads; each has its own limit


class TextOrFile(click.types.StringParamType):
    """Text, or `@FILE`."""


def command_line(context: click.Context, without: Collection[str] = ()) -> list["str | SentFile"]:
    """As it was typed, without the choice of the cluster and the parameters named in `without`.

    Values are taken before click converts them. Raises ConfigurationError for a file that cannot be read.
    """
    path, typed = _path(context), list(context.meta[TYPED_KEY])
    for name in path:
        del typed[: typed.index(name) + 1]
    values, _, given = context.command.make_parser(context).parse_args(typed)
    options, arguments = list["str | SentFile"](), list["str | SentFile"]()
    for parameter in dict.fromkeys(given):
        if parameter.name in without or {DEMO_OPTION, STACK_OPTION} & set(parameter.opts):
            continue
        value = values.get(str(parameter.name))
        if isinstance(parameter, click.Argument):
            arguments += _words(parameter, value, "")
        elif isinstance(parameter, click.Option) and parameter.is_flag:
            options.append((parameter.secondary_opts if value is False else parameter.opts)[0])
        else:
            options += _words(parameter, value, f"{max(parameter.opts, key=len)}=")
    verb = path[1:] if path[0] in ALIAS_GROUPS else path
    return [*verb, *options, *(["--"] if arguments else []), *arguments]


def _path(context: click.Context) -> list[str]:
    return [*_path(context.parent), str(context.info_name)] if context.parent else []


def _words(parameter: click.Parameter, value: object, prefix: str) -> Iterator["str | SentFile"]:
    for text in value if isinstance(value, list | tuple) else [value]:
        if not isinstance(text, str):  # an optional argument that was left out
            continue
        if isinstance(parameter.type, click.Path | click.File) and text != "-":
            yield _sent(text, prefix)
        elif isinstance(parameter.type, TextOrFile) and text.startswith("@"):
            yield _sent(text[1:], f"{prefix}@")
        else:
            yield prefix + text


def _sent(name: str, prefix: str) -> "SentFile":
    from rmqcluster.operate.targets.stack_commands import SentFile

    path = Path(name)
    return SentFile(path.name, files.read_bytes(path, FILE_BYTES_MAX), prefix)


def has_terminal() -> bool:
    return sys.stdin.isatty() and sys.stdout.isatty()


def forward(target: "StackTarget", words: Sequence["str | SentFile"], part: str = "rabbitmq") -> int:
    """Run `rmqcluster WORDS` in a container of that part of the stack; returns its exit code."""
    from rmqcluster.operate.targets import stack_commands

    # On a terminal, Docker merges the error output into the output, and changes the line ends.
    terminal = has_terminal() and sys.stderr.isatty()
    with ended_in_order():
        return stack_commands.run(target.inside, words, part, terminal=terminal)
