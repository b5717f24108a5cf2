"""`convert`: turns classic queues into quorum queues, or changes a queue's arguments."""

from collections.abc import Sequence

import click

from rmqcluster.broker.definitions.conversion import ConversionPlan
from rmqcluster.cli import questions
from rmqcluster.cli.session import Session, command_options, echo_json, echo_result
from rmqcluster.cli.terminal import ended_in_order, say, waiting_for
from rmqcluster.commands import CONVERT
from rmqcluster.core.upkeep import listed
from rmqcluster.errors import ExitCode, OperationRefused
from rmqcluster.operate.conversion import running
from rmqcluster.operate.conversion.planning import Selection, plan_selection
from rmqcluster.operate.conversion.running import ConversionResult
from rmqcluster.strict_json import parse_json
from rmqcluster.text import printable

_TEXT_ARGUMENTS = ("x-dead-letter-exchange", "x-dead-letter-routing-key")  # also if they look like a number


def _assignments(_context: click.Context, _option: click.Parameter, given: Sequence[str]) -> dict[str, object]:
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
    if wrong := [key for key in given if not key.startswith("x-") or "=" in key]:
        raise click.BadParameter(f"{printable(wrong[0], 80)} is not like x-message-ttl")
    return given


@click.command()
@click.argument("queues", nargs=-1, metavar="[QUEUE]...")
@click.option("--all", "is_all", is_flag=True, help="Every durable classic queue that loses nothing by it.")
@click.option("--vhost", metavar="V", help="Only in this vhost; default is every vhost.")
@click.option("--set", "assigned", multiple=True, metavar="KEY=VALUE", callback=_assignments, help="Set an argument.")
@click.option("--unset", "removed", multiple=True, metavar="KEY", callback=_keys, help="Remove an argument.")
@click.option("--plan", "only_plan", is_flag=True, help="Only show what would happen.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@command_options()
def convert(
    session: Session,
    queues: tuple[str, ...],
    is_all: bool,
    vhost: str | None,
    assigned: dict[str, object],
    removed: tuple[str, ...],
    only_plan: bool,
    yes: bool,
    as_json: bool,
) -> int:
    """Turn classic queues into quorum queues, with their messages, bindings and the effect of their policies.

    Clients of the vhost are disconnected while it runs. With --set or --unset, it also changes the arguments of a
    queue. If it is interrupted, the cluster finishes it; without QUEUE or --all it only finishes what was begun.
    """
    if queues and is_all:
        raise click.UsageError("give either QUEUE or --all")
    if (assigned or removed) and not queues:
        raise click.UsageError("--set and --unset need a QUEUE")
    begun = tuple(printable(" ".join(queue)) for queue in running.unfinished(session))
    if not (queues or is_all or begun):
        raise click.UsageError("no conversion is unfinished: name a QUEUE, or give --all")
    if begun and only_plan:
        text = f"The conversion of {listed(begun)} is unfinished, so nothing else can be planned. Finish it: {CONVERT}"
        echo_result(as_json, {"unfinished": begun}, text)
        return int(ExitCode.TRY_AGAIN)
    results = []
    if begun:  # it was agreed to when it began
        say(f"Continuing the conversion of {listed(begun)}", err=as_json)
        results.append(_carry_out(session, ConversionPlan(), as_json))
    selection = Selection(queues, vhost, assigned, removed)
    plan = plan_selection(session, selection) if queues or is_all else ConversionPlan()
    if only_plan:
        echo_result(as_json, plan.as_json(), str(plan) or "nothing to convert")
        return int(ExitCode.DEGRADED if plan.refusals else ExitCode.OK)
    _show_or_refuse(plan, as_json)
    if not plan.is_empty:
        if not yes:
            questions.confirm("Continue?", err=as_json)
            plan = _checked_again(session, selection, plan, as_json)
        results.append(_carry_out(session, plan, as_json))
    converted = tuple(queue for result in results for queue in result.queues)
    total = ConversionResult(converted, max((result.pause_seconds for result in results), default=0.0))
    text = _summary(total) if results else "nothing to convert"
    return echo_result(as_json, {"outcome": "done", "text": text, **total.as_json(), "plan": plan.as_json()}, text)


def _show_or_refuse(plan: ConversionPlan, as_json: bool) -> None:
    if text := str(plan):
        click.echo(text, err=as_json)
    if plan.refusals:
        code = plan.refusals[0].kind
        if as_json:
            echo_json({"outcome": "refused", "code": code, "plan": plan.as_json()})
        raise OperationRefused("refused for the reasons above. This plan has changed nothing", code=code)


def _checked_again(session: Session, selection: Selection, agreed: ConversionPlan, as_json: bool) -> ConversionPlan:
    """The question may have waited for hours."""
    plan = plan_selection(session, selection)
    if plan.refusals:
        _show_or_refuse(plan, as_json)
    if plan.changes != agreed.changes:
        raise OperationRefused("queues or policies have changed since this plan was made: run the command again")
    return plan


def _carry_out(session: Session, plan: ConversionPlan, as_json: bool) -> ConversionResult:
    with ended_in_order(), waiting_for("the conversion", lambda line: say(line, err=as_json)) as progress:
        return running.carry_out(session, plan, progress)


def _summary(result: ConversionResult) -> str:
    count, messages = len(result.queues), sum(queue.messages for queue in result.queues)
    moved = f"{count} queue{'' if count == 1 else 's'} with {messages:,} message{'' if messages == 1 else 's'}"
    return f"done: converted {moved}; clients were kept out for {result.pause_seconds:.1f} s"
