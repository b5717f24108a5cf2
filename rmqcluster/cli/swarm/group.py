"""The group `rmqcluster swarm`, some of its commands, and the helpers that all commands for a stack share.

`swarm VERB` is an older spelling, which the make targets use. It works on any manager of the Swarm. A `Project` is the
stack's directory with its variables, and `Inside` runs programs in the stack's containers.
"""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from rmqcluster.base.commands import BUILD_UP, UP, shell_word
from rmqcluster.base.text import Say
from rmqcluster.cli.named_cluster import current_target, name_swarm
from rmqcluster.cli.runner import Question, RunOptions, TypedName, confirm
from rmqcluster.cli.shell import choose_shell
from rmqcluster.cli.terminal import ended_in_order, say, waiting_for, watch
from rmqcluster.cli.watch.status import status
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.deploy import acts, ownership, replaced_secrets, rotation, up
from rmqcluster.deploy.swarm.deploy.health import health_report, settled_health
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.project import environment, gitignore
from rmqcluster.deploy.swarm.project import wanted as project
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.deploy.swarm.project.wiring import APP_PASS
from rmqcluster.errors import ExitCode
from rmqcluster.operate.targets.choice import Endpoint, Named, chosen
from rmqcluster.operate.targets.opening import open_target
from rmqcluster.operate.targets.stack import StackTarget

if TYPE_CHECKING:
    from rmqcluster.cli.drawing import Part

REFRESH_SECONDS = 5.0


def stack_target() -> StackTarget:
    """Return the target of the running command, which has to be a stack."""
    target = current_target()
    assert isinstance(target, StackTarget), "the group has named a stack"
    return target


@contextmanager
def place(target: StackTarget | None = None) -> Iterator[Inside]:
    """Open a stack through this host's Docker engine, yield its `Inside`, and close it afterwards.

    The default is the stack of the running command. SIGTERM and SIGHUP raise SystemExit meanwhile, so that temporary
    containers are removed.
    """
    with ended_in_order(), target or stack_target() as open_stack:
        yield open_stack.inside


def project_here() -> Project:
    """Return the project of the running command's stack."""
    return stack_target().project


def project_to_deploy(directory: Path) -> Project:
    """Load the project in this directory, print the warnings about its `.env`, and return it."""
    stack_project = project.find(directory, os.environ)
    for line in stack_project.warnings:
        say(f"warning: {line}", err=True)
    return stack_project


def own_project(target: StackTarget, engine: Engine) -> Project:
    """Return `project_to_deploy` for the target, after `refuse_takeover`."""
    stack_project = project_to_deploy(target.directory)
    refuse_takeover(target, stack_project, engine)
    return stack_project


def refuse_takeover(target: StackTarget, stack_project: Project, engine: Engine) -> None:
    """Raise ConfigurationError if another directory has deployed the stack.

    Naming the stack makes no difference here, because deploying would still replace its secrets.
    """
    if not engine.swarm_trouble():  # the checks of `up` report that, with its fix
        ownership.require(engine, stack_project, target.dotenv)


def ask(question: str, *, yes: bool) -> None:
    """Ask a yes-or-no question, unless `yes` is set. Raises click.Abort for any answer but yes."""
    confirm(Question(question), RunOptions(yes=yes))


yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")


@click.group("swarm")
def swarm() -> None:
    """Deploy and manage the stack on Docker Swarm. Run it in the stack's directory, on any manager."""
    name_swarm(click.get_current_context())


@swarm.command("env")
def env() -> None:
    """Write .env from .env.example, with strong random secrets; to an existing one, add missing secrets."""
    write_env(stack_target().directory)
    keep_from_git()


def keep_from_git() -> None:
    """Add what is missing to the stack's `.gitignore`.

    This is reported on standard error, because the command's output may be JSON.
    """
    for line in gitignore.protect(stack_target().directory, os.environ):
        say(line, err=True)


def write_env(directory: Path, choices: Mapping[str, str] | None = None) -> None:
    """Write a new `.env` with random secrets in this directory, or add the missing secrets to the existing one.

    Only a new file gets the settings in `choices`.
    """
    path = project.dotenv(directory, os.environ)
    if path.exists():
        stack_project = project_to_deploy(directory)
        missing = [*stack_project.without_secrets(), *([APP_PASS] if stack_project.lacks_application_role() else ())]
        environment.complete(path, missing)
        outcome = f"got random values for {', '.join(missing)}" if missing else "has all secrets"
        say(f"{path} {outcome}; its other values are unchanged (mode 600)")
        return
    names = environment.write(directory / project.EXAMPLE, path, choices)
    say(f"{path} is written (mode 600), with random values for {', '.join(names)}")
    change_directory = "" if directory.resolve() == Path.cwd() else f"cd {shell_word(str(directory))} && "
    # Spell the suggested command as it has to be typed in that directory.
    choose_shell(open_target(chosen(Named(swarm=True), Endpoint.REDIS, directory, os.environ)))
    say(f"Check it, then: {change_directory}{BUILD_UP}")


