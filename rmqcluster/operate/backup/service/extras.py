"""Reads the parts of a point that are outside the brokers. What cannot be read becomes a gap."""

from collections.abc import Callable
from pathlib import Path

from rmqcluster.base.amounts import quantity
from rmqcluster.cluster.core.points import Gap, GapKind
from rmqcluster.deploy.backups.keys import AGE_HEADER
from rmqcluster.operate.backup.blob import Blob
from rmqcluster.operate.backup.points.draft import Draft
from rmqcluster.operate.backup.points.tasks import HeldTasks
from rmqcluster.operate.backup.service.rules import detail

Database = Callable[[], str | None]  # returns the address of the task database, or None if none is configured


def task_database(database: Database, draft: Draft, *, is_expected: bool) -> tuple[HeldTasks | None, list[Gap]]:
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

    previous = draft.held_tasks()
    try:
        if (address := database()) is None:
            return None, [Gap(GapKind.TASKS_OFF)] if is_expected else []
        tasks = _saved(address, previous, store)
    except Exception as error:  # Nothing about that database may cost the messages their point.
        if failures:
            raise
        return None, [Gap(GapKind.TASKS, detail(error))]
    if is_expected and (tasks is None or not tasks.is_known):
        return None, [Gap(GapKind.TASKS, "PostgreSQL has started empty")]
    other_tables = tasks.other_tables if tasks else 0
    return tasks, [Gap(GapKind.OTHER_TABLES, quantity(other_tables, "table"))] if other_tables else []


def _saved(address: str, previous: HeldTasks | None, store: Callable[[bytes], Blob]) -> HeldTasks | None:
    """Call `save_tasks`. psycopg is loaded only for a cluster that has tasks."""
    from rmqcluster.operate.backup.points.task_saving import save_tasks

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
