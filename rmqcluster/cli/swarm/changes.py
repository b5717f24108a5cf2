"""`rmqcluster swarm check`, `up`, `app`, `scale`, `restart` and `finalize`: what changes a stack while it serves."""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import click

from rmqcluster.base.commands import ADOPT, STATUS, UP, Command
from rmqcluster.base.config.table import SIZE
from rmqcluster.base.steps import to_paste
from rmqcluster.broker.conf.haproxy import AMQP, listener_name
from rmqcluster.cli import rollout
from rmqcluster.cli.forwarding import forward
from rmqcluster.cli.named_cluster import DEMO_OPTION, STACK_OPTION, resolved
from rmqcluster.cli.rollout import PlanOptions, plan_options
from rmqcluster.cli.runner import Question, RunOptions, confirm
from rmqcluster.cli.swarm import group
from rmqcluster.cli.swarm.group import ask, credentials, pages, place, say_health, stack_target, swarm
from rmqcluster.cli.swarm.passing import PassingCommand
from rmqcluster.cli.terminal import say, waiting_for
from rmqcluster.cli.validate import CheckResult
from rmqcluster.deploy.rollout.loop import request_restart
from rmqcluster.deploy.rollout.model import RolloutPlan
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.swarm import app_image
from rmqcluster.deploy.swarm.deploy import (
    app_definitions,
    deployment,
    drain,
    reclaim,
    replaced_secrets,
    report,
    rotation,
    up,
    validation,
)
from rmqcluster.deploy.swarm.deploy.deployment import deployed_members, stack_platform
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES, Inside
from rmqcluster.deploy.swarm.deploy.platform import SwarmPlatform
from rmqcluster.deploy.swarm.facts import PROXY
from rmqcluster.deploy.swarm.images import app_context, image_changes
from rmqcluster.deploy.swarm.project import app_settings, environment, tls_stages
from rmqcluster.deploy.swarm.project import wanted as project
from rmqcluster.deploy.swarm.project.ports import AMQP_PORTS
from rmqcluster.deploy.swarm.project.proxy_wiring import OWN_HOST
from rmqcluster.errors import ConfigurationError, ExitCode
from rmqcluster.operate.targets.stack import StackTarget

RESTART = Command("restart")
SETTLE_SECONDS = 60.0  # containers that have just started can delay a heartbeat or a queue inspection
UP_TO_DATE = "the running stack is up to date"
ADOPTION_PENDING = (
    "ADOPTION PENDING: the cluster has its own accounts, and none of .env yet. To see what would change, and to agree, "
    "type:  {}"
)


@swarm.command("check")
@click.option("--before-build", is_flag=True, help="Without the images.")
def check(before_build: bool) -> None:
    """Report what is missing or invalid before `up`, with the command that fixes it."""
    result, services = examine(stack_target(), before_build=before_build)
    for line in result.warnings:
        say(f"warning: {line}", err=True)
    if result.problems:
        raise ConfigurationError("\n".join(["not ready:", *(f"  {line}" for line in result.problems)]))
    there = "Swarm, labels, secrets" if before_build else "Swarm, labels, secrets and images"
    say(f"ready: {there} are there ({services} services)")


def examine(target: StackTarget, *, before_build: bool) -> tuple[CheckResult, int]:
    """Also returns the number of services. Raises ConfigurationError for what keeps the files from being judged."""
    with place(target) as here:
        found = group.project_to_deploy(target.directory)
        if before_build:
            stack = up.check(found, here.engine)
            checked = validation.without_image(found, stack)
            return CheckResult(None, checked.problems, checked.warnings), len(stack["services"])
        prepared = up.prepare(found, here.engine)
        checked = validation.validate(here.engine, prepared.stack, found.directory)
        app_definitions.of_stack(prepared, here.engine)
        warnings = (*image_changes.unbuilt(prepared.member_image, found.variables), *checked.warnings)
        return CheckResult(prepared.version, checked.problems, warnings), len(prepared.stack["services"])


@swarm.command("up")
@rollout.reuse_secrets_option
@rollout.reclaim_volumes_option
@rollout.up_options
def up_command(options: PlanOptions, reuse_secrets: bool, reclaim_volumes: bool) -> int:
    """Deploy the stack, or roll out what has changed, one member at a time. Run it again if it is interrupted."""
    return roll_out(stack_target(), replace(options, reuse_secrets=reuse_secrets, reclaim_volumes=reclaim_volumes), {})


@swarm.command("scale")
@click.argument("size", metavar="N")
@plan_options
def scale(size: str, options: PlanOptions) -> int:
    """Grow or shrink to 1, 3, 5 or 7 members: sets RMQCLUSTER_SIZE in .env, and runs `up`."""
    return resize(stack_target(), size, options)


def resize(target: StackTarget, size: str, options: PlanOptions) -> int:
    wanted, path = str(rollout.size_of(size)), target.dotenv
    if os.environ.get(SIZE.name, wanted) != wanted:
        raise ConfigurationError(f"{SIZE.name} is set in the environment, where it wins over {path}. Unset it")
    return roll_out(target, options, {SIZE.name: wanted}, lambda: environment.set_value(path, SIZE.name, wanted))


