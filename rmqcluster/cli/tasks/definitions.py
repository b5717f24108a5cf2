"""The command groups `task definitions` and `task dead`.

A *definition* describes a kind of task that can be submitted. It comes from a TOML file, or from a function under
`@task`. `task dead` handles the messages in the dead-letter queue, which no worker accepted.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import IO, TYPE_CHECKING

import click

from rmqcluster.base.config import files
from rmqcluster.base.text import Say
from rmqcluster.cli.forwarding import command_line, forward
from rmqcluster.cli.runner import Printout, Proposal, Question, RunOptions, carry_out, plan_printout, run_options
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.tasks.imports import env_file_option, imported_tables
from rmqcluster.cli.tasks.output import opened, show_table
from rmqcluster.cli.terminal import echo_json, echo_result
from rmqcluster.errors import ExitCode, WrongArgument
from rmqcluster.operate.targets.choice import Endpoint
from rmqcluster.tasks.modules import as_toml
from rmqcluster.tasks.storage import listings

if TYPE_CHECKING:
    from rmqcluster.operate.targets.stack import StackTarget
    from rmqcluster.tasks.deploys import ProjectPlan


@click.group()
def definitions() -> None:
    """Manage what can be run, and how."""


@definitions.command("list")
@command_options(Endpoint.DATABASE)
def list_definitions(session: Session, as_json: bool) -> int:
    """List the task definitions."""
    with opened(session) as tasks:
        return show_table(tasks.rows(listings.DEFINITIONS), as_json, "no definition")


def _app_option() -> Callable[[Callable[..., int]], Callable[..., int]]:
    help_text = "Use the @task functions of this module, such as shop.jobs. It is looked for in this directory first."
    help_text += " The default is the installed apps of the Django project here."
    return click.option("--app", "modules", metavar="MODULE", multiple=True, help=help_text)


def _check_sources(file: IO[bytes] | None, modules: tuple[str, ...], env_file: IO[bytes] | None) -> None:
    """Raise WrongArgument if a TOML file is given together with `--app` or `--env-file`."""
    if file is not None and modules:
        raise WrongArgument("give either a TOML file (- for standard input) or --app MODULE")
    if env_file is not None and file is not None:
        raise WrongArgument("--env-file is for importing modules; give it with --app MODULE")


def _name_of(file: IO[bytes]) -> str:
    return str(getattr(file, "name", "<stdin>"))


def _apply_to_stack(
    target: "StackTarget", file: IO[bytes] | None, modules: tuple[str, ...], env_file: IO[bytes] | None, **_: object
) -> int:
    """Run `task definitions apply` in a scheduler's container of the stack, and return its exit code.

    The file or the modules are on this host, so the definitions are read here and sent along as a TOML file.
    """
    from rmqcluster.operate.targets.stack_commands import SentFile

    _check_sources(file, modules, env_file)
    if file is None:
        sent_file = SentFile("definitions.toml", as_toml(imported_tables(modules, env_file)).encode())
    else:
        sent_file = SentFile(Path(_name_of(file)).name, files.read_stream(file, _name_of(file)))
    arguments = command_line(click.get_current_context(), without={"file", "modules", "env_file"})
    return forward(target, [*arguments, sent_file], "scheduler")


@definitions.command()
@click.argument("file", type=click.File("rb"), required=False)
@_app_option()
@env_file_option
@click.option(
    "--project",
    metavar="NAME",
    help="Treat the definitions as the complete set of this project, and stop the schedules of those that the "
    "project had before and no longer has.",
)
@command_options(Endpoint.DATABASE, on_stack=_apply_to_stack)
@run_options
def apply(
    session: Session,
    file: IO[bytes] | None,
    modules: tuple[str, ...],
    env_file: IO[bytes] | None,
    project: str | None,
    options: RunOptions,
) -> int:
    """Add or change the definitions of a TOML file (- for standard input) or of modules; shows the difference."""
    from rmqcluster.tasks.definition import of_tables, read

    _check_sources(file, modules, env_file)
    if file is None:
        new_definitions = of_tables(imported_tables(modules, env_file), ", ".join(modules) or "the installed apps")
    else:
        name = _name_of(file)
        new_definitions = read(files.as_text(files.read_stream(file, name), name), name)
    with opened(session) as tasks:
        project_plan = None if project is None else tasks.plan_deploy(new_definitions, project)
        differences = project_plan.differences if project_plan else tasks.differences(new_definitions)
        document = _document(differences, project_plan)

        def store(_progress: Say) -> Printout:
            tasks.deploy(project_plan) if project_plan else tasks.apply(new_definitions)
            return Printout("", document)

        # With --json --yes nobody reads the plan before answering, so its text is left out.
        is_only_json = options.as_json and options.yes
        lines = project_plan.lines() if project_plan else differences
        plan = Printout("" if is_only_json else "\n".join(lines) or "nothing differs", document)
        # Ask only if something would change. With --project, the only change may be that a schedule stops.
        questions = [Question("Apply this?")] if differences or (project_plan and project_plan.stopped) else []
        return carry_out(Proposal(plan, store, "the database", questions), options)


def _document(differences: Sequence[str], deploy: "ProjectPlan | None") -> dict[str, object]:
    """Return the JSON document of `apply`. `deploy` is the plan for `--project`, if that was given.

    That plan adds which schedules stop, how many waiting tasks lose their function, and which schedules go on because
    their project is unknown.
    """
    removals = {"stopped": deploy.stopped, "waiting": deploy.waiting, "unclaimed": deploy.unclaimed} if deploy else {}
    return {"changed": differences, **removals}


@definitions.command()
@click.argument("name")
@command_options(Endpoint.DATABASE)
@run_options
def delete(session: Session, name: str, options: RunOptions) -> int:
    """Delete a definition whose tasks have all ended; their history stays."""
    with opened(session) as tasks:
        refusal = tasks.deletion_blocker(name)
        schedule = tasks.definition(name).schedule
        consequences = [f"no more tasks of {name} can be submitted or retried; their history stays"]
        consequences += [f"its schedule ({schedule}) stops"] if schedule else []

        def remove(_progress: Say) -> Printout:
            tasks.delete_definition(name)
            return Printout(f"{name} is deleted", {"name": name, "outcome": "done"})

        plan = plan_printout([] if refusal else consequences, {"name": name}, refusal, options)
        return carry_out(Proposal(plan, remove, "the database", [Question(f"Delete {name}?")], refusal), options)


@definitions.command("print")
@_app_option()
@env_file_option
def print_definitions(modules: tuple[str, ...], env_file: IO[bytes] | None) -> int:
    """Print the definitions of modules as the TOML that `apply` reads. Needs no database."""
    click.echo(as_toml(imported_tables(modules, env_file)), nl=False)
    return ExitCode.OK


def _switch(enabled: bool) -> Callable[..., int]:
    """Return the function of the command `enable`, or of `disable` if `enabled` is false."""

    def switch(session: Session, name: str, as_json: bool) -> int:
        with opened(session) as tasks:
            tasks.enable(name, enabled)
        return echo_result(as_json, {"name": name, "enabled": enabled}, "done")

    return switch


for _name, _enabled, _help in (
    ("enable", True, "Let the tasks of a definition run again."),
    ("disable", False, "Keep the tasks of a definition from starting; those that already run go on."),
):
    definitions.command(_name, help=_help)(
        click.argument("name")(command_options(Endpoint.DATABASE)(_switch(_enabled)))
    )


@click.group()
def dead() -> None:
    """Manage dead letters: the messages that ended up in the queue `dlq`.

    No worker accepted them, and they belong to no task that the scheduler knows.
    """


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
    """Send the dead letter NUMBER, or with --all every one, to where it was first published."""
    if (number is None) != everything:  # both or neither of NUMBER and --all were given
        raise WrongArgument("give the number of one, or --all")
    with opened(session) as tasks:
        count = tasks.requeue(number)
    echo_json({"requeued": count}) if as_json else click.echo(f"{count} sent again")
    return ExitCode.OK if count else ExitCode.DEGRADED
