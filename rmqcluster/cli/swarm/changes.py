"""Checks a stack, and changes it while it serves: `check`, `up`, `scale`, `app` and `restart`.

`roll_out` is the main function. A *project* is the stack's directory with its variables, and `Inside` runs programs in
the stack's containers.
"""

import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

from rmqcluster.base.commands import ADOPT, STATUS, UP, Command
from rmqcluster.base.config.table import SIZE
from rmqcluster.base.steps import to_paste
from rmqcluster.cli import questions, rollout
from rmqcluster.cli.rollout import AppOptions, PlanOptions
from rmqcluster.cli.runner import Question, RunOptions, confirm
from rmqcluster.cli.swarm import addresses, opening
from rmqcluster.cli.swarm.opening import ask, place
from rmqcluster.cli.swarm.points import BackupSteps
from rmqcluster.cli.terminal import say, waiting_for
from rmqcluster.cli.validate import CheckResult
from rmqcluster.deploy.rollout import transient
from rmqcluster.deploy.rollout.definitions import may_fill_queues
from rmqcluster.deploy.rollout.loop import request_restart
from rmqcluster.deploy.rollout.model import RolloutPlan
from rmqcluster.deploy.rollout.planner import expiry_refusals
from rmqcluster.deploy.rollout.questions import Observer
from rmqcluster.deploy.rollout.safer_defaults import with_offers
from rmqcluster.deploy.rollout.survey import Survey
from rmqcluster.deploy.swarm import app_image
from rmqcluster.deploy.swarm.deploy import (
    app_definitions,
    deployment,
    drain,
    health,
    reclaim,
    replaced_secrets,
    rotation,
    taken_over,
    tls,
    up,
    validation,
)
from rmqcluster.deploy.swarm.deploy.deployment import deployed_members, stack_platform
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES, Inside
from rmqcluster.deploy.swarm.deploy.overlay import OverlayGuard
from rmqcluster.deploy.swarm.deploy.platform import SwarmPlatform
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.images import app_context, image_changes
from rmqcluster.deploy.swarm.project import app_settings, environment, new_hosts, publishing
from rmqcluster.deploy.swarm.project import wanted as project
from rmqcluster.deploy.swarm.project.wanted import Project
from rmqcluster.errors import ConfigurationError, ExitCode, OperationRefused
from rmqcluster.operate.targets.stack import StackTarget

RESTART = Command("restart")
# How long a cluster may take to become healthy after a rollout. Containers that have just started can delay a
# heartbeat or a queue inspection.
SETTLE_SECONDS = 60.0
UP_TO_DATE = "the running stack is up to date"
ADOPTION_PENDING = (
    "ADOPTION PENDING: the cluster has its own accounts, and none of .env yet. To see what would change, and to agree, "
    "type:  {}"
)


def examine(target: StackTarget, *, before_build: bool) -> CheckResult:
    """Check the stack's files, Swarm and images, and return the result.

    `before_build` leaves out all that needs an image. Raises ConfigurationError for a problem that keeps the files from
    being checked.
    """
    with place(target) as inside:
        stack_project = opening.own_project(target, inside.engine)
        if before_build:
            stack = up.check(stack_project, inside.engine)
            findings = validation.without_image(stack_project, stack)
            return CheckResult(None, findings.problems, findings.warnings)
        prepared = up.prepare(stack_project, inside.engine)
        findings = validation.validate(inside.engine, prepared.stack, stack_project.directory)
        app_definitions.of_stack(prepared, inside.engine)  # called only for the errors that it raises
        warnings = (*image_changes.unbuilt(prepared.member_image, stack_project.variables), *findings.warnings)
        return CheckResult(prepared.version, findings.problems, warnings)


def resize(target: StackTarget, size: str, options: PlanOptions) -> int:
    """Roll out a new number of members, and return the exit code. The number is written to `.env` after consent."""
    new_size = str(rollout.size_of(size))
    dotenv = target.dotenv
    if os.environ.get(SIZE.name, new_size) != new_size:
        raise ConfigurationError(f"{SIZE.name} is set in the environment, where it wins over {dotenv}. Unset it")
    return roll_out(target, options, {SIZE.name: new_size}, lambda: environment.set_value(dotenv, SIZE.name, new_size))


