"""The helpers that all commands for a stack share.

A `Project` is the stack's directory with its variables, and `Inside` runs programs in the stack's containers.
"""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from pathlib import Path

import click

from rmqcluster.base.commands import BUILD_UP, shell_word
from rmqcluster.base.text import Say
from rmqcluster.cli.runner import Question, RunOptions, confirm
from rmqcluster.cli.shell import choose_shell
from rmqcluster.cli.terminal import ended_in_order, say, waiting_for
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.deploy import acts, ownership, replaced_secrets, rotation, up
from rmqcluster.deploy.swarm.deploy.health import settled_health
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.project import environment, gitignore
from rmqcluster.deploy.swarm.project import wanted as project
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.deploy.swarm.project.wiring import APP_PASS
from rmqcluster.operate.targets.choice import this_stack
from rmqcluster.operate.targets.opening import open_target
from rmqcluster.operate.targets.stack import StackTarget


@contextmanager
def place(target: StackTarget) -> Iterator[Inside]:
    """Open a stack through this host's Docker engine, yield its `Inside`, and close it afterwards.

    SIGTERM and SIGHUP raise SystemExit meanwhile, so that temporary containers are removed.
    """
    with ended_in_order(), target as open_stack:
        yield open_stack.inside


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


def keep_from_git(directory: Path) -> None:
    """Add what is missing to the stack's `.gitignore`.

    This is reported on standard error, because the command's output may be JSON.
    """
    for line in gitignore.protect(directory, os.environ):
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
    choose_shell(open_target(this_stack(directory, os.environ)))
    say(f"Check it, then: {change_directory}{BUILD_UP}")


def print_stack_file(target: StackTarget) -> None:
    """Print the stack file as `up` would deploy it, with absolute paths."""
    directory = target.directory
    with place(target) as inside:
        prepared = up.prepare(project.find(directory, os.environ), inside.engine)
        click.echo(stack_file.text(stack_file.absolute(prepared.deployable(prepared.stack), directory)))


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


def say_health(
    inside: Inside, has_tasks: bool, settle_seconds: float = 0.0, *, ignore_full_queues: bool = False
) -> int:
    """Print the health report, and return its exit code.

    A degraded cluster gets `settle_seconds` to become healthy, and only the last report is printed.
    """
    with waiting_for("a healthy cluster", say) if settle_seconds else nullcontext():
        code, text = settled_health(inside, has_tasks, settle_seconds, ignore_full_queues=ignore_full_queues)
    say(text)
    return code
