"""Keeps tasks in the project's own databases until the task database has them, and forwards those left behind.

An *entry* is written inside the transaction, so it exists exactly if that has committed. With transactions on several
databases, each gets a copy, and the entry counts only when all copies exist. A task has its id from the start, and the
task database ignores an id that it has. So forwarding needs no lock, and is safe to repeat for as long as the task is
kept there. An entry is deleted only once its tasks are stored, or on the operator's word.
"""

import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

from django.db import DEFAULT_DB_ALIAS, Error, connections, router

from rmqcluster.base.strict_json import parse_json
from rmqcluster.django.models import OutboxEntry
from rmqcluster.errors import OperationRefused
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.storage.submission import Submission
from rmqcluster.tasks.transactions import Destination, log

if TYPE_CHECKING:  # a worker imports this module, and may have no database driver
    from rmqcluster.tasks.storage.submit import TaskBatch

AT_ONCE = 20  # how many left entries a process forwards while its own caller waits
# A younger entry's task cannot have run and been deleted: tasks are kept for a day or more, and clocks may differ.
RECENT_SECONDS = 12 * 3600
OVERDUE_SECONDS = 3600  # an entry that waits for another transaction or another cluster is reported after this long
_STORED = "select count(*) as tasks from task where id = any(%s::uuid[])"
# Tasks are deleted by the time of their end. So while one from well before an entry is kept, the entry's would be too.
_KEEPS_OLDER = "select from task where finished_at < to_timestamp(%s) - interval '1 hour' limit 1"
_with_table: set[tuple[str, str]] = set()  # by alias and name, because Django's test runner changes the name


def possible_aliases() -> list[str]:
    """Return the databases in which the project's routers allow the outbox."""
    real = [alias for alias in connections if connections[alias].settings_dict["ENGINE"] != "django.db.backends.dummy"]
    return [alias for alias in real if router.allow_migrate_model(alias, OutboxEntry)]


def has_table(alias: str) -> bool:
    """Tell whether the database has the outbox. Unlike a failed query, this leaves an open transaction usable."""
    connection = connections[alias]
    name = str(connection.settings_dict["NAME"])
    if (alias, name) in _with_table:
        return True
    is_file = connection.vendor == "sqlite" and not connection.is_in_memory_db() and not name.startswith("file:")
    if is_file and not Path(name).exists():  # connecting would create it
        return False
    if found := OutboxEntry._meta.db_table in connection.introspection.table_names():
        _with_table.add((alias, name))
    return found


def aliases_for(open_connections: Sequence[Any]) -> list[str]:
    """Return the databases in which to keep a task of these transactions; none if one of them lacks the table.

    Outside a transaction, that is the default database.
    """
    if not open_connections:
        return [DEFAULT_DB_ALIAS] if DEFAULT_DB_ALIAS in possible_aliases() and has_table(DEFAULT_DB_ALIAS) else []
    aliases = [connection.alias for connection in open_connections if not _is_read_only(connection)]
    return aliases if all(map(has_table, aliases)) else []


def _is_read_only(connection: Any) -> bool:
    """Tell whether this is a transaction of PostgreSQL that can have nothing to commit, as on a replica."""
    if connection.vendor != "postgresql":
        return False
    with connection.cursor() as cursor:
        cursor.execute("show transaction_read_only")
        return bool(cursor.fetchone()[0] == "on")


def keep(batch: "TaskBatch", aliases: Sequence[str], destination: str) -> None:
    """Write the batch into the current transaction of each database."""
    options = asdict(batch.submission)
    times = batch.submission.times()
    for option in ("not_before", "deadline"):
        moment = times[option]
        # A naive time gets this machine's zone, since a worker's may differ.
        options[option] = _aware(moment).isoformat() if isinstance(moment, datetime) else times[f"{option}_seconds"]
    fields = {
        "task": batch.ids[0],
        "aliases": json.dumps(list(aliases)),
        "destination": destination,
        "created_at": datetime.now(UTC).timestamp(),
        "batch": json.dumps({"options": options, "ids": batch.ids, "sizes": list(map(int, batch.sizes))}),
        "payloads": bytes(batch.joined),
    }
    for alias in aliases:
        # Unlike `create`, this sends no signal to a project's receivers, which might enqueue a task for every model.
        OutboxEntry.objects.using(alias).bulk_create([OutboxEntry(alias=alias, **fields)])


def _aware(moment: datetime) -> datetime:
    return moment.astimezone() if moment.utcoffset() is None else moment


