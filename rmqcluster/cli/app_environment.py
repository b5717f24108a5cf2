"""Prints the settings with which an application connects, for the `env` command.

They are printed as shell commands or as JSON. Neither form contains a password.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from shlex import quote

import click

from rmqcluster.cli.terminal import echo_json, say


@dataclass(frozen=True, slots=True)
class ReadByShell:
    """A setting that contains a password.

    `word` is shell code, already quoted, that expands to the value by reading the password from its file.
    """

    word: str


AppEnvironment = dict[str, str | ReadByShell]


def echo_environment(settings: Mapping[str, str | ReadByShell], *, as_json: bool) -> None:
    """Print the settings as `export` commands, or as a JSON object that omits those with a password."""
    if not as_json:
        for name, value in settings.items():
            click.echo(f"export {name}={quote(value) if isinstance(value, str) else value.word}")
        return
    echo_json({name: value for name, value in settings.items() if isinstance(value, str)})
    for name, value in settings.items():
        if isinstance(value, ReadByShell):
            say_left_out(name, "It contains a password. To see where that is kept, leave out --json")


def say_left_out(name: str, advice: str) -> None:
    """Say on standard error that the setting `name` is not printed, and what to do about it."""
    say(f"{name} is left out. {advice[0].upper()}{advice[1:]}", err=True)
