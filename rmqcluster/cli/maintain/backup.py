"""The command `backup`, for the brokers' definitions, the task database and messages.

A backup is one file. With `--keep`, it is added to a directory of dated files.
"""

import sys
from pathlib import Path

import click

from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.maintain.backup_site import QUEUES, VHOST, site_of
from rmqcluster.cli.session import deployment_options, json_option
from rmqcluster.cli.terminal import echo_json, ended_in_order, is_terminal, waiting_for, warn
from rmqcluster.errors import ExitCode
from rmqcluster.operate.backup import message_reports, reports, taking
from rmqcluster.operate.backup.batches import Omission
from rmqcluster.operate.backup.message_choice import QueueChoice
from rmqcluster.operate.backup.message_saving import MessageOptions
from rmqcluster.operate.backup.restoring import DEFINITIONS
from rmqcluster.operate.backup.site import BackupSite

FILE = click.argument("file", type=click.Path(path_type=Path))


@click.command()
@FILE
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    metavar="N",
    help="Treat FILE as a directory: add a dated backup, and keep the newest N.",
)
@click.option(
    "--only", type=click.Choice([DEFINITIONS]), help="Back up only the definitions, without the task database."
)
@click.option("--messages", is_flag=True, help="Include the messages of quorum queues and streams.")
@QUEUES
@VHOST
@json_option
@deployment_options()
def backup(
    deployment: AnyDeployment,
    file: Path,
    only: str | None,
    as_json: bool,
    keep: int | None = None,
    messages: bool = False,
    queues: tuple[str, ...] = (),
    vhost: str | None = None,
) -> int:
    """Write accounts, queue definitions and the task database to FILE, and with --messages the waiting messages.

    It never asks. An earlier backup is replaced or deleted only after the new one was read back.
    """
    choice = QueueChoice(queues, vhost)
    if not messages and not choice.is_everything:
        raise click.UsageError("--queue and --vhost choose messages; add --messages")
    code = run_backup(
        site_of(deployment), file, only, as_json=as_json, keep=keep, messages=choice if messages else None
    )
    for line in deployment.keep_from_git(file):
        warn(line)
    return code


def run_backup(
    site: BackupSite,
    file: Path,
    only: str | None,
    *,
    as_json: bool,
    keep: int | None = None,
    messages: QueueChoice | None = None,
) -> int:
    """Take a backup, print the result and any warnings, and return the exit code.

    The code is DEGRADED if the backup is incomplete, a queue could not be read, its time could not be recorded, or an
    old one could not be deleted.
    """
    with ended_in_order(), waiting_for("the backup", warn) as say:
        # Only a terminal gets the progress, since cron mails whatever is on standard error.
        progress = say if is_terminal(sys.stderr) else lambda _: None
        options = MessageOptions(messages, progress) if messages else None
        if keep is None:
            result = taking.take(site, file, with_tasks=only is None, messages=options)
        else:
            result = taking.take_generation(site, file, keep, with_tasks=only is None, messages=options)
    file = result.pruned.new.path if result.pruned else file
    echo_json(reports.taken_json(file, result)) if as_json else click.echo(reports.taken_text(file, result))
    if not result.is_complete:
        warn(f"rmqcluster: {reports.incomplete_text(file, result)}")
    for warning in message_reports.failure_warnings(result.saved_queues or ()):
        warn(f"rmqcluster: {warning}")
    if inexact_warning := reports.inexact_text(result):
        warn(f"rmqcluster: {inexact_warning}")
    if result.unrecorded:
        state = "whole" if result.is_complete else "kept"
        warn(f"rmqcluster: the backup is {state}, but the metric of its age was not updated: {result.unrecorded}")
    for warning in reports.pruned_warnings(result.pruned) if result.pruned else ():
        warn(f"rmqcluster: {warning}")
    has_failures = result.unrecorded or result.omits(Omission.FAILED) or (result.pruned and result.pruned.undeleted)
    return int(ExitCode.OK if result.is_complete and not has_failures else ExitCode.DEGRADED)
