"""Takes a backup. An earlier one is replaced only by a whole one, and never by that of a blank cluster."""

import os
from collections.abc import Collection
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
from rmqcluster.operate.backup.brokers import EXACT_ROWS
from rmqcluster.operate.backup.contents import BACKUP_PARAMETER, Inventory
from rmqcluster.operate.backup.database import TaskDatabase
from rmqcluster.operate.backup.directory import Pruned
from rmqcluster.operate.backup.references import Reference, dangling
from rmqcluster.operate.backup.site import BackupSite
from rmqcluster.tasks.storage.schema import LANDMARK

WITHOUT = "For the brokers alone, add: --only definitions"
_DumpSource = tuple[TaskDatabase, Dumped] | str  # what to dump, or why there is nothing


@dataclass(frozen=True, slots=True)
class Taken:
    set_aside: Path | None  # where it is, if it is incomplete and its own name was taken
    manifest: Manifest
    contents: Inventory
    size_bytes: int
    no_database: str  # why the backup has none
    unrecorded: str  # why the cluster does not know of this backup
    lacking: list[Reference]  # what its definitions refer to, and do not define
    pruned: Pruned | None = None  # if it is a generation in a directory

    @property
    def is_complete(self) -> bool:
        return not self.lacking and not self.contents.omits_internal_exchanges


def take(site: BackupSite, file: Path, *, with_tasks: bool) -> Taken:
    path = file.resolve()  # a link stays a link
    before = archive.previous(path)
    set_aside: Path | None = None
    with archive.replacing(path, lambda: set_aside or path) as stream:
        at = datetime.now(UTC)
        contents, lacking = _read_brokers(site)
        if before and not _continues(contents, {before.cluster_id}):
            raise _refusal(
                f"{file} is the backup of another cluster, or of this one before it was founded again. Restore it, "
                "move it away, or choose another name"
            )
        source = _database(site, contents, with_tasks=with_tasks, had_tasks=bool(before and before.database))
        taken = _write(stream, at, contents, lacking, source)
        archive.read_back(stream, file)
        if not taken.is_complete and path.exists():
            names = (path.with_name(f"{path.stem}.incomplete-{number}{path.suffix}") for number in count(1))
            set_aside = next(name for name in names if not os.path.lexists(name))
    # If it is set aside, `file` goes on ageing, and the alert has to show that.
    return replace(taken, set_aside=set_aside) if set_aside else _recorded(site, taken)


def take_generation(site: BackupSite, path: Path, keep: int, *, with_tasks: bool) -> Taken:
    """Adds a dated file to the directory `path`, and then deletes those that have expired."""
    directory.create(path)
    file: Path
    with archive.replacing(path / directory.STEM, lambda: file, shown=path) as stream:
        before = directory.read(path)
        at = datetime.now(UTC)
        contents, lacking = _read_brokers(site)
        if not _continues(contents, {generation.cluster_id for generation in before.generations}):
            raise _refusal(
                f"{path} has the backups of another cluster, or of this one before it was founded again. Restore "
                "from it, or give this cluster a directory of its own"
            )
        last = next((earlier for earlier in before.generations if _continues(contents, {earlier.cluster_id})), None)
        source = _database(site, contents, with_tasks=with_tasks, had_tasks=bool(last and last.tasks is not None))
        taken = _write(stream, at, contents, lacking, source)
        file = before.next_path(at, is_complete=taken.is_complete)
        archive.read_back(stream, file)
    taken = replace(taken, pruned=directory.prune(before, file, keep, is_complete=taken.is_complete))
    return _recorded(site, taken) if taken.is_complete or last is None else taken


def _write(
    stream: IO[bytes], at: datetime, contents: Inventory, lacking: list[Reference], source: _DumpSource
) -> Taken:
    database, dumped = (None, None) if isinstance(source, str) else source
    included = not contents.omits_internal_exchanges
    manifest = Manifest(at, contents.cluster_id, __version__, contents.version, dumped, included, contents.is_exact)
    archive.write(stream, manifest, contents, database.dump if database else None)
    return Taken(None, manifest, contents, stream.tell(), source if isinstance(source, str) else "", "", lacking)


def _recorded(site: BackupSite, taken: Taken) -> Taken:
    try:
        record(site, {**taken.contents.parameter(BACKUP_PARAMETER), "at": int(taken.manifest.at.timestamp())})
    except RmqclusterError as error:
        return replace(taken, unrecorded=str(error))
    return taken


def _read_brokers(site: BackupSite) -> tuple[Inventory, list[Reference]]:
    """An export is no snapshot. What only one of two lacks was being created or deleted, and is no fault."""
    contents = _outside_conversion(site)
    if lacking := dangling(contents):
        contents = _outside_conversion(site)
        lacking &= dangling(contents)
    return contents, sorted(lacking)


def _outside_conversion(site: BackupSite) -> Inventory:
    contents = site.contents(EXACT_ROWS)
    if contents.parameter(JOURNAL):  # a queue may be absent, and helper queues are not the user's
        raise _refusal(conversion_obstacle())
    return replace(contents, definitions=without_conversion(contents.definitions))


def conversion_obstacle() -> str:
    return f"queues are being converted. Wait for the end, or if it was interrupted finish it: {CONVERT}"


def record(site: BackupSite, value: dict[str, object]) -> None:
    """In the brokers, where it outlives Redis."""
    site.ask("declare", {"global_parameters": [{"name": BACKUP_PARAMETER, "value": value}]})


def _continues(contents: Inventory, cluster_ids: Collection[str]) -> bool:
    """May this cluster follow the backups of those? After a disaster, cron may come sooner than the operator."""
    own = (contents.cluster_id, contents.parameter(BACKUP_PARAMETER).get("continues"))
    return not any(cluster_ids) or any(cluster_id in own for cluster_id in cluster_ids if cluster_id)


def _database(site: BackupSite, contents: Inventory, *, with_tasks: bool, had_tasks: bool) -> _DumpSource:
    """Refuses to go on without a database where there used to be one."""
    if not with_tasks:
        return "left out by --only definitions"
    is_remembered = any(row.get("name") == LANDMARK for row in contents.rows("exchanges"))
    found = site.database()
    if isinstance(found, TaskDatabase):
        facts = found.facts()
        if is_remembered and not facts.known:
            raise _refusal(
                "PostgreSQL has started empty, and this cluster had a task database. Restore it (restore FILE --only "
                f"tasks), or keep it empty (task accept-empty). {WITHOUT}"
            )
        if facts.schema or not facts.is_empty:
            return found, Dumped(facts.postgres, facts.schema, facts.tasks)
        found = "PostgreSQL has no tables"
    if is_remembered or had_tasks:
        raise _refusal(f"this cluster has had a task database, but {found}. {WITHOUT}")
    return found


def _refusal(words: str) -> OperationRefused:
    return OperationRefused(f"refused, no backup was written: {words}")
