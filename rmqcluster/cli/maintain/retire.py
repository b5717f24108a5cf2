"""`retire`: running members leave the cluster for good, after their replicas have moved."""

from functools import partial

import click

from rmqcluster.cli.durations import Seconds
from rmqcluster.cli.maintain.operation_commands import Mode, confirm, nothing_to_do, say, show
from rmqcluster.cli.session import Session, command_options, echo_result
from rmqcluster.cli.terminal import waiting_for
from rmqcluster.control import members, scaling
from rmqcluster.control.names import resolve_any
from rmqcluster.control.request import refuse
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate.waiting import TIMEOUT_SECONDS, OperationSeries, retirement_refusals
from rmqcluster.status.format import shown


@click.command()
@click.argument("nodes", metavar="N...", nargs=-1, required=True)
@click.option("--plan", is_flag=True, help="Only show what would be refused; change nothing.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option("--timeout", type=Seconds(0), default=TIMEOUT_SECONDS, show_default=True, help="For all of it.")
@command_options()
def retire(session: Session, nodes: tuple[str, ...], plan: bool, yes: bool, timeout: float, as_json: bool) -> int:
    """Take running members out of the cluster for good. Their replicas move to the members that stay first.

    Refused where a classic queue or a plugin's data would be lost. If it is interrupted, run it again. Stop the
    retired members afterwards; one that starts on its old volume stays out until `rmqcluster rejoin`.
    """
    view, mode = session.store.snapshot(), Mode(yes, True, as_json)
    leaving = frozenset(resolve_any(node, members.known(view) | session.brokers.keys()) for node in nodes)
    if plan:
        refusals = retirement_refusals(session, view, leaving)
        lines = [f"would be refused: {words}" for words in refusals]
        text = "\n".join(lines) or f"No classic queue would be lost with {_named(leaving)}."
        return echo_result(as_json, {"refusals": refusals}, text)
    next_turn = partial(scaling.retirement, leaving=leaving)
    first = OperationSeries(session, next_turn, timeout, say).upcoming()
    if first is None:
        return nothing_to_do(mode, f"the cluster does not list {_named(leaving)}")
    left = first.lost or leaving
    try:
        refuse("; ".join(retirement_refusals(session, session.store.snapshot(), left)) or None)
    except BrokerUnavailable as error:
        say(f"the queues cannot be read from here ({error}); the members check them before any change")
    confirm(mode, (f"Leaving the cluster for good: {_named(left)}.", "Replicas move first, then clients reconnect."))
    with waiting_for(f"retire {_named(left)}", say) as tell:
        trouble = OperationSeries(session, next_turn, timeout, tell).follow(lambda _: False)
    if trouble is not None:
        return show(trouble, mode)
    words = f"retired {_named(left)}; stop {'it' if len(left) == 1 else 'them'} now"
    outcome = {"operation": None, "outcome": "done", "text": words, "retired": sorted(left)}
    return echo_result(as_json, outcome, f"done: {words}")


def _named(nodes: frozenset[str]) -> str:
    return ", ".join(shown(node, 120) for node in sorted(nodes))