def run_app(target: StackTarget, application: AppOptions, *, yes: bool) -> int:
    """Build the workers' image with the task functions of this application, roll it out, and return the exit code.

    The choice of modules and paths is written to `.env` once the rollout is agreed to.
    """
    stack_project = project.find(target.directory, os.environ)
    dotenv = target.dotenv
    typed_paths = (application.source, application.secrets, application.env_file)
    source, secrets, env_file = (_seen_from(target.directory, path) for path in typed_paths)
    modules = application.modules or app_context.django_project(stack_project, source, env_file, os.environ, say)
    edits = app_settings.edits(stack_project, modules, source, secrets, os.environ, env_file)
    with place(target) as inside:
        opening.refuse_takeover(target, stack_project, inside.engine)
        with waiting_for("the image", say) as progress:
            up.check(stack_project.having(edits), inside.engine)
            app_image.build(stack_project.having(edits), inside.engine, progress)
        options = PlanOptions(yes=yes)
        code = roll_out(target, options, edits, lambda: environment.set_values(dotenv, edits) if edits else None)
    say(app_settings.how_to_submit(stack_project.having(edits), dotenv))
    return code


def _seen_from(directory: Path, typed: str | None) -> str | None:
    """Convert a path that was typed relative to the working directory into one relative to `directory`.

    A path in `.env` starts at the stack's directory, wherever the command was typed.
    """
    if typed is None or Path(typed).is_absolute() or directory.resolve() == Path.cwd():
        return typed
    return os.path.relpath(Path(typed).resolve(), directory.resolve())


def roll_out(
    target: StackTarget, options: PlanOptions, edits: Mapping[str, str], agreed: Callable[[], None] = lambda: None
) -> int:
    """Plan the stack's deployment, get consent, roll it out, and print its health and addresses.

    `edits` are variables that take the place of those in `.env`. `agreed` is called after consent and before the first
    change, so that the caller can store them. With `--plan`, only the plan is printed. Returns the exit code.
    """
    dotenv = target.dotenv
    with place(target) as inside:
        try:
            as_written = opening.own_project(target, inside.engine)
            stack_project = as_written.having(edits)
            offer_host_labels(inside.engine, stack_project, options)
            prepared = up.prepare(stack_project, inside.engine)
            reclaimed, notes = (
                reclaim.edits(inside.engine, prepared, os.environ) if options.reclaim_volumes else ({}, [])
            )
            if reclaimed:
                prepared = up.prepare(prepared.given.having(reclaimed), inside.engine)
            definitions = app_definitions.of_stack(prepared, inside.engine)
        except ConfigurationError as error:
            if not options.as_json:
                raise
            return rollout.show(RolloutPlan(refusals=(str(error),)), options, unchanged="", where=_where(inside))
        # An empty command name means that the stack's lock is not taken.
        with stack_platform(inside, prepared, "" if options.only_plan else str(UP), say) as platform:
            # Another directory may have deployed the stack while this command waited for an answer.
            opening.refuse_takeover(target, as_written, inside.engine)
            backup_steps = BackupSteps(target, inside, prepared)
            with waiting_for("the plan", say):
                plan = backup_steps.checked(_plan(prepared, platform, inside, options), only_plan=options.only_plan)
                secret_history = replaced_secrets.read(inside.engine, prepared, platform.observe())
                to_confirm = taken_over.warnings(inside.engine, prepared, is_reclaiming=options.reclaim_volumes)
            returning = _about_returning(secret_history.returning, dotenv) if secret_history.returning else ()
            plan = replace(plan, warnings=(*plan.warnings, *notes, *to_confirm, *returning, *_held_back(stack_project)))
            if plan.steps and not options.as_json:
                plan = replace(plan, afterwards=(*plan.afterwards, *deployment.about_images(prepared, inside.engine)))
            if options.shows_offers:
                plan = with_offers(plan, prepared.given.variables, prepared.project.size, is_on_hosts=False)
            code = rollout.show(plan, options, unchanged=UP_TO_DATE, where=_where(inside))
            if options.only_plan:
                return code
            agree_to_returning(secret_history.returning, options)
            if to_confirm:
                ask(taken_over.QUESTION, yes=options.yes)
            plan = rollout.agree(plan, options)
            agreed()
            platform.guard()  # raises if this command has lost the stack's lock
            replaced_secrets.record(inside.engine, inside.stack, secret_history)
            opening.keep_from_git(target.directory)
            backup_steps.begin(plan)
            publishing.record(dotenv, stack_project.variables, say)
            if options.reclaim_volumes:
                environment.set_values(dotenv, reclaimed)
                _reclaim_postgres(inside, prepared, platform)
            guard = OverlayGuard(inside)
            plan = rollout.follow(
                platform, plan, str(UP), f"stack {inside.stack}", yes=options.yes, while_waiting=guard.check
            )
            survey = Observer(platform).survey()
            deployment.finish(prepared, platform, inside, rotation.previous(dotenv))
            if definitions:
                app_definitions.apply(inside, prepared.project, definitions, say)
            with waiting_for("the old workers", say) as progress:
                drain.await_drained(inside, progress)
            backup_code = backup_steps.finish()
        code = _say_outcome(inside, target.project.has_tasks, plan, survey, is_brief=True)
        _say_addresses(inside, prepared.project, survey.adopting is True)
        return max(code, backup_code, rollout.report_drift(plan, options))


