"""Opens a stack and its project for a command, and refuses a stack that another directory has deployed.

A `Project` is the stack's directory with its variables, and `Inside` runs programs in the stack's containers.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from rmqcluster.cli.runner import Question, RunOptions, confirm
from rmqcluster.cli.terminal import ended_in_order, say
from rmqcluster.deploy.swarm.deploy import ownership
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.project import gitignore
from rmqcluster.deploy.swarm.project import wanted as project
from rmqcluster.deploy.swarm.project.wanted import Project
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