@swarm.command("app")
@rollout.app_options
@rollout.consent_option
def app(modules: tuple[str, ...], source: str | None, secrets: str | None, env_file: str | None, yes: bool) -> int:
    """Run the @task functions of your modules on the workers: builds their image, and runs `up`.

    The image gets the code, without hidden files, virtual environments, secrets, keys, backups and what .dockerignore
    excludes; paths in .rmqcluster-include are added. Nothing changes unless the requirements install and the modules
    import. The choice is kept in .env; repeat the command after an edit.
    Without MODULE, tasks are found in Django's installed apps.
    """
    return run_app(stack_target(), modules, source, secrets, env_file, yes=yes)


def run_app(
    target: StackTarget,
    modules: tuple[str, ...],
    source: str | None,
    secrets: str | None,
    env_file: str | None,
    *,
    yes: bool,
) -> int:
    found, path = project.find(target.directory, os.environ), target.dotenv
    source, secrets, env_file = (_seen_from(target.directory, typed) for typed in (source, secrets, env_file))
    modules = modules or app_context.django_project(found, source, env_file, os.environ, say)
    edits = app_settings.edits(found, modules, source, secrets, os.environ, env_file)
    with place(target) as here:
        with waiting_for("the image", say) as tell:
            up.check(found.having(edits), here.engine)
            app_image.build(found.having(edits), here.engine, tell)
        options = PlanOptions(yes=yes)
        code = roll_out(target, options, edits, lambda: environment.set_values(path, edits) if edits else None)
    say(app_settings.how_to_submit(found.having(edits), path))
    return code


def _seen_from(directory: Path, typed: str | None) -> str | None:
    """A path in `.env` starts at the stack's directory, wherever it was typed."""
    if typed is None or Path(typed).is_absolute() or directory.resolve() == Path.cwd():
        return typed
    return os.path.relpath(Path(typed).resolve(), directory.resolve())


def roll_out(
    target: StackTarget, options: PlanOptions, edits: Mapping[str, str], agreed: Callable[[], None] = lambda: None
) -> int:
    dotenv = target.dotenv
    with place(target) as here:
        try:
            prepared = up.prepare(group.project_to_deploy(target.directory).having(edits), here.engine)
            reclaimed, notes = reclaim.edits(here.engine, prepared, os.environ) if options.reclaim_volumes else ({}, [])
            if reclaimed:
                prepared = up.prepare(prepared.given.having(reclaimed), here.engine)
            definitions = app_definitions.of_stack(prepared, here.engine)
        except ConfigurationError as error:
            if not options.as_json:
                raise
            return rollout.show(RolloutPlan(refusals=(str(error),)), options, unchanged="", where=_where(here))
        with stack_platform(here, prepared, "" if options.only_plan else str(UP), say) as platform:
            with waiting_for("the plan", say):
                plan = deployment.plan(prepared, platform, here, remove_leftovers=options.remove_leftovers)
                history = replaced_secrets.read(here.engine, prepared, platform.observe())
            plan = replace(plan, warnings=(*plan.warnings, *notes))
            if history.returning:
                plan = replace(plan, warnings=(*plan.warnings, *_about_returning(history.returning, dotenv)))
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
            if options.reclaim_volumes:
                environment.set_values(dotenv, reclaimed)
                _reclaim_postgres(here, prepared, platform)
            rollout.follow(platform, plan, str(UP), f"stack {here.stack}", yes=options.yes)
            is_adopting = Observer(platform).survey().adopting
            deployment.finish(prepared, platform, here, rotation.previous(dotenv))
            if definitions:
                app_definitions.apply(here, prepared.project, definitions, say)
            with waiting_for("the old workers", say) as tell:
                drain.await_drained(here, tell)
        code = _say_outcome(here, SETTLE_SECONDS if plan.steps and not is_adopting else 0.0)
        _say_addresses(here, prepared.project, is_adopting)
        return code


def _reclaim_postgres(here: Inside, prepared: up.Prepared, platform: SwarmPlatform) -> None:
    """Ahead of the rollout, so that no scheduler starts with a password that is refused."""
    if POSTGRES not in prepared.stack["services"]:
        return
    if POSTGRES not in here.engine.services(here.stack):
        platform.deploy([POSTGRES])
    reclaim.reset_postgres_password(here.engine, prepared)


def _about_returning(names: Sequence[str], dotenv: Path) -> tuple[str, ...]:
    return (
        f"rotated out earlier, and about to be put back: {', '.join(names)}",
        "the old values may have leaked, and applications that have the new ones would be locked out",
        f"copy {dotenv.name}, and any certificates, from the manager that rotated them",
    )


def agree_to_returning(names: Sequence[str], options: PlanOptions) -> None:
    """A script says --yes to everything, and so to nothing in particular. Raises OperationRefused or click.Abort."""
    if not names or options.reuse_secrets:
        return
    refusal = (
        "refused, and nothing was changed: --yes does not put back secrets that were rotated out "
        f"({', '.join(names)}). To go back to them on purpose, type:  {Command('up --reuse-secrets')}"
    )
    confirm(Question(f"Put back what was rotated out ({', '.join(names)})?", refusal), RunOptions(yes=options.yes))


