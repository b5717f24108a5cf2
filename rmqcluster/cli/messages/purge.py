"""The `purge` command, which deletes the waiting messages of some queues, or of all."""

from contextlib import nullcontext

import click

from rmqcluster.broker.admin.purge import extent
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
@click.option("--all", "is_all", is_flag=True, help="Purge every queue of the cluster.")
@json_option
@target_options()
@run_options
def purge(target: ClusterTarget, queues: tuple[str, ...], vhost: str | None, is_all: bool, options: RunOptions) -> int:
    """Delete every message in these queues, in those of a virtual host, or in all. It shows their counts, and asks.

    Streams keep their messages, and so do consumers that have not yet acknowledged them.
    """
    if is_all and queues:
        raise click.UsageError("--all purges every queue, so it takes no QUEUE")
    if not (is_all or queues or vhost is not None or options.only_plan):
        raise click.UsageError("nothing was purged. Name the queues or a --vhost, or give --all for every queue")
    if not (options.only_plan or options.yes):
        planned = target.ask(PurgeRequest(True, queues, vhost))
        say(planned["text"], err=True)
        confirm(Question(f"This deletes {extent(planned['queues'])}. Continue?"), options)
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
