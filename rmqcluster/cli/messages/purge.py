"""The `purge` command, which deletes the waiting messages of some queues, or of all."""

from collections.abc import Callable, Collection
from contextlib import nullcontext
from dataclasses import replace
from datetime import UTC, datetime
from functools import cache
from itertools import count

import click

from rmqcluster.backups.reading.brokers import BackupRequest
from rmqcluster.base.amounts import quantity
from rmqcluster.base.commands import Command
from rmqcluster.base.retry import changes
from rmqcluster.broker.admin.purge import PURGED, Entry, extent
from rmqcluster.cli.completing import queue_names, vhost_names
from rmqcluster.cli.runner import Printout, Question, RunOptions, confirm, recorded, render, run_options
from rmqcluster.cli.session import json_option, target_options
from rmqcluster.cli.terminal import ended_in_order, say, warn
from rmqcluster.errors import ConfigurationError, ExitCode, RmqclusterError
from rmqcluster.operate.messages.files import LocalOperator
from rmqcluster.operate.purge_point import PurgePointRequest, without_point
from rmqcluster.operate.targets.base import ClusterTarget
from rmqcluster.operate.targets.requests import Answer, PurgeRequest

QUIET_LOOKS = 12  # Most points are there after so many, which take three seconds.


@click.command()
@click.argument("queues", nargs=-1, metavar="[QUEUE]...", shell_complete=queue_names)
@click.option("--vhost", metavar="V", shell_complete=vhost_names, help="Purge only queues in this virtual host.")
@click.option("--all", "is_all", is_flag=True, help="Purge every queue of the cluster.")
@click.option("--no-point", is_flag=True, help="Do not wait for a restore point first.")
@json_option
@target_options()
@run_options
def purge(
    target: ClusterTarget, queues: tuple[str, ...], vhost: str | None, is_all: bool, no_point: bool, options: RunOptions
) -> int:
    """Delete every message in these queues, in those of a virtual host, or in all. It shows their counts, and asks.

    It has a restore point made first, and warns of what that lacks.
    Streams keep their messages, and so do consumers that have not yet acknowledged them.
    """
    if is_all and queues:
        raise click.UsageError("--all purges every queue, so it takes no QUEUE")
    if not (is_all or queues or vhost is not None or options.only_plan):
        raise click.UsageError("nothing was purged. Name the queues or a --vhost, or give --all for every queue")
    request = None if no_point else PurgePointRequest(options.only_plan, queues, vhost)
    operator = LocalOperator(lambda _: None, say=cache(warn))  # The plan and the purge may have the same note.
    saved = None
    if not (options.only_plan or options.yes):
        planned = target.ask(PurgeRequest(True, queues, vhost), operator)
        say(planned["text"], err=True)
        saved = _saved(target, request and replace(request, only_plan=True))
        confirm(Question(f"This deletes {extent(planned['queues'])}. Continue?"), options)
    if saved is None or saved["is_due"]:
        accepted = saved["warnings"] if saved else ()
        saved = _saved(target, request, accepted)
        if not options.only_plan and any(warning not in accepted for warning in saved["warnings"]):
            confirm(Question("Nothing is purged yet. Purge all the same?"), options)
    with ended_in_order(), nullcontext() if options.only_plan else recorded():
        answer = target.ask(PurgeRequest(options.only_plan, queues, vhost), operator)
    if options.only_plan:
        outcome = "planned"
    elif answer["is_complete"]:
        outcome = "done"
    else:
        outcome = "incomplete"
    code = ExitCode.OK if answer["is_complete"] else ExitCode.DEGRADED
    document = {"outcome": outcome, "queues": answer["queues"], "point": saved["point"], "warnings": saved["warnings"]}
    render(Printout(answer["text"], document, code), options)
    if saved["point"] is not None:
        _say_how_to_undo(target, [entry for entry in answer["queues"] if entry["outcome"] == PURGED])
    return int(code)


def _saved(target: ClusterTarget, request: PurgePointRequest | None, said: Collection[object] = ()) -> Answer:
    """Send the request, and print its answer without the warnings that were `said`. None stands for `--no-point`."""
    operator = LocalOperator(_waiting(), say=warn)
    try:
        answer = target.ask(request, operator) if request else without_point("--no-point was given")
    except ConfigurationError as error:  # The members' release may not know the request.
        answer = without_point(error)
    if answer["is_due"]:
        warn("a restore point is made first")
    if answer["point"] is not None:
        warn(f"restore point {answer['point']} was made first")
    for warning in answer["warnings"]:
        if warning not in said:
            warn(f"warning: {warning['text']}")
    return answer


def _say_how_to_undo(target: ClusterTarget, purged: list[Entry]) -> None:
    if purged:
        queue = {"queue": purged[0]["name"], "vhost": purged[0]["vhost"]}
        command = Command.naming("restore", **queue, **_time_among_others(target, **queue))
        warn(f"to undo the purge{' of the first queue' if len(purged) > 1 else ''}, type:  {command}")


def _time_among_others(target: ClusterTarget, queue: str, vhost: str) -> dict[str, str]:
    """Return the `at` of the queue's last loss if it has had others, of which `restore` would take the largest."""
    try:
        rows = target.ask(BackupRequest("losses", None))["answer"]["losses"]
    except RmqclusterError:
        return {}
    times = [row["at"] for row in rows or () if (row["vhost"], row["queue"]) == (vhost, queue)]
    return {"at": f"{datetime.fromtimestamp(times[-1], UTC):%Y-%m-%dT%H:%M:%SZ}"} if len(times) > 1 else {}


def _waiting() -> Callable[[int], None]:
    """Return the function that says how far a slow point is."""
    looks, tell = count(), changes(warn)

    def report(messages: int) -> None:
        if next(looks) >= QUIET_LOOKS:
            read = f", which has read {quantity(messages, 'message')}" if messages else ""
            tell(f"waiting for the backup service{read}. To purge at once, press Ctrl-C, and add --no-point")

    return report
