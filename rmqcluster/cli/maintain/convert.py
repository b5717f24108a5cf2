"""The `convert` command, which turns classic queues into quorum queues, or changes a queue's arguments."""

from collections.abc import Sequence

import click

from rmqcluster.base.amounts import quantity
from rmqcluster.base.commands import CONVERT
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import Say, listed, printable
from rmqcluster.broker.definitions.conversion import ConversionPlan
from rmqcluster.cli.completing import queue_names, vhost_names
from rmqcluster.cli.runner import Printout, Proposal, Question, RunOptions, applying, carry_out, render, run_options
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import echo_json, say
from rmqcluster.errors import ExitCode, OperationRefused
from rmqcluster.operate.conversion import running
from rmqcluster.operate.conversion.planning import Selection, plan_selection
from rmqcluster.operate.conversion.running import ConversionResult

NOTHING = "nothing to convert"
# The values of these arguments stay strings, even if they look like numbers.
_TEXT_ARGUMENTS = ("x-dead-letter-exchange", "x-dead-letter-routing-key")


def _assignments(_context: click.Context, _option: click.Parameter, given: Sequence[str]) -> dict[str, object]:
    """Parse the values of `--set` into queue arguments.

    A value is read as JSON if possible, and else as a string. Those of `_TEXT_ARGUMENTS` always stay strings.
    """
    arguments: dict[str, object] = {}
    for text in given:
        key, equals, value = text.partition("=")
        if not (key.startswith("x-") and equals):
            raise click.BadParameter(f"{printable(text, 80)} is not like x-message-ttl=60000")
        try:
            arguments[key] = value if key in _TEXT_ARGUMENTS else parse_json(value)
        except ValueError:
            arguments[key] = value
    return arguments


def _keys(_context: click.Context, _option: click.Parameter, given: Sequence[str]) -> Sequence[str]:
    """Check that each value of `--unset` is the name of a queue argument."""
    if invalid_keys := [key for key in given if not key.startswith("x-") or "=" in key]:
        raise click.BadParameter(f"{printable(invalid_keys[0], 80)} is not like x-message-ttl")
    return given


@click.command()
@click.argument("queues", nargs=-1, metavar="[QUEUE]...", shell_complete=queue_names)
@click.option(
    "--all", "is_all", is_flag=True, help="Convert every durable classic queue that loses nothing by the conversion."
)
@click.option(
    "--vhost",
    metavar="V",
    shell_complete=vhost_names,
    help="Convert only queues in this virtual host. The default is every virtual host.",
)
@click.option(
    "--set",
    "assigned",
    multiple=True,
    metavar="KEY=VALUE",
    callback=_assignments,
    help="Set this argument on the converted queue.",
)
@click.option(
    "--unset",
    "removed",
    multiple=True,
    metavar="KEY",
    callback=_keys,
    help="Remove this argument from the converted queue.",
)
@command_options()
@run_options
def convert(
    session: Session,
    queues: tuple[str, ...],
    is_all: bool,
    vhost: str | None,
    assigned: dict[str, object],
    removed: tuple[str, ...],
    options: RunOptions,
) -> int:
    """Turn classic queues into quorum queues, with their messages, bindings and the effect of their policies.

    Clients of the vhost are disconnected while it runs. With --set or --unset, it also changes the arguments of a
    queue. If it is interrupted, the cluster finishes it; without QUEUE or --all it only finishes what was begun.
    """
    if queues and is_all:
        raise click.UsageError("give either QUEUE or --all")
    if (assigned or removed) and not queues:
        raise click.UsageError("--set and --unset need a QUEUE")
    unfinished = tuple(printable(" ".join(queue)) for queue in running.unfinished(session))
    if not (queues or is_all or unfinished):
        raise click.UsageError("no conversion is unfinished: name a QUEUE, or give --all")
    if unfinished and options.only_plan:
        text = (
            f"The conversion of {listed(unfinished)} is unfinished, so nothing else can be planned. "
            f"Finish it: {CONVERT}"
        )
        return render(Printout(text, {"unfinished": unfinished}, ExitCode.TRY_AGAIN), options)
    continued_results = []
    if unfinished:  # The operator agreed to this conversion when it began, so there is no question now.
        say(f"Continuing the conversion of {listed(unfinished)}", err=options.as_json)
        with applying("the conversion", err=options.as_json) as progress:
            # `running.carry_out` first finishes what an earlier run has left, so with an empty plan it does only that.
            continued_results.append(running.carry_out(session, ConversionPlan(), progress))
    selection = Selection(queues, vhost, assigned, removed)
    plan = plan_selection(session, selection) if queues or is_all else ConversionPlan()
    try:  # Even an empty plan is proposed. That only prints the command's result.
        return carry_out(_proposal(session, selection, plan, continued_results, options), options)
    except _PlanRefused as refusal:
        if options.as_json:
            echo_json({"outcome": "refused", "code": refusal.code, "plan": refusal.plan.as_json()})
        raise


class _PlanRefused(OperationRefused):
    """The refusal of a plan. It carries the plan, so that `--json` can print it."""

    def __init__(self, plan: ConversionPlan) -> None:
        super().__init__("refused for the reasons above. This plan has changed nothing", code=plan.refusals[0].kind)
        self.plan = plan


def _proposal(
    session: Session,
    selection: Selection,
    plan: ConversionPlan,
    continued: Sequence[ConversionResult],
    options: RunOptions,
) -> Proposal:
    """Return the proposal to carry out `plan`.

    `continued` has the result of an interrupted conversion that this command has finished already, if there was one.
    """

    def apply(progress: Say) -> Printout:
        if plan.is_empty:
            return _result(plan, continued)
        current_plan = plan if options.yes else _checked_again(session, selection, plan, progress)
        return _result(current_plan, [*continued, running.carry_out(session, current_plan, progress)])

    refusal = _PlanRefused(plan) if plan.refusals else None
    text = str(plan) or (NOTHING if options.only_plan else "")
    printout = Printout(text, plan.as_json(), ExitCode.DEGRADED if refusal else ExitCode.OK)
    return Proposal(printout, apply, "the conversion", [] if plan.is_empty else [Question()], refusal)


def _checked_again(session: Session, selection: Selection, agreed: ConversionPlan, progress: Say) -> ConversionPlan:
    """Plan again and return the new plan, because the question may have waited for hours.

    Raises OperationRefused if the new plan is refused, or differs from the one that was agreed to.
    """
    plan = plan_selection(session, selection)
    if plan.refusals:
        progress(str(plan))
        raise _PlanRefused(plan)
    if plan.changes != agreed.changes:
        raise OperationRefused("queues or policies have changed since this plan was made: run the command again")
    return plan


def _result(plan: ConversionPlan, results: Sequence[ConversionResult]) -> Printout:
    """Return one printout for all conversions of this command: their queues, and the longest pause for clients."""
    converted = tuple(queue for result in results for queue in result.queues)
    total = ConversionResult(converted, max((result.pause_seconds for result in results), default=0.0))
    text = _summary(total) if results else NOTHING
    return Printout(text, {"outcome": "done", "text": text, **total.as_json(), "plan": plan.as_json()})


def _summary(result: ConversionResult) -> str:
    count = len(result.queues)
    messages = sum(queue.messages for queue in result.queues)
    moved = f"{quantity(count, 'queue')} with {quantity(messages, 'message')}"
    return f"done: converted {moved}; clients were kept out for {result.pause_seconds:.1f} s"
