"""`init`, which lets a stack be set up without a checkout of the repository."""

import os
from collections.abc import Mapping
from pathlib import Path

import click

from rmqcluster.base.commands import shell_word
from rmqcluster.cli.swarm.group import write_env
from rmqcluster.deploy.swarm.project import directory, environment, gitignore, init_choices, without_tasks
from rmqcluster.deploy.swarm.project.wanted import dotenv
from rmqcluster.errors import OperationRefused


def write_files(place: Path, *, overwrite: bool, choices: Mapping[str, str] | None = None) -> None:
    """Copy the stack's files into the directory `place`, and write or complete its `.gitignore` and `.env`.

    A file that differs from this release's is replaced only with `overwrite`. `choices` are settings for a new `.env`.
    Raises OperationRefused if an existing `.env` does not have them, or if the files cannot be written.
    """
    try:
        if choices:
            _refuse_change(dotenv(place, os.environ), choices)
        path = dotenv(place, os.environ)
        variables = environment.read(path, {}) if path.exists() else choices or {}
        instead = without_tasks.files(variables)
        missing, different = directory.compare(place, instead)
        directory.copy([*missing, *(different if overwrite else [])], place, instead)
        if accounts := without_tasks.missing_accounts(variables):
            environment.set_values(path, accounts)  # `write_env` adds their passwords
    except OSError as error:
        raise OperationRefused(f"the files cannot be written: {error}") from error
    if missing:
        click.echo(f"written to {place}: {', '.join(missing)}")
    if different and overwrite:
        click.echo(f"overwritten: {', '.join(different)}")
    elif different:
        click.echo(f"kept, though this version has others: {', '.join(different)} (--overwrite replaces them)")
    for line in gitignore.protect(place, os.environ):
        click.echo(line)
    write_env(place, choices)


def _refuse_change(path: Path, choices: Mapping[str, str]) -> None:
    """Raise OperationRefused if the `.env` at `path` exists, and does not have the settings in `choices`.

    A stack may be running with that file, and even an added line could remove its database or convert its queues.
    """
    if path.exists() and (names := init_choices.unmet(choices, environment.read(path, {}))):
        lines = " and ".join(f"{name}={shell_word(choices[name])}" for name in names)
        raise OperationRefused(
            f"{path} exists, and init never changes its settings. Nothing was done. Set {lines} in it yourself"
        )