def _batch_of(entry: OutboxEntry) -> "TaskBatch":
    """Rebuild an entry's batch. A time that was given as an offset still counts from the call."""
    from rmqcluster.tasks.storage.submit import TaskBatch

    stored = parse_json(entry.batch)
    options = stored["options"]
    for option in ("not_before", "deadline"):
        if isinstance(options[option], str):
            options[option] = datetime.fromisoformat(options[option])
        elif options[option] is not None:
            options[option] = timedelta(seconds=options[option] - _age(entry))
    batch = TaskBatch(Submission(**options))
    payloads = bytes(entry.payloads)
    for task, size in zip(stored["ids"], stored["sizes"], strict=True):
        batch.add(task, payloads[len(batch.joined) : len(batch.joined) + size])
    return batch


def _age(entry: OutboxEntry) -> float:
    return max(0.0, datetime.now(UTC).timestamp() - float(entry.created_at))


def _entries(alias: str) -> Any:
    return OutboxEntry.objects.using(alias).filter(alias=alias).order_by("id")


def _find(task: str) -> OutboxEntry | None:
    copies = (_entries(alias).filter(task=task).first() for alias in possible_aliases() if has_table(alias))
    return next(filter(None, copies), None)


def kept_batch(task: str) -> "TaskBatch | None":
    """Return the batch that begins with this task, if the outbox has it."""
    entry = _find(task)
    return None if entry is None else _batch_of(entry)


def remove(task: str, aliases: Iterable[str]) -> None:
    """Delete the entry that begins with this task. Like `keep`, this sends no signal."""
    for alias in aliases:
        _entries(alias).filter(task=task)._raw_delete(alias)


def forward_some(destination: Destination, aliases: Iterable[str]) -> None:
    """Forward a few entries, unless this thread is in a transaction and would see its own uncommitted ones."""
    used = [connection for connection in connections.all(initialized_only=True) if connection.connection is not None]
    if all(connection.get_autocommit() for connection in used):
        for alias in aliases:
            for task in list(_entries(alias).filter(problem="").values_list("task", flat=True)[:AT_ONCE]):
                _try_to_forward(destination, alias, task)


def forward_all(destination: Destination) -> list[str]:
    """Forward every entry that can be, and return a line for each entry or database that needs the operator.

    Call this outside any transaction. Raises DatabaseUnavailable if the task database does not answer.
    """
    problems = []
    for alias in possible_aliases():
        try:
            tasks = list(_entries(alias).values_list("task", flat=True)) if has_table(alias) else []
            problems += [problem for task in tasks if (problem := _try_to_forward(destination, alias, task))]
        except Error as error:
            problems.append(f"cannot read the outbox in the database {alias!r}: {error}")
    return list(dict.fromkeys(problems))


def _try_to_forward(destination: Destination, alias: str, task: str) -> str:
    """Forward one entry. If it needs the operator, return why; that is also noted in the entry, and logged once."""
    if (entry := _entries(alias).filter(task=task).first()) is None:  # another process has forwarded it
        return ""
    try:
        _forward(destination, entry)
    except DatabaseUnavailable:
        raise
    except Exception as error:
        problem = f"task {task} stays in the outbox: {error}"
        if problem != entry.problem:
            log.error("%s; see `manage.py forward_tasks`", problem)
            _entries(alias).filter(task=task).update(problem=problem)
        return problem
    return ""


def _forward(destination: Destination, entry: OutboxEntry) -> None:
    """Store the entry's tasks and delete it, unless it has to wait. Raises OperationRefused if that is not safe."""
    batch = _batch_of(entry)
    aliases = parse_json(entry.aliases)
    if destination.rows(_STORED, (batch.ids,))[0]["tasks"] < len(batch.ids):
        if reason := _reason_to_wait(destination, entry, aliases):
            if _age(entry) > OVERDUE_SECONDS:
                raise OperationRefused(reason)
            return
        if _age(entry) > RECENT_SECONDS and not destination.rows(_KEEPS_OLDER, (entry.created_at,)):
            raise OperationRefused("it may have run already, since the task database keeps no tasks of that age")
        destination.store(batch, {})
    remove(entry.task, aliases)


def _reason_to_wait(destination: Destination, entry: OutboxEntry, aliases: list[str]) -> str:
    if entry.destination and entry.destination != destination.identity():
        return "it was submitted to another task database"
    for alias in aliases:
        if alias != entry.alias and not _entries(alias).filter(task=entry.task).exists():
            return f"its transaction on {entry.alias!r} has committed, but not that on {alias!r}"
    return ""


def settle(task: str, destination: Destination | None) -> None:
    """Carry out the operator's decision: store the entry's tasks in `destination`, if one is given, and delete it."""
    if (entry := _find(task)) is None:
        raise OperationRefused(f"the outbox has no task {task}; `manage.py forward_tasks` lists those that it keeps")
    if destination is not None:
        destination.store(_batch_of(entry), {})
    remove(task, filter(has_table, possible_aliases()))
