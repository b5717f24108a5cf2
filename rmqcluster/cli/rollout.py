"""The options and steps that `up`, `scale`, `restart`, `rotate` and `app` share between the kinds of deployment.

The steps are `show` for the plan, `agree` for the operator's consent, and `follow` for the rollout itself.
"""

import functools
import sys
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, replace
from typing import Any

import click

from rmqcluster.base.commands import Command
from rmqcluster.cli import questions
from rmqcluster.cli.runner import F, Question, RunOptions, confirm, recorded
from rmqcluster.cli.terminal import echo_json, say, waiting_for
from rmqcluster.deploy.rollout.definitions import leaves_drift, with_correction
from rmqcluster.deploy.rollout.loop import Rollout
from rmqcluster.deploy.rollout.model import SIZES, Consent, Platform, RolloutPlan
from rmqcluster.deploy.rollout.text import plan_text, refusal_text
from rmqcluster.errors import ExitCode, OperationRefused, WrongArgument

consent_option = click.option("--yes", is_flag=True, help="Agree to the steps that need consent.")
reuse_secrets_option = click.option(
    "--reuse-secrets",
    is_flag=True,
    help="Allow a stack to go back to secrets that a rotation has replaced. --yes does not allow that.",
)
reclaim_volumes_option = click.option(
    "--reclaim-volumes",
    is_flag=True,
    help="Start a stack on its old volumes with a new .env, after the old .env was lost.",
)
abandon_database_option = click.option(
    "--abandon-database",
    is_flag=True,
    help="Start a stack's PostgreSQL without the data of a host that is lost. --yes does not allow that.",
)


@dataclass(frozen=True, slots=True)
class PlanOptions:
    """How a rollout is shown and confirmed, and which extra changes it may make."""

    only_plan: bool = False
    as_json: bool = False
    yes: bool = False
    agreed: tuple[Consent, ...] = ()  # kinds of consent that the command implies, and that are not asked for
    # Whether to offer correcting drift. Only `up` does, so that --yes for another change leaves drift alone.
    offers_correction: bool = False
    remove_leftovers: bool = False
    reuse_secrets: bool = False  # deploy even secrets that an earlier rotation has replaced
    reclaim_volumes: bool = False  # take over volumes that were deployed with another .env
    abandon_database: bool = False  # start PostgreSQL without the data of a lost host

    @property
    def shows_offers(self) -> bool:
        """Whether the plan offers safer settings, which only `up --plan` does."""
        return self.only_plan and self.offers_correction


@dataclass(frozen=True, slots=True)
class AppOptions:
    """The application whose task functions `app` and `dev` run. A path is None if its option was not given."""

    modules: tuple[str, ...]
    source: str | None
    secrets: str | None
    env_file: str | None


def plan_options(function: F) -> F:
    """Add `--plan`, `--json` and `--yes` to a command, which gets them as `options`, a `PlanOptions`."""

    @functools.wraps(function)
    def with_options(*args: Any, only_plan: bool, as_json: bool, yes: bool, **more: Any) -> Any:
        if as_json and not only_plan:
            raise click.UsageError("--json prints the plan: add --plan")
        return function(*args, options=PlanOptions(only_plan, as_json, yes), **more)

    decorated: Any = consent_option(with_options)
    decorated = click.option("--json", "as_json", is_flag=True, help="With --plan, print the plan as JSON.")(decorated)
    plan_option = click.option("--plan", "only_plan", is_flag=True, help="Show what would happen, and change nothing.")
    return plan_option(decorated)  # type: ignore[no-any-return]


def up_options(function: F) -> F:
    """Add `--remove-leftovers` and the options of `plan_options` to `up`, and let it offer to correct drift."""

    @functools.wraps(function)
    def with_options(*args: Any, options: PlanOptions, remove_leftovers: bool, **more: Any) -> Any:
        return function(
            *args, options=replace(options, offers_correction=True, remove_leftovers=remove_leftovers), **more
        )

    help_text = "Also remove objects that are no longer in the definitions, except those that are in use."
    return plan_options(click.option("--remove-leftovers", is_flag=True, help=help_text)(with_options))  # type: ignore[return-value]


def rotation_options(function: F) -> F:
    """Add `NAME...` and `--all` to a command, which gets them as `names` and `everything`."""
    decorated = click.option("--all", "everything", is_flag=True, help="Rotate every secret except the CA.")(function)
    return click.argument("names", metavar="[NAME]...", nargs=-1)(decorated)


