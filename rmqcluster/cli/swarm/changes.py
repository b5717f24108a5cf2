"""`rmqcluster swarm check`, `up`, `app`, `scale`, `restart` and `finalize`: what changes a stack while it serves."""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import click

from rmqcluster.cli import questions, rollout
from rmqcluster.cli.rollout import PlanOptions, plan_options
from rmqcluster.cli.swarm import group
from rmqcluster.cli.swarm.group import ask, credentials, pages, place, say_health, swarm, yes_option
from rmqcluster.cli.swarm.passing import PassingCommand
from rmqcluster.cli.terminal import say, waiting_for
from rmqcluster.commands import STATUS, UP, Command
from rmqcluster.config.table import SIZE
from rmqcluster.errors import ConfigurationError, ExitCode, OperationRefused
from rmqcluster.rollout.loop import request_restart
from rmqcluster.rollout.model import RolloutPlan
from rmqcluster.rollout.questions import Observer
from rmqcluster.swarm import app_image
from rmqcluster.swarm.deploy import (
    app_definitions,
    deployment,
    drain,
    replaced_secrets,
    report,
    rotation,
    up,
    validation,
)
from rmqcluster.swarm.deploy.deployment import deployed_members, stack_platform
from rmqcluster.swarm.deploy.inside import Inside
from rmqcluster.swarm.facts import MEMBERS
from rmqcluster.swarm.images import image_changes
from rmqcluster.swarm.project import app_settings, environment, tls_stages
from rmqcluster.swarm.project import wanted as project
from rmqcluster.swarm.project.ports import AMQP_PORTS

RESTART = Command("restart")
SETTLE_SECONDS = 60.0  # containers that have just started can delay a heartbeat or a queue inspection
DIRECTORY = click.Path(exists=True, file_okay=False)
FILE = click.Path(exists=True, dir_okay=False)
UP_TO_DATE = "the running stack is up to date"
ADOPTION_PENDING = (
    "ADOPTION PENDING: the cluster has its own accounts, and none of .env yet. To see what would change, and to agree, "
    "type:  rmqcluster swarm adopt"
)


@swarm.command("check")
@click.option("--before-build", is_flag=True, help="Without the images.")
def check(before_build: bool) -> None:
    """Report what is missing or invalid before `up`, with the command that fixes it."""
    with place() as here:
        found = group.project_to_deploy()
        if before_build:
            stack = up.check(found, here.engine)
            checked = validation.without_image(found, stack)
        else:
            prepared = up.prepare(found, here.engine)
            stack, checked = prepared.stack, validation.validate(here.engine, prepared.stack, found.directory)
            app_definitions.of_stack(prepared, here.engine)
            unbuilt = image_changes.unbuilt(prepared.member_image, found.variables)
            checked = checked._replace(warnings=(*unbuilt, *checked.warnings))
        for line in checked.warnings:
            say(f"warning: {line}", err=True)
        if checked.problems:
            raise ConfigurationError("\n".join(["not ready:", *(f"  {line}" for line in checked.problems)]))
        there = "Swarm, labels, secrets" if before_build else "Swarm, labels, secrets and images"
        say(f"ready: {there} are there ({len(stack['services'])} services)")


@swarm.command("up")
@click.option("--reuse-secrets", is_flag=True, help="Put back secrets that were rotated out; --yes does not.")
@rollout.up_options
def up_command(options: PlanOptions, reuse_secrets: bool) -> int:
    """Deploy the stack, or roll out what has changed, one member at a time. Run it again if it is interrupted."""
    return roll_out(replace(options, reuse_secrets=reuse_secrets), {})


