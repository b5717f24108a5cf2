"""What `up`, `restart` and `scale` share on every platform: show the plan, ask for consent, follow the rollout."""

import functools
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, TypeVar

import click

from rmqcluster.cli import questions
from rmqcluster.cli.runner import Question, RunOptions, confirm
from rmqcluster.cli.session import echo_json
from rmqcluster.cli.terminal import say, waiting_for
from rmqcluster.deploy.rollout.definitions import with_correction
from rmqcluster.deploy.rollout.loop import Rollout
from rmqcluster.deploy.rollout.model import SIZES, Consent, Platform, RolloutPlan
from rmqcluster.deploy.rollout.text import plan_text, refusal_text
from rmqcluster.errors import ExitCode, OperationRefused, WrongArgument

F = TypeVar("F", bound=Callable[..., Any])
consent_option = click.option("--yes", is_flag=True, help="Agree to the steps that need consent.")
reuse_secrets_option = click.option(
    "--reuse-secrets", is_flag=True, help="Put back a stack's secrets that were rotated out; --yes does not."
)
reclaim_volumes_option = click.option(
    "--reclaim-volumes", is_flag=True, help="After a stack's .env was lost: use a new one with the old data."
)


@dataclass(frozen=True, slots=True)
class PlanOptions:
    only_plan: bool = False
    as_json: bool = False
    yes: bool = False
    agreed: tuple[Consent, ...] = ()  # consent that typing the command gives
    offers_correction: bool = False  # of drift: only `up` does, so that --yes for another change leaves it alone
    remove_leftovers: bool = False
    reuse_secrets: bool = False  # also those that were rotated out
    reclaim_volumes: bool = False  # that were deployed with another .env


def plan_options(function: F) -> F:
    """Adds `--plan`, `--json` and `--yes`; the command gets them as `options`."""

    @functools.wraps(function)
    def with_options(*args: Any, only_plan: bool, as_json: bool, yes: bool, **more: Any) -> Any:
        if as_json and not only_plan:
            raise click.UsageError("--json prints the plan: add --plan")
        return function(*args, options=PlanOptions(only_plan, as_json, yes), **more)

    decorated: Any = consent_option(with_options)
    decorated = click.option("--json", "as_json", is_flag=True, help="The plan as JSON.")(decorated)
    plan = click.option("--plan", "only_plan", is_flag=True, help="Show what would happen, and change nothing.")
    return plan(decorated)  # type: ignore[no-any-return]


def up_options(function: F) -> F:
    """`plan_options`, and what `up` may do about definitions that differ."""

    @functools.wraps(function)
    def with_options(*args: Any, options: PlanOptions, remove_leftovers: bool, **more: Any) -> Any:
        return function(
            *args, options=replace(options, offers_correction=True, remove_leftovers=remove_leftovers), **more
        )

    words = "Also remove what has left the definitions, except vhosts and what is in use."
    return plan_options(click.option("--remove-leftovers", is_flag=True, help=words)(with_options))  # type: ignore[return-value]


def rotation_options(function: F) -> F:
    """Adds `NAME...` and `--all`; the command gets them as `names` and `everything`."""
    decorated = click.option("--all", "everything", is_flag=True, help="Every secret except the CA.")(function)
    return click.argument("names", metavar="[NAME]...", nargs=-1)(decorated)


def app_options(function: F) -> F:
    """Adds `[MODULE]...`, `--from`, `--secrets` and `--env-file`."""
    directory, file = click.Path(exists=True, file_okay=False), click.Path(exists=True, dir_okay=False)
    of_source = "Your project's directory. By default here; for a stack, as last time or its own directory."
    of_env_file = "NAME=value lines for the imports and every task; by default as last time."
    function = click.option("--env-file", type=file, help=of_env_file)(function)
    of_secrets = "One file for each secret; by default as last time."
    function = click.option("--secrets", type=directory, help=of_secrets)(function)
    function = click.option("--from", "source", type=directory, help=of_source)(function)
    return click.argument("modules", metavar="[MODULE]...", nargs=-1)(function)


def size_of(text: str) -> int:
    """Raises WrongArgument."""
    if text.strip() not in map(str, SIZES):
        raise WrongArgument(f'a cluster has 1, 3, 5 or 7 members, not "{text}"')
    return int(text)


def show(plan: RolloutPlan, options: PlanOptions, *, unchanged: str, where: str = "") -> int:
    """Print the plan; returns the exit code of `--plan`. Raises OperationRefused for its refusals, unless as JSON."""
    if options.as_json:
        echo_json({"target": where, **plan.as_json()})
        return int(ExitCode.DEGRADED if plan.refusals else ExitCode.OK)
    has_drift = plan.definitions is not None and any(row["cause"] == "drift" for row in plan.definitions.rows)
    nothing = "" if plan.steps or plan.refusals or has_drift else unchanged
    say("\n".join(filter(None, (where, plan_text(plan), nothing))))
    if plan.refusals:
        raise OperationRefused(refusal_text(plan))
    return int(ExitCode.OK)


def agree(plan: RolloutPlan, options: PlanOptions) -> RolloutPlan:
    """Ask if a step needs consent, and raise click.Abort for anything but yes. Drift stays without a yes of its own."""
    reasons = dict.fromkeys(str(step.consent) for step in plan.steps if step.consent not in (None, *options.agreed))
    if reasons:
        question = Question(f"This needs your consent ({'; '.join(reasons)}; --yes gives it). Continue?")
        confirm(question, RunOptions(yes=options.yes))
    is_offered = options.offers_correction and plan.definitions is not None and plan.definitions.can_correct
    if is_offered and (options.yes or _wants_correction()):
        return with_correction(plan)
    return plan


def _wants_correction() -> bool:
    """An offer: after a no, the rollout goes on."""
    return sys.stdin.isatty() and questions.confirm("Correct the drift?", abort=False, err=True)


def follow(platform: Platform, plan: RolloutPlan, command: str, what: str, *, yes: bool = False) -> None:
    """`command` is what continues the change; `what` is shown as being waited for."""
    with waiting_for(what, say) as tell:
        Rollout(platform, plan, command, tell).run(yes=yes)