def app_options(function: F) -> F:
    """Add `[MODULE]...`, `--from`, `--secrets` and `--env-file` to a command, which passes them to `AppOptions`."""
    directory = click.Path(exists=True, file_okay=False)
    file = click.Path(exists=True, dir_okay=False)
    source_help = (
        "Take the application's code from this directory. The default is the current directory; "
        "for a stack, it is the directory given last time, or else the stack's own."
    )
    env_file_help = (
        "Set the environment variables in this file of NAME=value lines for the imports and for every task. "
        "The default is the file given last time."
    )
    function = click.option("--env-file", type=file, help=env_file_help)(function)
    secrets_help = (
        "Read the tasks' secrets from this directory, which has one file for each. "
        "The default is the directory given last time."
    )
    function = click.option("--secrets", type=directory, help=secrets_help)(function)
    function = click.option("--from", "source", type=directory, help=source_help)(function)
    return click.argument("modules", metavar="[MODULE]...", nargs=-1)(function)


def size_of(text: str) -> int:
    """Parse a number of members. Raises WrongArgument unless it is 1, 3, 5 or 7."""
    if text.strip() not in map(str, SIZES):
        raise WrongArgument(f'a cluster has 1, 3, 5 or 7 members, not "{text}"')
    return int(text)


def show(plan: RolloutPlan, options: PlanOptions, *, unchanged: str, where: str = "") -> int:
    """Print the plan, and return the exit code that `--plan` has.

    `where` describes the cluster, and `unchanged` is printed if there is nothing to do. Raises OperationRefused if the
    plan has refusals, unless it is printed as JSON.
    """
    code = int(ExitCode.DEGRADED if plan.refusals or plan.not_compared else ExitCode.OK)
    if options.as_json:
        echo_json({"target": where, **plan.as_json()})
        return code
    has_drift = plan.definitions is not None and any(row["cause"] == "drift" for row in plan.definitions.rows)
    no_change_text = "" if plan.steps or plan.refusals or plan.not_compared or has_drift else unchanged
    say("\n".join(filter(None, (where, plan_text(plan), no_change_text))))
    if plan.refusals:
        raise OperationRefused(refusal_text(plan))
    return code


def agree(plan: RolloutPlan, options: PlanOptions) -> RolloutPlan:
    """Get the operator's consent to the steps that need it, and return the plan to carry out.

    Raises click.Abort if consent is refused. With `options.offers_correction`, correcting drift is offered in a
    separate question, if there is a terminal. It is added to the plan only after a yes to that, or with `--yes`.
    """
    consents = [*(step.consent for step in plan.steps), Consent.DISCARD if plan.transient else None]
    reasons = dict.fromkeys(str(consent) for consent in consents if consent not in (None, *options.agreed))
    if reasons:
        question = Question(f"This needs your consent ({'; '.join(reasons)}; --yes gives it). Continue?")
        confirm(question, RunOptions(yes=options.yes))
    is_offered = options.offers_correction and plan.definitions is not None and plan.definitions.can_correct
    if is_offered and (options.yes or _wants_correction()):
        return with_correction(plan)
    return plan


def _wants_correction() -> bool:
    """Ask whether to correct the drift, if there is a terminal. A no does not stop the rollout."""
    return sys.stdin.isatty() and questions.confirm("Correct the drift?", abort=False, err=True)


def report_drift(plan: RolloutPlan, options: PlanOptions) -> int:
    """Say if `up` has left drift, and return the exit code for that. A script must not take it for success."""
    if not (options.offers_correction and leaves_drift(plan)):
        return int(ExitCode.OK)
    say(f"The brokers still differ from the definitions. To correct that drift, type:  {Command('up --yes')}", err=True)
    return int(ExitCode.DEGRADED)


def follow(
    platform: Platform,
    plan: RolloutPlan,
    command: str,
    what: str,
    *,
    yes: bool = False,
    while_waiting: Callable[[], None] = lambda: None,
) -> RolloutPlan:
    """Carry out the rollout, print its progress, and return the plan as it was carried out.

    `command` is what the operator can type to continue it after an interruption. The spinner shows "waiting for
    `what`".
    """
    is_recorded = plan.steps or plan.follows_unfinished
    with recorded(is_rollout=True) if is_recorded else nullcontext(), waiting_for(what, say) as progress:
        return Rollout(platform, plan, command, progress, while_waiting=while_waiting).run(yes=yes)
