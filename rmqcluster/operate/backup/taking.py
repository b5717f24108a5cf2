"""Takes a backup, either to a single file or as a dated *generation* in a directory.

A complete backup is never replaced by an incomplete one. Nor is a backup that has a cluster id replaced by that of a
cluster that has started over, unless that cluster was restored from the former one (see `_continues`). A backup is
*incomplete* if its definitions refer to something that they do not define, or may lack the internal exchanges.
"""

import os
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from typing import IO

from rmqcluster import __version__
from rmqcluster.base.commands import CONVERT
from rmqcluster.broker.definitions.export import without_conversion
from rmqcluster.cluster.core.queues.helpers import JOURNAL
from rmqcluster.errors import OperationRefused, RmqclusterError
from rmqcluster.operate.backup import archive, directory
from rmqcluster.operate.backup.archive import Dumped, Manifest
from rmqcluster.operate.backup.batches import Omission, SavedQueue
from rmqcluster.operate.backup.brokers import EXACT_ROWS
from rmqcluster.operate.backup.contents import BACKUP_PARAMETER, Inventory
from rmqcluster.operate.backup.database import TaskDatabase
from rmqcluster.operate.backup.directory import Pruned
from rmqcluster.operate.backup.message_saving import MessageOptions, MessageSource
from rmqcluster.operate.backup.references import Reference, dangling
from rmqcluster.operate.backup.site import BackupSite
from rmqcluster.tasks.storage.schema import LANDMARK

WITHOUT = "For the brokers alone, add: --only definitions"
_DumpSource = tuple[TaskDatabase, Dumped] | str  # the database to dump, or the reason why there is none


@dataclass(frozen=True, slots=True)
class Taken:
    """The result of taking a backup."""

    set_aside: Path | None  # the other name that it got, if it is incomplete and the chosen file already existed
    manifest: Manifest
    contents: Inventory
    size_bytes: int
    no_database: str  # why the backup has no task database; "" if it has one
    unrecorded: str  # why recording this backup in the cluster has failed; "" unless it has
    lacking: list[Reference]  # what its definitions refer to but do not define
    pruned: Pruned | None = None  # set if it is a generation in a directory
    saved_queues: Sequence[SavedQueue] | None = None  # the index of its messages; None if it has none

    def omits(self, *reasons: Omission) -> bool:
        """Tell whether it lacks a queue's messages for one of these reasons."""
        return any(queue.omission in reasons for queue in self.saved_queues or ())

    @property
    def is_complete(self) -> bool:
        return not self.lacking


def take(site: BackupSite, file: Path, *, with_tasks: bool, messages: MessageOptions | None = None) -> Taken:
    """Write a backup to `file`, and record its time in the cluster.

    If the backup is incomplete or a queue could not be read, and `file` exists, it gets another name instead, and is
    not recorded. Raises OperationRefused if `file` is the backup of another cluster from which this one was not
    restored, or if it has messages and the new one would have none.
    """
    path = file.resolve()  # Write to the target of a symbolic link, so that the link stays.
    previous = archive.previous(path)
    if previous and previous.messages_included and messages is None:
        raise _refusal(f"{file} has messages, and this backup would have none. Add --messages, or choose another name")
    set_aside: Path | None = None
    with archive.replacing(path, lambda: set_aside or path) as stream:
        at = datetime.now(UTC)
        contents, lacking = _read_brokers(site)
        if previous and not _continues(contents, {previous.cluster_id}):
            raise _refusal(
                f"{file} is the backup of another cluster, or of this one before it was founded again. Restore it, "
                "move it away, or choose another name"
            )
        source = _database(site, contents, with_tasks=with_tasks, had_tasks=bool(previous and previous.database))
        queues = MessageSource(site, contents, messages, path.parent) if messages else None
        taken = _write(stream, at, contents, lacking, source, queues)
        archive.read_back(stream, file)
        if (not taken.is_complete or taken.omits(Omission.FAILED)) and path.exists():
            names = (path.with_name(f"{path.stem}.incomplete-{number}{path.suffix}") for number in count(1))
            set_aside = next(name for name in names if not os.path.lexists(name))
    # A backup under another name is not recorded, because `file` keeps ageing and the alert has to show that.
    return replace(taken, set_aside=set_aside) if set_aside else _recorded(site, taken)


def take_generation(
    site: BackupSite, path: Path, keep: int, *, with_tasks: bool, messages: MessageOptions | None = None
) -> Taken:
    """Add a dated backup to the directory `path`, and then delete the earlier ones that have expired.

    Its time is recorded in the cluster, unless it is incomplete and the directory has an earlier backup of this
    cluster.
    """
    directory.create(path)
    file: Path
    with archive.replacing(path / directory.STEM, lambda: file, shown=path) as stream:
        backups = directory.read(path)
        at = datetime.now(UTC)
        contents, lacking = _read_brokers(site)
        if not _continues(contents, {generation.cluster_id for generation in backups.generations}):
            raise _refusal(
                f"{path} has the backups of another cluster, or of this one before it was founded again. Restore "
                "from it, or give this cluster a directory of its own"
            )
        previous = next(
            (earlier for earlier in backups.generations if _continues(contents, {earlier.cluster_id})), None
        )
        source = _database(
            site, contents, with_tasks=with_tasks, had_tasks=bool(previous and previous.tasks is not None)
        )
        queues = MessageSource(site, contents, messages, path) if messages else None
        taken = _write(stream, at, contents, lacking, source, queues)
        file = backups.next_path(at, is_complete=taken.is_complete)
        archive.read_back(stream, file)
    taken = replace(taken, pruned=directory.prune(backups, file, keep, is_complete=taken.is_complete))
    return _recorded(site, taken) if taken.is_complete or previous is None else taken