@swarm.command("scale")
@click.argument("size", metavar="N")
@plan_options
def scale(size: str, options: PlanOptions) -> int:
    """Grow or shrink to 1, 3, 5 or 7 members: sets RMQCLUSTER_SIZE in .env, and runs `up`."""
    wanted, path = str(rollout.size_of(size)), project.dotenv(Path.cwd(), os.environ)
    if os.environ.get(SIZE.name, wanted) != wanted:
        raise ConfigurationError(f"{SIZE.name} is set in the environment, where it wins over {path}. Unset it")
    return roll_out(options, {SIZE.name: wanted}, lambda: environment.set_value(path, SIZE.name, wanted))


@swarm.command("app")
@click.argument("modules", metavar="MODULE...", nargs=-1, required=True)
@click.option("--from", "source", type=DIRECTORY, help="Your project's directory; by default as last time, or here.")
@click.option("--secrets", type=DIRECTORY, help="One file for each secret; by default as last time.")
@click.option("--env-file", type=FILE, help="NAME=value lines for the imports and every task; by default as last time.")
@click.option("--yes", is_flag=True, help="Agree to the steps that need consent.")
def app(modules: tuple[str, ...], source: str | None, secrets: str | None, env_file: str | None, yes: bool) -> int:
    """Run the @task functions of your modules on the workers: builds their image, and runs `up`.

    The image gets the code, without hidden files, virtual environments, secrets, keys, backups and what .dockerignore
    excludes; paths in .rmqcluster-include are added. Nothing changes unless the requirements install and the modules
    import. The choice is kept in .env; repeat the command after an edit.
    """
    found, path = project.find(Path.cwd(), os.environ), project.dotenv(Path.cwd(), os.environ)
    edits = app_settings.edits(found, modules, source, secrets, os.environ, env_file)
    with place() as here, waiting_for("the image", say) as tell:
        up.check(found.having(edits), here.engine)
        app_image.build(found.having(edits), here.engine, tell)
    code = roll_out(PlanOptions(yes=yes), edits, lambda: environment.set_values(path, edits) if edits else None)
    say(app_settings.how_to_submit(found.having(edits), path))
    return code


def roll_out(options: PlanOptions, edits: Mapping[str, str], agreed: Callable[[], None] = lambda: None) -> int:
    with place() as here:
        try:
            prepared = up.prepare(group.project_to_deploy().having(edits), here.engine)
            definitions = app_definitions.of_stack(prepared, here.engine)
        except ConfigurationError as error:
            if not options.as_json:
                raise
            return rollout.show(RolloutPlan(refusals=(str(error),)), options, unchanged="", where=_where(here))
        with stack_platform(here, prepared, "" if options.only_plan else str(UP), say) as platform:
            with waiting_for("the plan", say):
                plan = deployment.plan(prepared, platform, here, remove_leftovers=options.remove_leftovers)
                history = replaced_secrets.read(here.engine, prepared, platform.observe())
            if history.returning:
                plan = replace(plan, warnings=(*plan.warnings, *_about_returning(history.returning)))
            if plan.steps and not options.as_json:
                plan = replace(plan, afterwards=(*plan.afterwards, *deployment.about_images(prepared, here.engine)))
            code = rollout.show(plan, options, unchanged=UP_TO_DATE, where=_where(here))
            if options.only_plan:
                return code
            agree_to_returning(history.returning, options)
            plan = rollout.agree(plan, options)
            agreed()
            platform.guard()
            replaced_secrets.record(here.engine, here.stack, history)
            group.keep_from_git()
            rollout.follow(platform, plan, str(UP), f"stack {here.stack}", yes=options.yes)
            is_adopting = Observer(platform).survey().adopting
            deployment.finish(prepared, platform, here, rotation.previous(project.dotenv(Path.cwd(), os.environ)))
            if definitions:
                app_definitions.apply(here, definitions, say)
            with waiting_for("the old workers", say) as tell:
                drain.await_drained(here, tell)
        code = _say_outcome(here, SETTLE_SECONDS if plan.steps and not is_adopting else 0.0)
        _say_addresses(here, prepared.project, is_adopting)
        return code


