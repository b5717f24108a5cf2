"""Takes a backup. The previous file is replaced only by a whole one, and never by that of a blank cluster."""

import os
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import count
from pathlib import Path

from rmqcluster import __version__
from rmqcluster.broker.definitions.export import without_conversion
from rmqcluster.commands import CONVERT
from rmqcluster.core.queues.helpers import JOURNAL
from rmqcluster.errors import OperationRefused, RmqclusterError
from rmqcluster.operate.backup import archive
from rmqcluster.operate.backup.archive import Dumped, Manifest
from rmqcluster.operate.backup.brokers import EXACT_ROWS
from rmqcluster.operate.backup.contents import BACKUP_PARAMETER, Inventory
from rmqcluster.operate.backup.database import TaskDatabase
from rmqcluster.operate.backup.references import Reference, dangling
from rmqcluster.operate.backup.site import BackupSite
from rmqcluster.tasks.storage.schema import LANDMARK

WITHOUT = "For the brokers alone, add: --only definitions"


@dataclass(frozen=True, slots=True)
class Taken:
    set_aside: Path | None  # where it is, if it is incomplete and its own name was taken
    manifest: Manifest
    contents: Inventory
    size_bytes: int
    no_database: str  # why the backup has none
    unrecorded: str  # why the cluster does not know of this backup
    lacking: list[Reference]  # what its definitions refer to, and do not define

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
        _check_cluster(file, before, contents)
        found = _database(site, before, contents) if with_tasks else "left out by --only definitions"
        database, dumped = (None, None) if isinstance(found, str) else found
        included = not contents.omits_internal_exchanges
        manifest = Manifest(at, contents.cluster_id, __version__, contents.version, dumped, included, contents.is_exact)
        archive.write(stream, manifest, contents, database.dump if database else None)
        size_bytes = stream.tell()
        archive.read_back(stream, file)
        if (lacking or not included) and path.exists():
            names = (path.with_name(f"{path.stem}.incomplete-{number}{path.suffix}") for number in count(1))
            set_aside = next(name for name in names if not os.path.lexists(name))
    unrecorded = ""
    try:
        if set_aside is None:  # otherwise `file` goes on ageing, and the alert has to show that
            record(site, {**contents.parameter(BACKUP_PARAMETER), "at": int(at.timestamp())})
    except RmqclusterError as error:
        unrecorded = str(error)
    no_database = found if isinstance(found, str) else ""
    return Taken(set_aside, manifest, contents, size_bytes, no_database, unrecorded, lacking)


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


def _check_cluster(file: Path, before: Manifest | None, contents: Inventory) -> None:
    """After a disaster, cron may come sooner than the operator."""
    continued = contents.parameter(BACKUP_PARAMETER).get("continues")
    if before is not None and before.cluster_id not in ("", contents.cluster_id, continued):
        raise _refusal(
            f"{file} is the backup of another cluster, or of this one before it was founded again. Restore it, move "
            "it away, or choose another name"
        )


def _database(site: BackupSite, before: Manifest | None, contents: Inventory) -> tuple[TaskDatabase, Dumped] | str:
    """What to dump, or why there is nothing. That is refused where there used to be something."""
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
    if is_remembered or (before and before.database):
        raise _refusal(f"this cluster has had a task database, but {found}. {WITHOUT}")
    return found


def _refusal(words: str) -> OperationRefused:
    return OperationRefused(f"refused, no backup was written: {words}")
