"""What `backup` and `restore` share: some options, the keys, and the means of reaching the cluster."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import click

from rmqcluster.access.operator_side import Operator
from rmqcluster.backups.reading.brokers import BackupRequest
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.replay.requests import ReplayLogRequest
from rmqcluster.backups.restoring.message_requests import BackupMessagesRequest
from rmqcluster.backups.storing.points import aside, point_list
from rmqcluster.backups.storing.points.point_list import PointList
from rmqcluster.base.commands import UP
from rmqcluster.base.config.sources import Reader
from rmqcluster.cli.deployment import AnyDeployment
from rmqcluster.cli.terminal import waiting_for, warn
from rmqcluster.deploy.backups.cluster_files import ENV
from rmqcluster.deploy.backups.keys import KEY_FILE, BackupKeys, read_keys
from rmqcluster.destinations.destination import BackupDestination
from rmqcluster.destinations.registry import SERVER_FORMS, open_storage, parse_destination
from rmqcluster.errors import OperationRefused

QUEUES = click.option(
    "--queue", "queues", multiple=True, metavar="NAME", help="Only the messages of this queue. May be repeated."
)
VHOST = click.option("--vhost", metavar="NAME", help="Only the messages of this virtual host.")
PARTIAL = click.option(
    "--partial",
    is_flag=True,
    help="Take what the replay log shows, although a member or restore points that may have more cannot be read.",
)
KEY = click.option(
    "--key",
    "key_file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Use this backup.key, instead of the key in the cluster's directory.",
)


FROM = click.option(
    "--from",
    "address",
    metavar="ADDRESS",
    help=f"Use the restore points in {SERVER_FORMS}, or in a directory. The login comes from the same variables as "
    "for BACKUP_TO.",
)


def destination_at(address: str) -> BackupDestination:
    """Return the destination that `--from` names. Its login is in the environment, or else in `.env`."""
    variables = Reader(os.environ, Path(ENV), lenient=True).values
    return parse_destination(address if "://" in address else str(Path(address).absolute()), variables, "--from")


def keys_of(deployment: AnyDeployment, key_file: Path | None) -> BackupKeys | None:
    """Return the keys that `--key` names, or else the cluster's, if it has any. Raises ConfigurationError."""
    return deployment.backup_keys() if key_file is None else read_keys(key_file)


@contextmanager
def points_of(deployment: AnyDeployment, keys: BackupKeys | None, address: str | None = None) -> Iterator[PointList]:
    """List the cluster's restore points, or those at `address`, and keep their storages open for the block.

    It warns of what cannot be read.
    """
    if keys is None:
        raise OperationRefused(
            f"no key of restore points is here. If the cluster makes them, work in its directory, or give its "
            f"{KEY_FILE} with --key. To have it make them, set BACKUP=1 in .env, or for the demo in the "
            f"environment, and type:  {UP}"
        )
    with ExitStack() as stack:
        destination = deployment.backup_destination() if address is None else destination_at(address)
        local = deployment.point_storages() if address is None else []
        storages = [*([open_storage(destination)] if destination else []), *local]
        for storage in storages:
            stack.callback(storage.close)
        with waiting_for("the list of restore points", warn):
            found = point_list.read([*storages, *aside.in_volumes(local)], keys.points)
        for problem in found.problems:
            warn(f"rmqcluster: some points may be missing: {problem}")
        yield found


def site_of(deployment: AnyDeployment) -> BackupSite:
    """Return the means of reaching this cluster's brokers and its task database."""

    def ask(verb: str, argument: Any) -> Any:
        return deployment.target.ask(BackupRequest(verb, argument))["answer"]

    def ask_about_messages(verb: str, argument: Any, operator: Operator | None) -> Any:
        return deployment.target.ask(BackupMessagesRequest(verb, argument), operator)

    def ask_about_replay(verb: str, argument: Any, operator: Operator | None) -> Any:
        return deployment.target.ask(ReplayLogRequest(verb, argument), operator)

    return BackupSite(ask, deployment.task_database, ask_about_messages, ask_about_replay)
