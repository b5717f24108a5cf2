"""Takes a backup. The previous file is replaced only by a whole one, and never by that of a blank cluster."""

from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from rmqcluster import __version__
from rmqcluster.errors import OperationRefused, RmqclusterError
from rmqcluster.operate.backup import archive
from rmqcluster.operate.backup.archive import Dumped, Manifest
from rmqcluster.operate.backup.contents import BACKUP_PARAMETER, BrokerContents
from rmqcluster.operate.backup.database import TaskDatabase
from rmqcluster.operate.backup.site import BackupSite
from rmqcluster.tasks.schema import LANDMARK

WITHOUT = "For the brokers alone, add: --only definitions"


@dataclass(frozen=True, slots=True)
class Taken:
    manifest: Manifest
    contents: BrokerContents
    size_bytes: int
    no_database: str  # why the backup has none
    unrecorded: str  # why the cluster does not know of this backup


def take(site: BackupSite, file: Path, *, with_tasks: bool) -> Taken:
    path = file.resolve()  # a link stays a link
    before = archive.previous(path)
    with archive.replacing(path) as stream:
        at, contents = datetime.now(UTC), site.contents()
        _check_cluster(file, before, contents)
        found = site.database() if with_tasks else "left out by --only definitions"
        database = found if isinstance(found, TaskDatabase) else None
        had_one = any(row.get("name") == LANDMARK for row in contents.rows("exchanges"))
        if with_tasks and database is None and (had_one or (before and before.database and before.database.schema)):
            raise _refusal(f"this cluster has had a task database, but {found}. {WITHOUT}")
        version = str(contents.definitions.get("rabbitmq_version", ""))
        dumped = _describe(database, had_one) if database else None
        manifest = Manifest(at, contents.cluster_id, __version__, version, dumped)
        archive.write(stream, manifest, contents, database.dump if database else None)
        size_bytes = stream.tell()
    try:
        record(site, {**contents.parameter(BACKUP_PARAMETER), "at": int(at.timestamp())})
        unrecorded = ""
    except RmqclusterError as error:
        unrecorded = str(error)
    return Taken(manifest, contents, size_bytes, found if isinstance(found, str) else "", unrecorded)


def record(site: BackupSite, value: dict[str, object]) -> None:
    """In the brokers, where it outlives Redis."""
    site.ask("declare", {"global_parameters": [{"name": BACKUP_PARAMETER, "value": value}]})


def _check_cluster(file: Path, before: Manifest | None, contents: BrokerContents) -> None:
    """After a disaster, cron may come sooner than the operator."""
    continued = contents.parameter(BACKUP_PARAMETER).get("continues")
    if before is not None and before.cluster_id not in ("", contents.cluster_id, continued):
        raise _refusal(
            f"{file} is the backup of another cluster, or of this one before it was founded again. Restore it, move "
            "it away, or choose another name"
        )


def _describe(database: TaskDatabase, had_one: bool) -> Dumped:
    facts = database.facts()
    if had_one and not facts.known:
        raise _refusal(
            "PostgreSQL has started empty, and this cluster had a task database. Restore it (restore FILE --only "
            f"tasks), or keep it empty (task accept-empty). {WITHOUT}"
        )
    return Dumped(facts.postgres, facts.schema, facts.tasks)


def _refusal(words: str) -> OperationRefused:
    return OperationRefused(f"refused, no backup was written: {words}")