@swarm.command("render")
def render() -> None:
    """Print the stack file as `up` deploys it, for docker stack deploy by hand."""
    print_stack_file(stack_target())


def print_stack_file(target: StackTarget) -> None:
    """Print the stack file as `up` would deploy it, with absolute paths."""
    directory = target.directory
    with place(target) as inside:
        prepared = up.prepare(project.find(directory, os.environ), inside.engine)
        click.echo(stack_file.text(stack_file.absolute(prepared.deployable(prepared.stack), directory)))


@swarm.command("down")
@yes_option
def down(yes: bool) -> None:
    """Remove the stack's services, network, configs and secrets; its volumes stay."""
    target = stack_target()
    with place(target) as inside:
        if not acts.is_there(inside.engine, inside.stack):
            say(f"stack {inside.stack} is not deployed: there is nothing to stop")
            return
        target.require_ownership(inside.engine)
        warn_of_unfinished_rotation(target)
        warn_of_guests(target)
        ask(f"This stops stack {inside.stack}; its data stays. Continue?", yes=yes)
        acts.down(inside.engine, inside.stack, say)
        say(f"stack {inside.stack} is down; its volumes are kept. Back: {UP}")


def warn_of_guests(target: StackTarget) -> None:
    """Name what would keep a network from being replaced, while the operator can still decline the outage."""
    engine = target.inside.engine
    guests = {guest for network in engine.networks(target.stack) for guest in engine.guests(network, target.stack)}
    if guests:
        names = ", ".join(sorted(guests))
        say(f"warning: the network keeps its MTU and other options unless you first detach {names}", err=True)


def warn_of_unfinished_rotation(target: StackTarget) -> None:
    """Warn if a rotation has left a file of previous secrets, which the volumes may still need."""
    if target.has_directory and (previous_secrets := rotation.previous(target.dotenv)).exists():
        say(f"warning: a rotation is unfinished, so the volumes may need the secrets in {previous_secrets}", err=True)


@swarm.command("clean")
@click.option("--stack", "typed", help="Confirm without a question, by giving the stack's name.")
def clean(typed: str | None) -> int:
    """Remove the stack and its volumes on all hosts: every message and every row is lost."""
    target = stack_target()
    with place(target) as inside:
        target.require_ownership(inside.engine, of_volumes=True)
        if typed is None:
            say(
                f"This removes stack {inside.stack} and ALL ITS DATA on all hosts: queues, messages, Redis, PostgreSQL."
            )
        confirm(TypedName("Type the stack's name to continue", inside.stack, typed, "--stack NAME"), RunOptions())
        if not remove_with_data(target, say):
            return int(ExitCode.DEGRADED)
        say(f"nothing of stack {inside.stack} is left")
        return 0


def remove_with_data(target: StackTarget, progress: Say) -> bool:
    """Remove the stack and its volumes on all hosts.

    Returns False if a volume may be left, in which case `progress` has been told where.
    """
    engine = target.inside.engine
    stack = target.stack
    image = up.broker_image(target.project, engine)
    if not acts.is_there(engine, stack):
        progress(f"stack {stack} is not deployed; searching for volumes that it left")
    acts.down(engine, stack, progress)
    if not acts.remove_volumes(engine, stack, image, progress):
        return False
    replaced_secrets.forget(engine, stack)
    return True


swarm.add_command(status)


@swarm.command("health")
@click.option(
    "--watch", "again", is_flag=True, help=f"Refresh the output every {REFRESH_SECONDS:g} s until you press Ctrl-C."
)
def health(again: bool) -> int:
    """Show one line of health for each service, reachable or not."""
    with place() as inside:
        if not again:
            return say_health(inside)

        def refresh() -> tuple[int, list["Part"]]:
            code, text = health_report(inside, project_here().has_tasks)
            return code, [f"{datetime.now(UTC):%Y-%m-%d %H:%M:%SZ}", text]

        return watch(refresh, REFRESH_SECONDS)


def say_health(here: Inside, settle_seconds: float = 0.0, *, ignore_full_queues: bool = False) -> int:
    """Print the health report, and return its exit code.

    A degraded cluster gets `settle_seconds` to become healthy, and only the last report is printed.
    """
    with waiting_for("a healthy cluster", say) if settle_seconds else nullcontext():
        code, text = settled_health(
            here, project_here().has_tasks, settle_seconds, ignore_full_queues=ignore_full_queues
        )
    say(text)
    return code
