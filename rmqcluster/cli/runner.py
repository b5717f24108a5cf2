"""The one way in which a command changes something: show the plan, confirm, apply, print the result."""

import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import click

from rmqcluster.base.text import Say, printable
from rmqcluster.cli import questions
from rmqcluster.cli.session import F, echo_json
from rmqcluster.cli.terminal import ended_in_order, say, waiting_for
from rmqcluster.errors import ExitCode, OperationRefused, RmqclusterError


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
    given: str | None
    option: str


@dataclass(frozen=True, slots=True)
class TypedNames:
    """Names that all have to be typed, in any order, or `given` with options. `--yes` never replaces them."""

    prompt: str
    expected: frozenset[str]
    refusal: str
    given: Sequence[str] = ()


Confirmation = Question | TypedName | TypedNames


@dataclass(frozen=True, slots=True)
class Printout:
    """A plan or a result, for people and for `--json`."""

    text: str
    document: object
    exit_code: ExitCode = ExitCode.OK
    is_error: bool = False  # its text goes to the error output


@dataclass(frozen=True, slots=True)
class OptionalChange:
    """An extra that may be declined. After a yes, or with `--yes`, its `apply` runs in place of the proposal's."""

    question: str
    apply: Callable[[Say], Printout]


@dataclass(frozen=True, slots=True)
class Proposal:
    """What a command is about to do. `apply` gets a function for its progress, while `doing` is waited for."""

    plan: Printout
    apply: Callable[[Say], Printout]
    doing: str
    confirmations: Sequence[Confirmation] = ()
    refusal: RmqclusterError | None = None
    optional: OptionalChange | None = None
    only_result_on_stdout: bool = False  # plan and progress go to the error output, also without `--json`


def plan_printout(
    consequences: Sequence[str], fields: Mapping[str, object], refusal: RmqclusterError | None, options: RunOptions
) -> Printout:
    """A plan that consists of sentences. With `--plan` it includes the refusal, and has that exit code."""
    refusals = [] if refusal is None else [str(refusal)]
    outcome = "refused" if refusals else "planned"
    document = {**fields, "outcome": outcome, "consequences": list(consequences), "refusals": refusals}
    text = "\n".join([*consequences, *(refusals if options.only_plan else [])])
    return Printout(text, document, ExitCode.OK if refusal is None else refusal.exit_code)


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
    err = options.as_json or proposal.only_result_on_stdout
    if proposal.plan.text:
        say(proposal.plan.text, err=err)
    if proposal.refusal is not None:
        raise proposal.refusal
    for confirmation in proposal.confirmations:
        confirm(confirmation, options)
    apply = proposal.apply
    if proposal.optional and (options.yes or questions.confirm(proposal.optional.question, abort=False, err=True)):
        apply = proposal.optional.apply
    with applying(proposal.doing, err=err) as progress:
        result = apply(progress)
    return render(result, options)


@contextmanager
def applying(doing: str, *, err: bool) -> Iterator[Say]:
    """Around a change that was agreed to. Yields the function for its progress."""
    with ended_in_order(), waiting_for(doing, functools.partial(say, err=err)) as progress:
        yield progress


def confirm(confirmation: Confirmation, options: RunOptions) -> None:
    """Raises click.Abort for a no, and OperationRefused."""
    if isinstance(confirmation, TypedName):
        typed = confirmation.given
        if typed is None:
            try:
                typed = questions.prompt(confirmation.prompt, default="", err=True)
            except click.Abort:
                say(f"\nWithout a terminal, confirm with {confirmation.option}", err=True)
                raise
        if typed != confirmation.expected:
            raise OperationRefused(
                f"refused: {printable(typed, 200)!r} is not {printable(confirmation.expected)}. Nothing was changed"
            )
    elif isinstance(confirmation, TypedNames):
        names = confirmation.given or questions.prompt(confirmation.prompt, err=True).replace(",", " ").split()
        if set(names) != confirmation.expected:
            raise OperationRefused(confirmation.refusal)
    elif not options.yes:
        try:
            questions.confirm(confirmation.text, err=True)
        except click.Abort as abort:
            if isinstance(abort.__context__, EOFError) and not confirmation.refusal_for_yes:
                say("\nno answer could be read; in a script, confirm with --yes", err=True)
            raise
    elif confirmation.refusal_for_yes:
        raise OperationRefused(confirmation.refusal_for_yes)


def render(report: Printout, options: RunOptions) -> int:
    """Print it in the form that was asked for; returns its exit code."""
    if options.as_json:
        echo_json(report.document)
    elif report.text:
        say(report.text, err=report.is_error)
    return int(report.exit_code)
