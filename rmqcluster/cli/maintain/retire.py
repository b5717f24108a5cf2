"""The `retire` command, which removes running members from the cluster for good, after moving their replicas.

Each member takes one operation. An `OperationSeries` requests them one after the other.
"""

from functools import partial

import click

from rmqcluster.base.text import Say
from rmqcluster.cli.completing import member_names
from rmqcluster.cli.durations import Seconds
from rmqcluster.cli.maintain.operation_commands import nothing_to_do, outcome_printout
from rmqcluster.cli.runner import (
    Printout,
    Proposal,
    Question,
    RunOptions,
    carry_out,
    plan_printout,
    render,
    run_options,
)
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cli.terminal import warn
from rmqcluster.cluster.control import members, scaling
from rmqcluster.cluster.control.names import resolve_any
from rmqcluster.cluster.control.request import refuse
from rmqcluster.cluster.status.format import shown
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate.operation_progress import escaping
from rmqcluster.operate.waiting import OperationSeries, retirement_refusals


@click.command()
@click.argument("nodes", metavar="N...", nargs=-1, required=True, shell_complete=member_names)
@click.option(
    "--timeout",
    type=Seconds(0),
    help="Give up if the whole retirement takes longer than this many seconds. By default, go on while it advances.",
)
@command_options()
@run_options
def retire(session: Session, nodes: tuple[str, ...], timeout: float | None, options: RunOptions) -> int:
    """Take running members out of the cluster for good. Their replicas move to the members that stay first.

    Refused where a classic queue or a plugin's data would be lost. If it is interrupted, run it again. Stop the
    retired members afterwards; one that starts on its old volume stays out until `rmqcluster rejoin`.
    """
    view = session.store.snapshot()
    leaving = frozenset(resolve_any(node, members.known(view) | session.brokers.keys()) for node in nodes)
    if options.only_plan:
        refusals = retirement_refusals(session, view, leaving)
        lines = [f"would be refused: {reason}" for reason in refusals]
        text = "\n".join(lines) or f"No classic queue would be lost with {_named(leaving)}."
        return render(Printout(text, {"refusals": refusals}), options)
    next_turn = partial(scaling.retirement, leaving=leaving)
    first_request = OperationSeries(session, next_turn, timeout, escaping(warn)).upcoming()
    if first_request is None:
        return nothing_to_do(options, f"the cluster does not list {_named(leaving)}")
    retiring = first_request.lost or leaving  # `lost` has those of the named nodes that are still members
    try:
        refuse("; ".join(retirement_refusals(session, session.store.snapshot(), retiring)) or None)
    except BrokerUnavailable as error:
        escaping(warn)(f"the queues cannot be read from here ({error}); the members check them before any change")

    def apply(progress: Say) -> Printout:
        # No success ends the series early, so `follow` returns None when all have left, and otherwise what stopped it.
        failure = OperationSeries(session, next_turn, timeout, escaping(progress)).follow(lambda _: False)
        if failure is not None:
            return outcome_printout(failure)
        text = f"retired {_named(retiring)}; stop {'it' if len(retiring) == 1 else 'them'} now"
        return Printout(
            f"done: {text}", {"operation": None, "outcome": "done", "text": text, "retired": sorted(retiring)}
        )

    consequences = (
        f"Leaving the cluster for good: {_named(retiring)}.",
        "Replicas move first, then clients reconnect.",
    )
    plan = plan_printout(consequences, {}, None, options)
    return carry_out(
        Proposal(plan, apply, f"retire {_named(retiring)}", [Question()], only_result_on_stdout=True), options
    )


def _named(nodes: frozenset[str]) -> str:
    """Return the nodes' names, sorted, escaped and joined by commas."""
    return ", ".join(shown(node, 120) for node in sorted(nodes))
