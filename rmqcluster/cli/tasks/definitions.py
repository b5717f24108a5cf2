"""`task definitions` and `task dead`: what can be run, and messages that nobody would have."""

from collections.abc import Callable
from typing import IO

import click

from rmqcluster.cli import questions
from rmqcluster.cli.session import Session, command_options, echo_json, echo_result
from rmqcluster.cli.tasks.imports import env_file_option, imported_tables
from rmqcluster.cli.tasks.output import opened, show_table
from rmqcluster.config import files
from rmqcluster.errors import ExitCode, WrongArgument
from rmqcluster.targets.choice import Endpoint
from rmqcluster.tasks.modules import as_toml
from rmqcluster.tasks.storage import listings


@click.group()
def definitions() -> None:
    """Manage what can be run, and how."""


@definitions.command("list")
@command_options(Endpoint.DATABASE)
def list_definitions(session: Session, as_json: bool) -> int:
    """List the task definitions."""
    with opened(session) as tasks:
        return show_table(tasks.rows(listings.DEFINITIONS), as_json, "no definition")


def _app_option(*, required: bool) -> Callable[[Callable[..., int]], Callable[..., int]]:
    words = "A module with functions under @task, like shop.jobs; it is imported, from this directory first."
    return click.option("--app", "modules", metavar="MODULE", multiple=True, required=required, help=words)


@definitions.command()
@click.argument("file", type=click.File("rb"), required=False)
@_app_option(required=False)
@env_file_option
@click.option("--yes", is_flag=True, help="Do not ask.")
@command_options(Endpoint.DATABASE)
def apply(
    session: Session,
    file: IO[bytes] | None,
    modules: tuple[str, ...],
    env_file: IO[bytes] | None,
    yes: bool,
    as_json: bool,
) -> int:
    """Add or change the definitions of a TOML file (- for standard input) or of modules; shows the difference."""
    from rmqcluster.tasks.definition import of_tables, read

    if (file is None) != bool(modules):
        raise WrongArgument("give either a TOML file (- for standard input) or --app MODULE")
    if env_file is not None and not modules:
        raise WrongArgument("--env-file is for importing modules; give it with --app MODULE")
    if file is None:
        wanted = of_tables(imported_tables(modules, env_file), ", ".join(modules))
    else:
        name = str(getattr(file, "name", "<stdin>"))
        wanted = read(files.as_text(files.read_stream(file, name), name, replace=True), name)
    with opened(session) as tasks:
        differences = tasks.differences(wanted)
        if not (as_json and yes):
            click.echo("\n".join(differences) or "nothing differs", err=as_json)
        if differences and not yes:
            questions.confirm("Apply this?", err=True)
        tasks.apply(wanted)
    if as_json:
        echo_json({"changed": differences})
    return ExitCode.OK


@definitions.command("print")
@_app_option(required=True)
@env_file_option
def print_definitions(modules: tuple[str, ...], env_file: IO[bytes] | None) -> int:
    """Print the definitions of modules as the TOML that `apply` reads. Needs no database."""
    click.echo(as_toml(imported_tables(modules, env_file)), nl=False)
    return ExitCode.OK


def _switch(enabled: bool) -> Callable[..., int]:
    def switch(session: Session, name: str, as_json: bool) -> int:
        with opened(session) as tasks:
            tasks.enable(name, enabled)
        return echo_result(as_json, {"name": name, "enabled": enabled}, "done")

    return switch


for _name, _enabled, _help in (
    ("enable", True, "Let the tasks of a definition run again."),
    ("disable", False, "Let the tasks of a definition wait; what runs goes on."),
):
    definitions.command(_name, help=_help)(
        click.argument("name")(command_options(Endpoint.DATABASE)(_switch(_enabled)))
    )


@click.group()
def dead() -> None:
    """Manage the messages in `dlq` that no worker accepted and no scheduler knows."""


@dead.command("list")
@command_options(Endpoint.DATABASE)
def list_dead(session: Session, as_json: bool) -> int:
    """List the messages in `dlq`."""
    with opened(session) as tasks:
        return show_table(tasks.rows(listings.DEAD_LETTERS), as_json, "no dead letter")


@dead.command()
@click.argument("number", type=int, required=False)
@click.option("--all", "everything", is_flag=True)
@command_options(Endpoint.DATABASE)
def requeue(session: Session, number: int | None, everything: bool, as_json: bool) -> int:
    """Send NUMBER, or all of them, to where they were first published."""
    if (number is None) != everything:
        raise WrongArgument("give the number of one, or --all")
    with opened(session) as tasks:
        count = tasks.requeue(number)
    echo_json({"requeued": count}) if as_json else click.echo(f"{count} sent again")
    return ExitCode.OK if count else ExitCode.DEGRADED
