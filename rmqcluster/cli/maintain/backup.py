"""The command `backup`, for the brokers' definitions, the task database and messages.

A backup is one file. With `--keep`, it is added to a directory of dated files.
`backup list` shows the restore points.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import click

from rmqcluster.backups import taking
from rmqcluster.backups.message_saving import MessageOptions
from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import point_reports, reports
from rmqcluster.backups.restoring.restore_plan import DEFINITIONS
from rmqcluster.backups.taking import BackupOptions
from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.maintain.backup_site import FROM, KEY, QUEUES, VHOST, keys_of, points_of, site_of
from rmqcluster.cli.session import deployment_options, json_option
from rmqcluster.cli.terminal import echo_json, ended_in_order, is_terminal, waiting_for, warn
from rmqcluster.deploy.backups.keys import BackupKeys
from rmqcluster.errors import BrokerUnavailable, Busy, ExitCode, RmqclusterError

LIST = "list"


@click.command()
@click.argument("name", metavar="FILE|list", type=click.Path())
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    metavar="N",
    help="Treat FILE as a directory: add a dated backup, and keep the newest N.",
)
@click.option(
    "--only", type=click.Choice([DEFINITIONS]), help="Back up only the definitions, without the task database."
)
@click.option(
    "--messages/--no-messages",
    default=None,
    help="Include the messages of quorum queues and streams. That is the default, except with --only.",
)
@QUEUES
@VHOST
@FROM
@KEY
@json_option
@deployment_options()
def backup(
    deployment: AnyDeployment,
    name: str,
    only: str | None,
    as_json: bool,
    keep: int | None = None,
    messages: bool | None = None,
    queues: tuple[str, ...] = (),
    vhost: str | None = None,
    key_file: Path | None = None,
    address: str | None = None,
) -> int:
    """Write accounts, definitions, the task database and the waiting messages to FILE, or list the restore points.

    It never asks. An earlier backup is replaced or deleted only after the new one was read back. Once the cluster has
    a key, the file is encrypted, and also holds the cluster's directory.

    `backup list` shows the points that the cluster has made by itself. With --queue or --vhost, it counts only their
    messages. For a file of that name, write ./list.
    """
    choice = QueueChoice(queues, vhost)
    if name == LIST and keep is None:
        if only is not None or messages is not None:
            raise click.UsageError("`backup list` takes neither --only nor --messages. For a file, write ./list")
        return _list_points(deployment, keys_of(deployment, key_file), address, choice, as_json=as_json)
    if address is not None:
        raise click.UsageError("--from is only for `backup list`")
    file = Path(name)
    with_messages = only is None if messages is None else messages
    if not with_messages and not choice.is_everything:
        raise click.UsageError("--queue and --vhost choose messages; add --messages")
    site = site_of(deployment)
    with _failure_recorded(site):
        keys = keys_of(deployment, key_file) if key_file or deployment.encrypts_backup_files else None
        sealed = deployment.sealed_directory(keys) if keys and keys.directory_recipient else None
        options = BackupOptions(only is None, None, keys.points if keys else None, sealed)
        code = run_backup(site, file, options, as_json=as_json, keep=keep, messages=choice if with_messages else None)
    for line in deployment.keep_from_git(file):
        warn(line)
    return code


def _list_points(
    deployment: AnyDeployment, keys: BackupKeys | None, address: str | None, choice: QueueChoice, *, as_json: bool
) -> int:
    """Print the restore points. The exit code is DEGRADED if there is none, or if some are damaged or unread."""
    with points_of(deployment, keys, address) as found:
        queues = None if choice.is_everything else found.queues(choice, needs_vhost=False)
    if queues and choice.names:
        choice.among({queue.key for saved in queues.values() for queue in saved}, "the restore points")
    if as_json:
        echo_json(point_reports.list_json(found, queues))
    else:
        click.echo("\n".join(point_reports.list_lines(found, queues)))
    is_sound = not found.problems and not any(point.is_damaged for point in found.points)
    return int(ExitCode.OK if found.points and is_sound else ExitCode.DEGRADED)


@contextmanager
def _failure_recorded(site: BackupSite) -> Iterator[None]:
    """Tell the cluster of an error that nobody may read, as under cron."""
    try:
        yield
    except RmqclusterError as error:
        if not isinstance(error, (Busy, BrokerUnavailable)):
            _record_failure(site, str(error))
        raise


def _record_failure(site: BackupSite, problem: str) -> None:
    if not sys.stderr.isatty():
        taking.record_failure(site, problem)


def run_backup(
    site: BackupSite,
    file: Path,
    options: BackupOptions,
    *,
    as_json: bool,
    keep: int | None = None,
    messages: QueueChoice | None = None,
) -> int:
    """Take a backup, print the result and any warnings, and return the exit code.

    The code is DEGRADED if the backup is incomplete, it lacks messages that were wanted, its time could not be
    recorded, or an old one could not be deleted.
    """
    with ended_in_order(), waiting_for("the backup", warn) as say:
        # Only a terminal gets the progress, since cron mails whatever is on standard error.
        progress = say if is_terminal(sys.stderr) else lambda _: None
        if messages:
            options = replace(options, messages=MessageOptions(messages, progress, options.key is not None))
        result = taking.take(site, file, options) if keep is None else taking.take_generation(site, file, keep, options)
    file = result.pruned.new.path if result.pruned else file
    echo_json(reports.taken_json(file, result)) if as_json else click.echo(reports.taken_text(file, result))
    warnings = list(reports.taken_warnings(file, result))
    for warning in warnings:
        warn(f"rmqcluster: {warning}")
    if result.has_unread_messages or not result.is_complete:
        _record_failure(site, warnings[0])
    has_failures = result.unrecorded or (result.pruned and result.pruned.undeleted)
    lacks_something = not result.is_complete or result.has_unread_messages or result.gaps
    return int(ExitCode.DEGRADED if has_failures or lacks_something else ExitCode.OK)