def _about_returning(names: Sequence[str]) -> tuple[str, ...]:
    dotenv = project.dotenv(Path.cwd(), os.environ)
    return (
        f"rotated out earlier, and about to be put back: {', '.join(names)}",
        "the old values may have leaked, and applications that have the new ones would be locked out",
        f"copy {dotenv.name}, and any certificates, from the manager that rotated them",
    )


def agree_to_returning(names: Sequence[str], options: PlanOptions) -> None:
    """A script says --yes to everything, and so to nothing in particular. Raises OperationRefused or click.Abort."""
    if not names or options.reuse_secrets:
        return
    if options.yes:
        raise OperationRefused(
            "refused, and nothing was changed: --yes does not put back secrets that were rotated out "
            f"({', '.join(names)}). To go back to them on purpose, type:  {Command('up --reuse-secrets')}"
        )
    questions.confirm(f"Put back what was rotated out ({', '.join(names)})?")


def _say_outcome(here: Inside, settle_seconds: float) -> int:
    """The health report has no line for queues or alarms, so alone it may not explain its exit code."""
    code = say_health(here, settle_seconds)
    if code == ExitCode.DEGRADED and (reasons := (here.status() or {}).get("reasons")):
        say(f"the cluster is degraded: {'; '.join(reasons)}. See: {STATUS}")
    return code


@swarm.command("restart")
@yes_option
def restart(yes: bool) -> int:
    """Restart the members one at a time, without applying any edit."""
    with place() as here:
        deployed = deployed_members(here)
        how = ", one after the other" if len(deployed) > 1 else ": an outage"
        ask(f"This restarts {', '.join(deployed)}{how}. Continue?", yes=yes)
        with stack_platform(here, None, str(RESTART), say) as platform:
            request_restart(platform)
            rollout.follow(platform, Observer(platform).plan(), str(RESTART), "the brokers", yes=True)
        return _say_outcome(here, SETTLE_SECONDS)


@swarm.command("finalize", cls=PassingCommand)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def finalize(arguments: tuple[str, ...]) -> int:
    """End an upgrade: `rmqcluster finalize` with its options, inside the stack."""
    with place() as here:
        deployed_members(here)
        return here.attach(MEMBERS, ["rmqcluster", "finalize", *arguments])


@swarm.command("convert", cls=PassingCommand)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def convert(arguments: tuple[str, ...]) -> int:
    """Turn classic queues into quorum queues: `rmqcluster convert` with its options, inside the stack."""
    with place() as here:
        deployed_members(here)
        return here.attach(MEMBERS, ["rmqcluster", "convert", *arguments])


@swarm.command("adopt", cls=PassingCommand)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def adopt(arguments: tuple[str, ...]) -> int:
    """Take over a cluster that was made by hand: `rmqcluster adopt` with its options, inside the stack."""
    with place() as here:
        deployed_members(here)
        return here.attach(MEMBERS, ["rmqcluster", "adopt", *arguments])


def _where(here: Inside) -> str:
    return f"stack {here.stack} on {here.engine.name}"


def _say_addresses(here: Inside, found: project.Project, is_adopting: bool) -> None:
    for line in report.consoles(here.engine, here.stack):
        say(line)
    if is_adopting:
        say(ADOPTION_PENDING)
    else:
        _say_logins(here, found)
    for line in tls_stages.reminders(found.tls):
        say(line)


def _say_logins(here: Inside, found: project.Project) -> None:
    say("\n".join([credentials(), *pages(here)]))
    port = AMQP_PORTS.tls if found.uses_tls else AMQP_PORTS.plain
    places = [(f"any broker inside {found.network}", f"rabbitmq:{port}")]
    for name, where in [*places, *report.published(here.engine, here.stack, port)]:
        url = project.amqp_url(found, project.dotenv(Path.cwd(), os.environ), where)
        say(f'connect to {name}:  export AMQP_URL="{url}"')
