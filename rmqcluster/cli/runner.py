"""The one way in which a command changes something: show the plan, confirm, apply, print the result."""

import functools
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import click

from rmqcluster.cli import questions
from rmqcluster.cli.session import F, echo_json
from rmqcluster.cli.terminal import ended_in_order, say, waiting_for
from rmqcluster.errors import ExitCode, OperationRefused, RmqclusterError
from rmqcluster.text import Say, printable


@dataclass(frozen=True, slots=True)
class RunOptions:
    only_plan: bool = False
    yes: bool = False
    as_json: bool = False


@dataclass(frozen=True, slots=True)
class Question:
    """`--yes` answers it. With `refusal_for_yes` it does not, as a script says yes to everything."""

    text: str = "Continue?"
    refusal_for_yes: str = ""


@dataclass(frozen=True, slots=True)
class TypedName:
    """A name that has to be typed, or `given` with an option. `--yes` never replaces it."""

    prompt: str
    expected: str
    given: str | None = None


Confirmation = Question | TypedName


@dataclass(frozen=True, slots=True)
class Printout:
    """A plan or a result, for people and for `--json`."""

    text: str
    document: object
    exit_code: ExitCode = ExitCode.OK


@dataclass(frozen=True, slots=True)
class Proposal:
    """What a command is about to do. `apply` gets a function for its progress, while `doing` is waited for."""

    plan: Printout
    apply: Callable[[Say], Printout]
    doing: str
    confirmations: Sequence[Confirmation] = ()
    refusal: RmqclusterError | None = None


def run_options(function: F) -> F:
    """Adds `--plan` and `--yes`. With `--json`, which the command has already, it gets them as `options`."""

    @functools.wraps(function)
    def with_options(*args: Any, only_plan: bool, yes: bool, as_json: bool, **others: Any) -> Any:
        return function(*args, options=RunOptions(only_plan, yes, as_json), **others)

    plan = click.option("--plan", "only_plan", is_flag=True, help="Show what would happen, and change nothing.")
    return plan(click.option("--yes", is_flag=True, help="Do not ask.")(with_options))  # type: ignore[return-value]


def carry_out(proposal: Proposal, options: RunOptions) -> int:
    """Returns the exit code. Raises the refusal, and click.Abort for a no.

    With `--json`, the standard output has one document and nothing else.
    """
    if options.only_plan:
        return render(proposal.plan, options)
    if proposal.plan.text:
        say(proposal.plan.text, err=options.as_json)
    if proposal.refusal is not None:
        raise proposal.refusal
    for confirmation in proposal.confirmations:
        confirm(confirmation, options)
    with ended_in_order(), waiting_for(proposal.doing, functools.partial(say, err=options.as_json)) as progress:
        result = proposal.apply(progress)
    return render(result, options)


def confirm(confirmation: Confirmation, options: RunOptions) -> None:
    """Raises click.Abort for a no, and OperationRefused."""
    if isinstance(confirmation, TypedName):
        typed = confirmation.given
        if typed is None:
            typed = questions.prompt(confirmation.prompt, default="", err=True)
        if typed != confirmation.expected:
            raise OperationRefused(
                f"refused: {printable(typed, 200)!r} is not {printable(confirmation.expected)}. Nothing was changed"
            )
    elif not options.yes:
        questions.confirm(confirmation.text, err=True)
    elif confirmation.refusal_for_yes:
        raise OperationRefused(confirmation.refusal_for_yes)


def render(report: Printout, options: RunOptions) -> int:
    """Print it in the form that was asked for; returns its exit code."""
    if options.as_json:
        echo_json(report.document)
    elif report.text:
        say(report.text)
    return int(report.exit_code)
