"""Forwards the running command to the rmqcluster in one of a stack's containers.

A stack's Redis and brokers are reachable only inside its network. So `command_line` rebuilds the arguments that the
operator typed, with the contents of the files that they name, and `forward` runs them in a container.
"""

import sys
from collections.abc import Collection, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from rmqcluster.base.config import files
from rmqcluster.base.moments import parse_moment
from rmqcluster.cli.named_cluster import DEMO_OPTION, STACK_OPTION
from rmqcluster.cli.terminal import ended_in_order

if TYPE_CHECKING:  # they need Docker's SDK, which the image does not have
    from rmqcluster.operate.targets.stack import StackTarget
    from rmqcluster.operate.targets.stack_commands import SentFile

# The key in click's `Context.meta` of the arguments that follow the program's own options. `main.py` sets it.
TYPED_KEY = "rmqcluster.typed"
FILE_BYTES_MAX = 64 * 1024 * 1024  # more than any command reads; each command applies its own, lower limit


class TextOrFile(click.types.StringParamType):
    """A click type for a value that is either text or `@FILE`. It tells `command_line` to send that file along."""


class TypedTime(click.types.StringParamType):
    """A click type for what `parse_moment` reads. `command_line` passes it on in UTC, since the zone is this host's."""

    name = "time"

    def convert(self, value: str, _param: click.Parameter | None, _ctx: click.Context | None) -> Any:
        return parse_moment(value, datetime.now(UTC))


def command_line(context: click.Context, without: Collection[str] = ()) -> list["str | SentFile"]:
    """Rebuild the running command's arguments, except `--demo`, `--stack` and the parameters named in `without`.

    They begin with the command's name. Values are taken as they were typed, before click converts them. The value of a
    `click.Path` or `click.File` other than `-`, and the `@FILE` of a `TextOrFile`, become a `SentFile` with the file's
    content. Raises ConfigurationError if such a file cannot be read.
    """
    command_path = _path(context)
    typed_arguments = list(context.meta[TYPED_KEY])
    for name in command_path:
        del typed_arguments[: typed_arguments.index(name) + 1]
    values, _, typed_parameters = context.command.make_parser(context).parse_args(typed_arguments)
    options = list["str | SentFile"]()
    arguments = list["str | SentFile"]()
    for parameter in dict.fromkeys(typed_parameters):
        if parameter.name in without or {DEMO_OPTION, STACK_OPTION} & set(parameter.opts):
            continue
        value = values.get(str(parameter.name))
        if isinstance(parameter, click.Argument):
            arguments += _words(parameter, value, "")
        elif isinstance(parameter, click.Option) and parameter.is_flag:
            options.append((parameter.secondary_opts if value is False else parameter.opts)[0])
        else:
            options += _words(parameter, value, f"{max(parameter.opts, key=len)}=")
    return [*command_path, *options, *(["--"] if arguments else []), *arguments]


def _path(context: click.Context) -> list[str]:
    """Return the names of the running command and of the groups above it, such as `["task", "submit"]`."""
    return [*_path(context.parent), str(context.info_name)] if context.parent else []


def _words(parameter: click.Parameter, value: object, prefix: str) -> Iterator["str | SentFile"]:
    """Yield one argument for each value of the parameter, beginning with `prefix`, which is `--option=` or empty."""
    for text in value if isinstance(value, list | tuple) else [value]:
        if not isinstance(text, str):  # an optional argument that was left out
            continue
        if isinstance(parameter.type, click.Path | click.File) and text != "-":
            yield _sent(text, prefix)
        elif isinstance(parameter.type, TextOrFile) and text.startswith("@"):
            yield _sent(text[1:], f"{prefix}@")
        elif isinstance(parameter.type, TypedTime):
            yield prefix + parse_moment(text, datetime.now(UTC)).isoformat()
        else:
            yield prefix + text


def _sent(name: str, prefix: str) -> "SentFile":
    """Read the file `name`, so that it can be copied into the container."""
    from rmqcluster.operate.targets.stack_commands import SentFile

    path = Path(name)
    return SentFile(path.name, files.read_bytes(path, FILE_BYTES_MAX), prefix)


def has_terminal() -> bool:
    """Tell whether both standard input and standard output are a terminal."""
    return sys.stdin.isatty() and sys.stdout.isatty()


def forward(target: "StackTarget", words: Sequence["str | SentFile"], part: str = "rabbitmq") -> int:
    """Run `rmqcluster` with the arguments `words` in a container of the stack, and return its exit code.

    `part` says which kind of container: "rabbitmq" or "scheduler".
    """
    from rmqcluster.operate.targets import stack_commands

    # With a terminal, Docker merges standard error into standard output and changes the line endings. So one is
    # requested only if no stream is redirected.
    terminal = has_terminal() and sys.stderr.isatty()
    with ended_in_order():
        return stack_commands.run(target.inside, words, part, terminal=terminal)
