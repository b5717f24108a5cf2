"""The command `replay`, which publishes again what has left a queue, and erases the replay log."""

from datetime import UTC, datetime

import click

from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.backups.replay.model import CONSUMED, FOREVER_MS, LEFT, ReplayQuery
from rmqcluster.backups.restoring import replay_choice
from rmqcluster.backups.restoring.message_restoring import RestoreOptions
from rmqcluster.backups.restoring.restore_plan import MESSAGES
from rmqcluster.base.commands import with_names
from rmqcluster.base.moments import parse_moment
from rmqcluster.base.text import listed, printable
from rmqcluster.cli.completing import queue_names, vhost_names
from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.durations import check_order
from rmqcluster.cli.maintain.backup_site import PARTIAL, site_of
from rmqcluster.cli.maintain.restore import run_restore
from rmqcluster.cli.runner import Printout, Question, RunOptions, confirm, recorded, render, run_options
from rmqcluster.cli.session import deployment_options, json_option
from rmqcluster.cli.terminal import ended_in_order, waiting_for, warn
from rmqcluster.errors import ExitCode

ERASING = "This erases the replay log on every member, so nothing that has been consumed until now can be replayed"


@click.command()
@click.argument("queue", required=False, shell_complete=queue_names)
@click.option("--since", metavar="TIME", help="Begin at this time, such as 14:04, 2026-03-01T13:04Z, or 30m (ago).")
@click.option("--until", metavar="TIME", help="End before this time. The default is now.")
@click.option("--vhost", metavar="NAME", shell_complete=vhost_names, help="Use the queue in this virtual host.")
@click.option(
    "--reason",
    "reasons",
    multiple=True,
    type=click.Choice([reason.value for reason in LEFT]),
    help="Take what has left the queue for this reason, instead of acknowledged and rejected. May be repeated.",
)
@click.option("--into", metavar="NAME", help="Put the messages into this queue. It is declared if missing.")
@click.option("--start-over", is_flag=True, help="Replay all messages, although some or all have been replayed.")
@PARTIAL
@click.option("--erase", is_flag=True, help="Erase the replay log of all queues instead.")
@json_option
@deployment_options()
@run_options
def replay(
    deployment: AnyDeployment,
    queue: str | None,
    since: str | None,
    until: str | None,
    vhost: str | None,
    reasons: tuple[str, ...],
    into: str | None,
    start_over: bool,
    partial: bool,
    erase: bool,
    options: RunOptions,
) -> int:
    """Publish again the messages that QUEUE has delivered within some time, although they were acknowledged.

    They go behind its present messages, in their order, with the header x-rmqcluster-replayed. It shows how many there
    are, and asks. A time without a zone is in yours. A replay may be interrupted and run again.
    """
    typed = {"vhost": vhost, "since": since, "until": until, "into": into}
    given = {name: value for name, value in typed.items() if value is not None}
    if erase:
        if given or queue is not None or reasons or start_over or partial:
            raise click.UsageError("--erase is for all queues and times, so it takes no QUEUE and no choice")
        return _erase(deployment, options)
    if queue is None or since is None:
        raise click.UsageError("give a QUEUE and --since")
    query = ReplayQuery(queue, vhost, *_window_ms(since, until), tuple(dict.fromkeys(reasons)) or CONSUMED)
    words = with_names(" ".join(["replay", *(f"--reason {reason}" for reason in sorted({*reasons}))]), queue, **given)
    choice = QueueChoice((queue,), vhost)
    restoring = RestoreOptions(choice, into, adds=True, starts_over=start_over, allows_partial=partial)
    site = site_of(deployment)
    with ended_in_order():
        with waiting_for("the replay log", warn):
            source = replay_choice.for_replay(site, query, restoring, words)
        return run_restore(site, source, MESSAGES, restoring, options)


def _window_ms(since: str, until: str | None) -> tuple[int, int]:
    now = datetime.now(UTC)
    first, end = parse_moment(since, now), None if until is None else parse_moment(until, now)
    check_order(first, end)
    return round(1000 * first.timestamp()), round(1000 * end.timestamp()) if end else FOREVER_MS


def _erase(deployment: AnyDeployment, options: RunOptions) -> int:
    if options.only_plan:
        return render(Printout(f"{ERASING}.", {"outcome": "planned"}), options)
    confirm(Question(f"{ERASING}. Continue?"), options)
    with recorded(), waiting_for("the members", warn):
        answer = site_of(deployment).ask_about_replay("erase", None, None)
    lines = (
        [f"erased the replay log of {listed(tuple(map(printable, answer['erased'])), 7)}"] if answer["erased"] else []
    )
    lines += [
        f"NOT erased on {printable(node)}: {printable(problem, 300)}. Run this again once that has ended"
        for node, problem in sorted(answer["problems"].items())
    ]
    outcome, code = ("incomplete", ExitCode.DEGRADED) if answer["problems"] else ("done", ExitCode.OK)
    return render(Printout("\n".join(lines), {"outcome": outcome, **answer}, code), options)
