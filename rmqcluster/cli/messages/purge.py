"""The `purge` command, which deletes the waiting messages of all queues except streams."""

import click

from rmqcluster.cli.runner import Printout, Question, RunOptions, confirm, render, run_options
from rmqcluster.cli.session import json_option, target_options
from rmqcluster.cli.terminal import ended_in_order
from rmqcluster.errors import ExitCode
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.requests import PurgeRequest


@click.command()
@json_option
@target_options()
@run_options
def purge(target: ClusterTarget, options: RunOptions) -> int:
    """Delete every message in every queue. It asks first.

    Streams keep their messages, and so do consumers that have not yet acknowledged them.
    """
    if not options.only_plan:
        confirm(Question("This deletes every message in every queue. Continue?"), options)
    with ended_in_order():
        answer = target.ask(PurgeRequest(options.only_plan))
    if options.only_plan:
        outcome = "planned"
    elif answer["is_complete"]:
        outcome = "done"
    else:
        outcome = "incomplete"
    code = ExitCode.OK if answer["is_complete"] else ExitCode.DEGRADED
    return render(Printout(answer["text"], {"outcome": outcome, "queues": answer["queues"]}, code), options)
