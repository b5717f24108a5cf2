"""`rmqcluster swarm …`: the stack on Docker Swarm, from any of its managers. Behind the make targets."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

import click

from rmqcluster.cli import questions
from rmqcluster.cli.named_cluster import current_target, name_swarm
from rmqcluster.cli.terminal import ended_in_order, say, waiting_for, watch
from rmqcluster.commands import BUILD_UP, UP
from rmqcluster.errors import ExitCode, OperationRefused
from rmqcluster.swarm.compose import stack_file
from rmqcluster.swarm.deploy import acts, replaced_secrets, report, rotation, up
from rmqcluster.swarm.deploy.health import health_report, settled_health
from rmqcluster.swarm.deploy.inside import Inside
from rmqcluster.swarm.project import environment, gitignore
from rmqcluster.swarm.project import wanted as project
from rmqcluster.swarm.project.wanted import Project
from rmqcluster.swarm.project.wiring import APP_PASS
from rmqcluster.targets.stack import StackTarget

if TYPE_CHECKING:
    from rmqcluster.cli.drawing import Part

REFRESH_SECONDS = 5.0


def stack_target() -> StackTarget:
    target = current_target()
    assert isinstance(target, StackTarget), "the group has named a stack"
    return target


@contextmanager
def place() -> Iterator[Inside]:
    """The stack that is meant, through this host's engine."""
    with ended_in_order(), stack_target() as target:
        yield target.inside


def project_here() -> Project:
    return stack_target().project


def project_to_deploy(directory: Path | None = None) -> Project:
    """The project to deploy, by default the one here; prints warnings about its `.env`."""
    found = project.find(directory or Path.cwd(), os.environ)
    for line in found.warnings:
        say(f"warning: {line}", err=True)
    return found


def ask(question: str, *, yes: bool) -> None:
    """Raises click.Abort for anything but yes."""
    if not yes:
        questions.confirm(question)


yes_option = click.option("--yes", is_flag=True, help="Do not ask.")


@click.group("swarm")
def swarm() -> None:
    """Deploy and manage the stack on Docker Swarm. Run it in the stack's directory, on any manager."""
    name_swarm(click.get_current_context())


@swarm.command("env")
def env() -> None:
    """Write .env from .env.example, with strong random secrets; to an existing one, add missing secrets."""
    write_env(Path.cwd())
    keep_from_git()


def keep_from_git(*also: Path) -> None:
    """Completes the `.gitignore` here; on standard error, as the command's output may be JSON."""
    for line in gitignore.protect(Path.cwd(), os.environ, also):
        say(line, err=True)


def write_env(directory: Path) -> None:
    """As the command `env`, in this directory."""
    path = project.dotenv(directory, os.environ)
    if path.exists():
        found = project_to_deploy(directory)
        missing = [*found.without_secrets(), *([APP_PASS] if found.lacks_application_role() else ())]
        environment.complete(path, missing)
        added = f"got random values for {', '.join(missing)}" if missing else "has all secrets"
        say(f"{path} {added}; its other values are unchanged (mode 600)")
        return
    names = environment.write(directory / project.EXAMPLE, path)
    say(f"{path} is written (mode 600), with random values for {', '.join(names)}")
    there = "" if directory == Path.cwd() else f"cd {directory} && "
    then = BUILD_UP if (directory / "Makefile").exists() else "rmqcluster swarm build && rmqcluster swarm up"
    say(f"Check it, then: {there}{then}")


@swarm.command("render")
def render() -> None:
    """Print the stack file as `up` deploys it, for docker stack deploy by hand."""
    with place() as here:
        prepared = up.prepare(project.find(Path.cwd(), os.environ), here.engine)
        click.echo(stack_file.text(stack_file.absolute(prepared.deployable(prepared.stack), Path.cwd())))


@swarm.command("down")
@yes_option
def down(yes: bool) -> None:
    """Remove the stack's services, network, configs and secrets; its volumes stay."""
    with place() as here:
        if not acts.is_there(here.engine, here.stack):
            say(f"stack {here.stack} is not deployed: there is nothing to stop")
            return
        if (kept := rotation.previous(project.dotenv(Path.cwd(), os.environ))).exists():
            say(f"warning: a rotation is unfinished, so the volumes may need the secrets in {kept}", err=True)
        ask(f"This stops stack {here.stack}; its data stays. Continue?", yes=yes)
        acts.down(here.engine, here.stack, say)
        say(f"stack {here.stack} is down; its volumes are kept. Back: {UP}")


@swarm.command("clean")
@click.option("--stack", "typed", help="The stack's name, to confirm in scripts.")
def clean(typed: str | None) -> int:
    """Remove the stack and its volumes on all hosts: every message and every row is lost."""
    with place() as here:
        if typed is None:
            say(f"This removes stack {here.stack} and ALL ITS DATA on all hosts: queues, messages, Redis, PostgreSQL.")
            typed = questions.prompt("Type the stack's name to continue", default="")
        if typed != here.stack:
            raise OperationRefused(f"{typed!r} is not the name of this stack. Nothing was changed")
        image = up.broker_image(project_here(), here.engine)
        if not acts.is_there(here.engine, here.stack):
            say(f"stack {here.stack} is not deployed; searching for volumes that it left")
        acts.down(here.engine, here.stack, say)
        if not acts.remove_volumes(here.engine, here.stack, image, say):
            return int(ExitCode.DEGRADED)
        replaced_secrets.forget(here.engine, here.stack)
        say(f"nothing of stack {here.stack} is left")
        return 0


@swarm.command("status")
def status() -> int:
    """Show where each service runs, and the cluster's own status. Exit codes as for `rmqcluster status`."""
    with place() as here:
        say(report.services_or_why(here.engine, here.stack))
        say("")
        return say_status(here)


def say_status(here: Inside) -> int:
    """The cluster's own status; the commands in it do not exist on this host."""
    said = here.rmqcluster("status", "--stack")
    say((said.out or said.err).rstrip())
    return said.code


@swarm.command("health")
@click.option("--watch", "again", is_flag=True, help=f"Show it again every {REFRESH_SECONDS:g} s until Ctrl-C.")
def health(again: bool) -> int:
    """Show one line of health for each service, reachable or not."""
    with place() as here:
        if not again:
            return say_health(here)

        def refresh() -> tuple[int, list["Part"]]:
            code, text = health_report(here, project_here().has_tasks)
            return code, [f"{datetime.now(UTC):%Y-%m-%d %H:%M:%SZ}", text]

        return watch(refresh, REFRESH_SECONDS)


def credentials() -> str:
    """Where to find them: `.env` is on the host that deployed, maybe not here."""
    user = project_here().variables.get("MQ_ADMIN_USER", "admin")
    return f"user {user}, password MQ_ADMIN_PASS in {_secrets()}"


def pages(here: Inside) -> list[str]:
    """Where the status page is for browsers, and the login that it asks for."""
    found = report.pages(here.engine, here.stack)
    login = f"any user, password RMQCLUSTER_HTTP_TOKEN in {_secrets()}"
    return [*found, login] if found else ["the status page is on the hosts' ports with PUBLISH=1"]


def _secrets() -> str:
    path = project.dotenv(Path.cwd(), os.environ)
    return str(path) if path.exists() else ".env, where the stack was deployed"


def say_health(here: Inside, settle_seconds: float = 0.0) -> int:
    """A degraded cluster gets `settle_seconds` to become healthy; only the last report is shown."""
    with waiting_for("a healthy cluster", say) if settle_seconds else nullcontext():
        code, text = settled_health(here, project_here().has_tasks, settle_seconds)
    say(text)
    return code
