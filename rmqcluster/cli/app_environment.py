"""Prints an application's settings for a shell or as JSON. Neither form contains a password."""

from collections.abc import Mapping
from dataclasses import dataclass
from shlex import quote

import click

from rmqcluster.cli.session import echo_json
from rmqcluster.cli.terminal import say


@dataclass(frozen=True, slots=True)
class ReadByShell:
    """A value with a password, as a shell word that reads that from its file."""

    word: str


AppEnvironment = dict[str, str | ReadByShell]


def echo_environment(settings: Mapping[str, str | ReadByShell], *, as_json: bool) -> None:
    if not as_json:
        for name, value in settings.items():
            click.echo(f"export {name}={quote(value) if isinstance(value, str) else value.word}")
        return
    echo_json({name: value for name, value in settings.items() if isinstance(value, str)})
    for name, value in settings.items():
        if isinstance(value, ReadByShell):
            say_left_out(name, "It contains a password. To see where that is kept, leave out --json")


def say_left_out(name: str, advice: str) -> None:
    say(f"{name} is left out. {advice[0].upper()}{advice[1:]}", err=True)