def _write(
    stream: IO[bytes],
    at: datetime,
    contents: Inventory,
    lacking: list[Reference],
    source: _DumpSource,
    queues: MessageSource | None,
) -> Taken:
    """Write the backup to `stream`, and return its description."""
    database, dumped = (None, None) if isinstance(source, str) else source
    manifest = Manifest(
        at,
        contents.cluster_id,
        __version__,
        contents.version,
        dumped,
        contents.internal_exchanges_included,
        contents.is_exact,
        queues is not None,
    )
    index = archive.write(
        stream, manifest, contents, database.dump if database else None, queues.save if queues else None
    )
    no_database = source if isinstance(source, str) else ""
    return Taken(None, manifest, contents, stream.tell(), no_database, "", lacking, saved_queues=index)


def _recorded(site: BackupSite, taken: Taken) -> Taken:
    """Record the backup's time in the cluster. If that fails, return `taken` with the reason instead of raising."""
    has_all_messages = taken.saved_queues is not None and not taken.omits(Omission.FAILED, Omission.NOT_CHOSEN)
    times = dict.fromkeys(("at", "messages_at") if has_all_messages else ("at",), int(taken.manifest.at.timestamp()))
    try:
        record(site, {**taken.contents.parameter(BACKUP_PARAMETER), **times})
    except RmqclusterError as error:
        return replace(taken, unrecorded=str(error))
    return taken


def _read_brokers(site: BackupSite) -> tuple[Inventory, list[Reference]]:
    """Return the cluster's inventory, and what its definitions refer to but do not define.

    An export is not a snapshot. So if something is lacking, the cluster is read again: what only one of two readings
    lacks was just being created or deleted.
    """
    contents = _outside_conversion(site)
    if lacking := dangling(contents):
        contents = _outside_conversion(site)
        lacking &= dangling(contents)
    return contents, sorted(lacking)


def _outside_conversion(site: BackupSite) -> Inventory:
    """Read the cluster's inventory. Raises OperationRefused while queues are being converted."""
    contents = site.contents(EXACT_ROWS)
    # During a conversion a queue may be absent, and its helper queues do not belong in a backup.
    if contents.parameter(JOURNAL):
        raise _refusal(conversion_obstacle())
    return replace(contents, definitions=without_conversion(contents.definitions))


def conversion_obstacle() -> str:
    """Return the reason for refusing a backup or a restore while queues are being converted."""
    return f"queues are being converted. Wait for the end, or if it was interrupted finish it: {CONVERT}"


def record(site: BackupSite, value: dict[str, object]) -> None:
    """Store the record of the last backup as a global parameter in the brokers, where it survives a loss of Redis."""
    site.ask("declare", {"global_parameters": [{"name": BACKUP_PARAMETER, "value": value}]})


def _continues(contents: Inventory, cluster_ids: Collection[str]) -> bool:
    """Tell whether this cluster's backup may succeed the backups of the clusters with these ids.

    It may if it is one of them, if it was restored from one, or if no id is known. After a disaster, cron may run
    before the operator restores, and must not replace the good backup with that of an empty cluster.
    """
    own_ids = (contents.cluster_id, contents.parameter(BACKUP_PARAMETER).get("continues"))
    return not any(cluster_ids) or any(cluster_id in own_ids for cluster_id in cluster_ids if cluster_id)


def _database(site: BackupSite, contents: Inventory, *, with_tasks: bool, had_tasks: bool) -> _DumpSource:
    """Return the task database to dump and its facts, or the reason why there is none.

    `had_tasks` says that the previous backup has one. Raises OperationRefused if the cluster used to have a task
    database, and that is now missing or has started empty.
    """
    if not with_tasks:
        return "left out by --only definitions"
    # This exchange exists once the cluster has had a task database.
    has_landmark = any(row.get("name") == LANDMARK for row in contents.rows("exchanges"))
    database = site.database()
    if isinstance(database, TaskDatabase):
        facts = database.facts()
        if has_landmark and not facts.known:
            raise _refusal(
                "PostgreSQL has started empty, and this cluster had a task database. Restore it (restore FILE --only "
                f"tasks), or keep it empty (task accept-empty). {WITHOUT}"
            )
        if facts.schema or not facts.is_empty:
            return database, Dumped(facts.postgres, facts.schema, facts.tasks)
        database = "PostgreSQL has no tables"
    if has_landmark or had_tasks:
        raise _refusal(f"this cluster has had a task database, but {database}. {WITHOUT}")
    return database


def _refusal(reason: str) -> OperationRefused:
    return OperationRefused(f"refused, no backup was written: {reason}")
