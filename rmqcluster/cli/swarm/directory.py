"""`init`, which lets a stack be set up without a checkout of the repository."""

import os
from collections.abc import Mapping
from pathlib import Path

import click

from rmqcluster.base.commands import BUILD_UP, shell_word
from rmqcluster.cli.shell import choose_shell
from rmqcluster.cli.swarm.opening import project_to_deploy
from rmqcluster.cli.terminal import say
from rmqcluster.deploy.swarm.project import directory, environment, gitignore, init_choices, without_tasks
from rmqcluster.deploy.swarm.project.wanted import EXAMPLE, dotenv
from rmqcluster.deploy.swarm.project.wiring import APP_PASS
from rmqcluster.errors import OperationRefused, WrongArgument
from rmqcluster.operate.targets.choice import observe, this_stack
from rmqcluster.operate.targets.opening import open_target
from rmqcluster.operate.targets.stack import StackTarget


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


def write_env(place: Path, choices: Mapping[str, str] | None = None) -> None:
    """Write a new `.env` with random secrets in this directory, or add the missing secrets to the existing one.

    Only a new file gets the settings in `choices`.
    """
    path = dotenv(place, os.environ)
    if path.exists():
        stack_project = project_to_deploy(place)
        missing = [*stack_project.without_secrets(), *([APP_PASS] if stack_project.lacks_application_role() else ())]
        environment.complete(path, missing)
        outcome = f"got random values for {', '.join(missing)}" if missing else "has all secrets"
        say(f"{path} {outcome}; its other values are unchanged (mode 600)")
        return
    names = environment.write(place / EXAMPLE, path, choices)
    say(f"{path} is written (mode 600), with random values for {', '.join(names)}")
    change_directory = "" if place.resolve() == Path.cwd() else f"cd {shell_word(str(place))} && "
    # Spell the suggested command as it has to be typed in that directory.
    choose_shell(open_target(this_stack(place, os.environ)))
    say(f"Check it, then: {change_directory}{BUILD_UP}")


def of_named_stack(stack: StackTarget, typed: Path | None) -> Path:
    """Return the directory into which `init --stack` writes. `typed` is the argument DIR, if it was given.

    Raises WrongArgument unless `--stack` and that directory mean the same stack.
    """
    if not stack.has_directory:
        place = typed or Path()
        if stack.stack == (os.environ.get("STACK") or observe(place, os.environ).stack_in_file):
            return place
        raise WrongArgument(
            "--stack names no directory with a stack's files. Nothing was done. "
            "For a new stack, leave out --stack, give its directory as DIR, and set STACK in the new .env"
        )
    if typed is not None and typed.resolve() != stack.directory.resolve():
        raise WrongArgument("--stack and DIR name different directories. Nothing was done. Give one of them")
    return stack.directory