def _plan(prepared: up.Prepared, platform: SwarmPlatform, inside: Inside, options: PlanOptions) -> RolloutPlan:
    return deployment.plan(
        prepared,
        platform,
        inside,
        remove_leftovers=options.remove_leftovers,
        abandons_database=options.abandon_database,
    )


def _reclaim_postgres(inside: Inside, prepared: up.Prepared, platform: SwarmPlatform) -> None:
    """Give a reclaimed PostgreSQL volume the password of the new `.env`, and deploy the service first if need be.

    This comes before the rollout, so that no scheduler starts with a password that is refused.
    """
    if POSTGRES not in prepared.stack["services"]:
        return
    if POSTGRES not in inside.engine.services(inside.stack):
        platform.deploy([POSTGRES])
    reclaim.reset_postgres_password(inside.engine, prepared)


def _about_returning(names: Sequence[str], dotenv: Path) -> tuple[str, ...]:
    """Return the warnings about secrets that were rotated out earlier, and that this rollout would put back."""
    return (
        f"rotated out earlier, and about to be put back: {', '.join(names)}",
        "the old values may have leaked, and applications that have the new ones would be locked out",
        f"copy {dotenv.name}, and any certificates, from the manager that rotated them",
    )


def agree_to_returning(names: Sequence[str], options: PlanOptions) -> None:
    """Ask before the secrets `names`, which were rotated out, are put back, unless `--reuse-secrets` was given.

    `--yes` does not count, because a script says yes to everything. Raises OperationRefused for `--yes`, and
    click.Abort for a no.
    """
    if not names or options.reuse_secrets:
        return
    refusal = (
        "refused, and nothing was changed: --yes does not put back secrets that were rotated out "
        f"({', '.join(names)}). To go back to them on purpose, type:  {Command('up --reuse-secrets')}"
    )
    confirm(Question(f"Put back what was rotated out ({', '.join(names)})?", refusal), RunOptions(yes=options.yes))


def _held_back(stack_project: Project) -> tuple[str, ...]:
    """Return the warning about the user's services that a mark in the directory keeps from being deployed."""
    services = stack_project.held_back_services
    warning = f"{', '.join(services)} will not run until this site has been promoted, or its restore has ended"
    return (warning,) if services else ()


