"""The `restart-broker` command, which ends a broker that cannot stop cleanly. Its supervisor starts it again."""

import click

from rmqcluster.base.commands import STATUS
from rmqcluster.base.text import Say
from rmqcluster.cli.completing import member_names
from rmqcluster.cli.runner import Printout, Proposal, Question, RunOptions, carry_out, plan_printout, run_options
from rmqcluster.cli.session import Session, command_options
from rmqcluster.cluster.control import members
from rmqcluster.cluster.control.names import resolve
from rmqcluster.operate import broker_restart


@click.command("restart-broker")
@click.argument("node", metavar="N", shell_complete=member_names)
@command_options()
@run_options
def restart_broker(session: Session, node: str, options: RunOptions) -> int:
    """End a member's broker at once, when a part of it hangs. Its supervisor starts it again.

    It is refused unless all other members serve and their replicas have caught up. For a healthy cluster, use
    `rmqcluster restart`.
    """
    view = session.store.snapshot()
    node = resolve(node, members.known(view))
    # With --yes nobody reads the plan first, and `end_broker` inspects the queues anyway.
    refusal = broker_restart.refusal(session, view, node, asks_queues=options.is_plan_read)
    consequences = broker_restart.consequences(view, node)
    if options.is_plan_read and refusal is None:
        consequences += broker_restart.federation_costs(session, node)

    def apply(progress: Say) -> Printout:
        broker_restart.end_broker(session, node, progress)
        text = f"the broker of {node} ends, and its supervisor starts it again"
        return Printout(f"done: {text}. See: {STATUS}", {"outcome": "done", "node": node, "text": text})

    plan = plan_printout(consequences, {"node": node}, refusal, options)
    return carry_out(
        Proposal(plan, apply, f"restart {node}", [Question()], refusal, only_result_on_stdout=True), options
    )
