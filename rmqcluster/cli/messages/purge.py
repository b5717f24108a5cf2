"""The `purge` command, which deletes the waiting messages of some queues, or of all."""

from contextlib import nullcontext

import click

from rmqcluster.cli.completing import queue_names, vhost_names
from rmqcluster.cli.runner import Printout, Question, RunOptions, confirm, recorded, render, run_options
from rmqcluster.cli.session import json_option, target_options
from rmqcluster.cli.terminal import ended_in_order, say
from rmqcluster.errors import ExitCode
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.requests import PurgeRequest


@click.command()
@click.argument("queues", nargs=-1, metavar="[QUEUE]...", shell_complete=queue_names)
@click.option("--vhost", metavar="V", shell_complete=vhost_names, help="Purge only queues in this virtual host.")
@json_option
@target_options()
@run_options
def purge(target: ClusterTarget, queues: tuple[str, ...], vhost: str | None, options: RunOptions) -> int:
    """Delete every message in these queues, or in all queues if you name none. It asks first.

    Streams keep their messages, and so do consumers that have not yet acknowledged them.
    """
    if not (options.only_plan or options.yes):
        is_chosen = bool(queues) or vhost is not None
        if is_chosen:
            say(target.ask(PurgeRequest(True, queues, vhost))["text"], err=True)
        confirm(
            Question(f"This deletes every message in {'these queues' if is_chosen else 'every queue'}. Continue?"),
            options,
        )
    with ended_in_order(), nullcontext() if options.only_plan else recorded():
        answer = target.ask(PurgeRequest(options.only_plan, queues, vhost))
    if options.only_plan:
        outcome = "planned"
    elif answer["is_complete"]:
        outcome = "done"
    else:
        outcome = "incomplete"
    code = ExitCode.OK if answer["is_complete"] else ExitCode.DEGRADED
    return render(Printout(answer["text"], {"outcome": outcome, "queues": answer["queues"]}, code), options)