def _say_outcome(inside: Inside, has_tasks: bool, plan: RolloutPlan, survey: Survey, *, is_brief: bool = False) -> int:
    """Print the health report after this plan, and the reasons if the cluster is degraded. Return the exit code.

    With `is_brief`, a healthy cluster gets only the verdict and the line about warnings. The health report has no line
    for queues or alarms, so on its own it may not explain its exit code. The rollout has named any full queues, which
    count only if the plan may have caused them.
    """
    may_have_filled = bool(survey.full_queues) and may_fill_queues(plan)
    seconds = SETTLE_SECONDS if plan.steps and not (survey.adopting or may_have_filled) else 0.0
    with waiting_for("a healthy cluster", say) if seconds else nullcontext():
        code, report = health.settled_health(
            inside, has_tasks, seconds, ignore_full_queues=bool(survey.full_queues) and not may_have_filled
        )
    if is_brief and code == ExitCode.OK and not survey.full_queues:
        warnings = [line for line in report.splitlines() if line.startswith("warnings: ")]
        say("\n".join(["", f"HEALTHY  stack {inside.stack} is up. See: {STATUS}", *warnings]))
        return code
    say(report)
    if code == ExitCode.DEGRADED and (reasons := (inside.status() or {}).get("reasons")):
        say("\n".join(["", "The cluster is degraded:", *(f"  {reason}" for reason in reasons)]))
        say(to_paste("See what to do", str(STATUS)))
    return code


def restart_members(target: StackTarget, options: PlanOptions) -> int:
    """Ask for confirmation, restart the stack's members one at a time, print its health, and return the exit code.

    With `--plan`, only the plan is printed.
    """
    with place(target) as inside:
        members = deployed_members(inside)
        target.require_ownership(inside.engine)
        with stack_platform(inside, None, "", say) as platform, waiting_for("the plan", say):
            plan = Observer(platform).restart_plan()
        if options.only_plan:
            return rollout.show(plan, options, unchanged="", where=_where(inside))
        for line in transient.lines(plan.transient):
            say(line)
        manner = ", one after the other" if len(members) > 1 else ": an outage"
        ask(f"This restarts {', '.join(members)}{manner}. Continue?", yes=options.yes)
        with stack_platform(inside, None, str(RESTART), say) as platform:
            if refusal := next(expiry_refusals(platform.observe()), ""):
                raise OperationRefused(refusal)
            request_restart(platform)
            rollout.follow(platform, plan, str(RESTART), "the brokers", yes=options.yes)
            survey = Observer(platform).survey()
        return _say_outcome(inside, target.project.has_tasks, plan, survey)


def _where(inside: Inside) -> str:
    """Describe the stack and its Docker engine, for the first line of a plan."""
    return f"stack {inside.stack} on {inside.engine.name}"


def _say_addresses(inside: Inside, stack_project: project.Project, is_adopting: bool) -> None:
    """Print the end of the output of `up`: how to connect, or first how to adopt."""
    say(ADOPTION_PENDING.format(ADOPT) if is_adopting else addresses.closing(inside.engine, stack_project))


def offer_host_labels(engine: Engine, project: Project, options: PlanOptions) -> None:
    """Label three unlabelled hosts if the operator agrees. Otherwise, the checks of `up` print the commands."""
    can_agree = not options.only_plan and (options.yes or sys.stdin.isatty())
    if not can_agree or engine.swarm_trouble() or engine.services(project.stack):
        return
    stack = tls.settled(project, engine).render()
    proposal = new_hosts.proposed_labels(stack, engine.nodes())
    # Where data exists, as in a recreated Swarm, each member has to return to the host that has its volume.
    has_data = options.reclaim_volumes or any(volume.get("external") for volume in stack["volumes"].values())
    if not proposal or has_data or engine.has_volumes(project.stack):
        return
    say("The hosts need labels, which decide where each member and worker runs:")
    for node, labels in proposal:
        say(f"  {node.name}: {', '.join(labels)}")
    if options.yes or questions.confirm("Add these labels?", abort=False, err=True):
        for node, labels in proposal:
            engine.label_node(node.id, labels)
        say("The hosts are labelled.")
