"""The steps by which a command changes something: show the plan, confirm it, apply it, and print the result.

A command describes its change as a `Proposal`, and passes that to `carry_out`. So `--plan`, `--yes` and `--json` mean
the same for all such commands.
"""

import functools
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, TypeVar

import click

from rmqcluster.base.text import Say, printable
from rmqcluster.cli import questions
from rmqcluster.cli.named_cluster import TARGET_KEY
from rmqcluster.cli.terminal import echo_json, ended_in_order, say, waiting_for
from rmqcluster.cluster.core.sightings import CommandOutcome
from rmqcluster.errors import ExitCode, OperationRefused, RmqclusterError

F = TypeVar("F", bound=Callable[..., Any])


@dataclass(frozen=True, slots=True)
class RunOptions:
    """The values of `--plan`, `--yes` and `--json`."""

    only_plan: bool = False
    yes: bool = False
    as_json: bool = False

    @property
    def is_plan_read(self) -> bool:
        """Whether the operator sees the plan before the change is made."""
        return self.only_plan or not self.yes


@dataclass(frozen=True, slots=True)
class Question:
    """A yes-or-no question, which `--yes` normally answers.

    If `refusal_for_yes` is set, `--yes` is refused with that message instead, because a script says yes to everything.
    """

    text: str = "Continue?"
    refusal_for_yes: str = ""


@dataclass(frozen=True, slots=True)
class TypedName:
    """A confirmation for which the operator has to type the name `expected`. `--yes` never replaces it.

    A script can pass the name with an option instead. `option` shows how that is spelled, and `given` is its value, or
    None if it was not used.
    """

    prompt: str
    expected: str
    given: str | None
    option: str


@dataclass(frozen=True, slots=True)
class TypedNames:
    """A confirmation for which the operator has to type all `expected` names. `--yes` never replaces it.

    Their order does not matter. `given` has the names if they were passed with options instead. `refusal` is the
    message if they do not match.
    """

    prompt: str
    expected: frozenset[str]
    refusal: str
    given: Sequence[str] = ()


Confirmation = Question | TypedName | TypedNames


@dataclass(frozen=True, slots=True)
class Printout:
    """A plan or a result in both forms: `text` for people, and `document` for `--json`."""

    text: str
    document: object
    exit_code: ExitCode = ExitCode.OK
    is_error: bool = False  # whether the text goes to standard error


@dataclass(frozen=True, slots=True)
class OptionalChange:
    """An addition to a proposal, which the operator may decline without stopping the command.

    After a yes to its `question`, or with `--yes`, its `apply` runs in place of the proposal's.
    """

    question: str
    apply: Callable[[Say], Printout]


@dataclass(frozen=True, slots=True)
class Proposal:
    """A change that a command is about to make.

    `apply` makes the change and returns the result. Its argument is a function that prints progress. Meanwhile the
    spinner shows "waiting for `doing`". If there is a `refusal`, it is raised after the plan is shown, and nothing is
    applied.
    """

    plan: Printout
    apply: Callable[[Say], Printout]
    doing: str
    confirmations: Sequence[Confirmation] = ()
    refusal: RmqclusterError | None = None
    optional: OptionalChange | None = None
    only_result_on_stdout: bool = False  # send plan and progress to standard error, even without `--json`


def plan_printout(
    consequences: Sequence[str], fields: Mapping[str, object], refusal: RmqclusterError | None, options: RunOptions
) -> Printout:
    """Return the printout of a plan that is a list of sentences. `fields` are added to its JSON document.

    The refusal, if there is one, determines the exit code. It is part of the text only with `--plan`, because otherwise
    `carry_out` raises it.
    """
    refusals = [] if refusal is None else [str(refusal)]
    outcome = "refused" if refusals else "planned"
    document = {**fields, "outcome": outcome, "consequences": list(consequences), "refusals": refusals}
    text = "\n".join([*consequences, *(refusals if options.only_plan else [])])
    return Printout(text, document, ExitCode.OK if refusal is None else refusal.exit_code)


