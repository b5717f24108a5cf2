"""Reads the parts of a point that are outside the brokers. What cannot be read becomes a gap."""

from collections.abc import Callable
from pathlib import Path

from rmqcluster.backups.deciding.rules import detail
from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.tasks import HeldTasks
from rmqcluster.backups.storing.points import bound
from rmqcluster.backups.storing.points.draft import Draft
from rmqcluster.base.amounts import quantity
from rmqcluster.base.config.table import BACKUP_LOCAL_LIMIT, BACKUP_TO
from rmqcluster.cluster.core.points import Gap, GapKind
from rmqcluster.deploy.backups.keys import AGE_HEADER
from rmqcluster.errors import CommandFailed

Database = Callable[[], str | None]  # returns the address of the task database, or None if none is configured
UNMEASURED_BYTES = 2 * 2**20  # A local volume takes this much of new rows before it is known that all of them fit.
_NOT_STORED = Blob(-1, 0)
_TOO_LARGE = f"it is too large for the local volume; set {BACKUP_TO.name}, or raise {BACKUP_LOCAL_LIMIT.name}"


class TaskSaver:
    """Saves the task database into one point after the other."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._paused_until = 0  # a point's number; finding again that the database is too large would be costly

    def save(self, draft: Draft, *, is_expected: bool) -> tuple[HeldTasks | None, list[Gap]]:
        """Save the task database, and return it with its gaps. `is_expected` says that the cluster has had one.

        Only errors of the draft are raised.
        """
        failures: list[Exception] = []

        def store(data: bytes) -> Blob:
            try:
                return draft.store(data)
            except Exception as error:
                failures.append(error)
                raise

        try:
            if (address := self._database()) is None:
                return None, [Gap(GapKind.TASKS_OFF)] if is_expected else []
            tasks = self._saved_if_room(address, draft, store)
        except Exception as error:  # Nothing about that database may cost the messages their point.
            if failures:
                raise
            return None, [Gap(GapKind.TASKS, detail(error))]
        if is_expected and (tasks is None or not tasks.is_known):
            return None, [Gap(GapKind.TASKS, "PostgreSQL has started empty")]
        other_tables = tasks.other_tables if tasks else 0
        return tasks, [Gap(GapKind.OTHER_TABLES, quantity(other_tables, "table"))] if other_tables else []

    def _saved_if_room(self, address: str, draft: Draft, store: Callable[[bytes], Blob]) -> HeldTasks | None:
        """Call `_saved`. Raises CommandFailed if the database would take over half of what the messages leave.

        Many new rows are measured first and then read again, so that no point has to go for rows that do not fit.
        """
        previous = draft.held_tasks()
        if (spare_bytes := draft.spare_bytes()) is None:
            return _saved(address, previous, store)
        if draft.number < self._paused_until:
            raise CommandFailed(_TOO_LARGE)
        allowed_bytes = (spare_bytes - sum(blob.size for blob in (previous.blobs() if previous else ()))) // 2
        new_bytes = 0

        def measure(data: bytes) -> Blob:
            nonlocal new_bytes
            new_bytes += len(data)
            if new_bytes <= allowed_bytes:
                return store(data) if new_bytes <= UNMEASURED_BYTES else _NOT_STORED
            if new_bytes > UNMEASURED_BYTES:
                self._paused_until = draft.number + bound.CAUTIOUS_POINTS
            raise CommandFailed(_TOO_LARGE)

        tasks = _saved(address, previous, measure)
        if tasks is None or new_bytes <= UNMEASURED_BYTES:
            return tasks
        return _saved(address, tasks.without({_NOT_STORED}), store)


def _saved(address: str, previous: HeldTasks | None, store: Callable[[bytes], Blob]) -> HeldTasks | None:
    """Call `save_tasks`. psycopg is loaded only for a cluster that has tasks."""
    from rmqcluster.backups.reading.task_saving import save_tasks

    return save_tasks(address, previous, store)


def sealed_directory(file: Path | None) -> tuple[bytes | None, list[Gap]]:
    """Return the sealed directory with its gaps."""
    if file is None:
        return None, [Gap(GapKind.SETUP)]
    try:
        sealed = file.read_bytes()
    except OSError as error:
        return None, [Gap(GapKind.DIRECTORY, detail(f"{file}: {error.strerror}"))]
    return (
        (sealed, [])
        if sealed.startswith(AGE_HEADER)
        else (None, [Gap(GapKind.DIRECTORY, detail(f"{file} is damaged"))])
    )