def _say_outcome(here: Inside, settle_seconds: float) -> int:
    """The health report has no line for queues or alarms, so alone it may not explain its exit code."""
    code = say_health(here, settle_seconds)
    if code == ExitCode.DEGRADED and (reasons := (here.status() or {}).get("reasons")):
        say("\n".join(["", "The cluster is degraded:", *(f"  {reason}" for reason in reasons)]))
        say(to_paste("See what to do", str(STATUS)))
    return code


@swarm.command("restart")
@plan_options
def restart(options: PlanOptions) -> int:
    """Restart the members one at a time, without applying any edit."""
    return restart_members(stack_target(), options)


def restart_members(target: StackTarget, options: PlanOptions) -> int:
    with place(target) as here:
        deployed = deployed_members(here)
        if options.only_plan:
            with stack_platform(here, None, "", say) as platform, waiting_for("the plan", say):
                plan = Observer(platform).restart_plan()
            return rollout.show(plan, options, unchanged="", where=_where(here))
        how = ", one after the other" if len(deployed) > 1 else ": an outage"
        ask(f"This restarts {', '.join(deployed)}{how}. Continue?", yes=options.yes)
        with stack_platform(here, None, str(RESTART), say) as platform:
            request_restart(platform)
            rollout.follow(platform, Observer(platform).plan(), str(RESTART), "the brokers", yes=True)
        return _say_outcome(here, SETTLE_SECONDS)


class _Alias(PassingCommand):
    """Has the help of the command of the same name, which gets the arguments inside the stack."""

    def format_options(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        _, command = resolved(context, [str(self.name)])
        own = (option for option in command.get_params(context) if not {DEMO_OPTION, STACK_OPTION} & set(option.opts))
        with formatter.section("Options"):
            formatter.write_dl([record for option in own if (record := option.get_help_record(context))])


def _pass_on(*words: str) -> int:
    target = stack_target()
    with place(target) as here:
        deployed_members(here)
        return forward(target, words)


@swarm.command("finalize", cls=_Alias)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def finalize(arguments: tuple[str, ...]) -> int:
    """End an upgrade: `rmqcluster finalize` with its options, inside the stack."""
    return _pass_on("finalize", *arguments)


@swarm.command("convert", cls=_Alias)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def convert(arguments: tuple[str, ...]) -> int:
    """Turn classic queues into quorum queues: `rmqcluster convert` with its options, inside the stack."""
    return _pass_on("convert", *arguments)


@swarm.command("adopt", cls=_Alias)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def adopt(arguments: tuple[str, ...]) -> int:
    """Take over a cluster that was made by hand: `rmqcluster adopt` with its options, inside the stack."""
    return _pass_on("adopt", *arguments)


def _where(here: Inside) -> str:
    return f"stack {here.stack} on {here.engine.name}"


def _say_addresses(here: Inside, found: project.Project, is_adopting: bool) -> None:
    if consoles := report.consoles(here.engine, here.stack):
        say("\n" + to_paste("Management consoles", *consoles))
    if is_adopting:
        say(ADOPTION_PENDING.format(ADOPT))
    else:
        _say_logins(here, found)
    for line in tls_stages.reminders(found.tls):
        say(line)


def _say_proxies(here: Inside, wanted: project.Project, port: int) -> None:
    url = partial(project.amqp_url, wanted, project.dotenv(wanted.directory, os.environ))
    published = report.published_by_proxy(here.engine, here.stack)
    for listener, addresses in published.items():
        say(f"{listener.upper()} through the proxies:  {'  '.join(addresses)}")
    if direct := dict(report.published(here.engine, here.stack, port)):
        say(f"the members without a proxy:  {'  '.join(direct.values())}")
    options = f'--network {wanted.network} --env AMQP_URL="{url(f"{OWN_HOST}:{port}")}"'
    say("")
    say(to_paste("Connect a service to the proxy of its own host, with these options", options))
    say(to_paste(f"Connect to any proxy inside {wanted.network}", f'export AMQP_URL="{url(f"{PROXY}:{port}")}"'))
    for address in published.get(listener_name(AMQP, is_tls=wanted.uses_tls), [])[:1]:
        say(to_paste("Connect to one proxy from outside", f'export AMQP_URL="{url(address)}"'))


def _say_logins(here: Inside, found: project.Project) -> None:
    say("\n".join([credentials(), *pages(here), *report.protocols(here.engine, here.stack)]))
    port = AMQP_PORTS.tls if found.uses_tls else AMQP_PORTS.plain
    if found.has_proxy:
        _say_proxies(here, found, port)
        return
    places = [(f"any broker inside {found.network}", f"rabbitmq:{port}")]
    say("")
    for name, where in [*places, *report.published(here.engine, here.stack, port)]:
        url = project.amqp_url(found, project.dotenv(found.directory, os.environ), where)
        say(to_paste(f"Connect to {name}", f'export AMQP_URL="{url}"'))