def run_options(function: F, *, yes_help: str = "Do not ask for confirmation.") -> F:
    """Add `--plan` and `--yes` to a command, which gets them as `options`, a `RunOptions`.

    That also holds `--json`, which another decorator has to add.
    """

    @functools.wraps(function)
    def with_options(*args: Any, only_plan: bool, yes: bool, as_json: bool, **others: Any) -> Any:
        return function(*args, options=RunOptions(only_plan, yes, as_json), **others)

    plan_option = click.option("--plan", "only_plan", is_flag=True, help="Show what would happen, and change nothing.")
    return plan_option(click.option("--yes", is_flag=True, help=yes_help)(with_options))  # type: ignore[return-value]


def carry_out(proposal: Proposal, options: RunOptions) -> int:
    """Show the plan, confirm it, apply it, print the result, and return the exit code. `--plan` only shows it.

    Without `--plan`, it raises the proposal's refusal, and whatever `confirm` or `apply` raises.

    With `--json`, standard output gets one document and nothing else, and no document if an error is raised.
    """
    if options.only_plan:
        return render(proposal.plan, options)
    to_stderr = options.as_json or proposal.only_result_on_stdout
    if proposal.plan.text:
        say(proposal.plan.text, err=to_stderr)
    if proposal.refusal is not None:
        raise proposal.refusal
    for confirmation in proposal.confirmations:
        confirm(confirmation, options)
    apply = proposal.apply
    if proposal.optional and (options.yes or questions.confirm(proposal.optional.question, abort=False, err=True)):
        apply = proposal.optional.apply
    with applying(proposal.doing, err=to_stderr) as progress:
        result = apply(progress)
    return render(result, options)


@contextmanager
def applying(doing: str, *, err: bool) -> Iterator[Say]:
    """Show a spinner while a change is applied, and yield the function that prints its progress.

    SIGTERM and SIGHUP raise SystemExit meanwhile, so that the change can clean up.
    """
    with ended_in_order(), waiting_for(doing, functools.partial(say, err=err)) as progress:
        yield progress


@contextmanager
def recorded(*, is_rollout: bool = False) -> Iterator[None]:
    """Record in the cluster's history who ran this command, and how the block ended, which is what makes its change.

    An operation, such as a drain, records itself. If the cluster cannot be reached, the command goes unrecorded.
    """
    # Imported late, because they are slow to import and most commands change nothing.
    from rmqcluster.operate.command_reports import CommandReport
    from rmqcluster.operate.operation_progress import operator

    began_at = time.monotonic()
    outcome = CommandOutcome.FAILED
    try:
        yield
        outcome = CommandOutcome.DONE
    except (KeyboardInterrupt, SystemExit):
        outcome = CommandOutcome.INTERRUPTED
        raise
    finally:
        context = click.get_current_context(silent=True)
        if context is not None and TARGET_KEY in context.meta:
            command = context.command_path.removeprefix(context.find_root().command_path).strip()
            report = CommandReport(operator(), command, outcome, time.monotonic() - began_at, is_rollout)
            with suppress(RmqclusterError, OSError):
                context.meta[TARGET_KEY].ask(report)


def confirm(confirmation: Confirmation, options: RunOptions) -> None:
    """Get the operator's confirmation, from the options or by asking.

    Raises click.Abort for a no, or if no answer can be read. Raises OperationRefused for a wrong name, or for `--yes`
    where that is not accepted.
    """
    if isinstance(confirmation, TypedName):
        answer = confirmation.given
        if answer is None:
            try:
                answer = questions.prompt(confirmation.prompt, default="", err=True)
            except click.Abort:
                say(f"\nWithout a terminal, confirm with {confirmation.option}", err=True)
                raise
        if answer != confirmation.expected:
            raise OperationRefused(
                f"refused: {printable(answer, 200)!r} is not {printable(confirmation.expected)}. Nothing was changed"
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
    """Print a plan or result as text or as JSON, and return its exit code."""
    if options.as_json:
        echo_json(report.document)
    elif report.text:
        say(report.text, err=report.is_error)
    return int(report.exit_code)
