"""Finds the tasks that still run on draining workers. `up` asks a scheduler for them, to show what it waits for."""

from contextlib import closing
from dataclasses import dataclass
from typing import Any, ClassVar

_QUERY = """
    select task.id, task.definition, worker.name as worker, (definition.content ->> 'wall_seconds')::float8 as wall,
        extract(epoch from now() - (
            select min(at) from history
            where history.task = task.id and history.attempt = task.attempt and history.after = 'running'
        ))::float8 as seconds
    from task
        join worker on worker.id = task.worker
        join worker_extension on worker_extension.id = task.worker
        join definition on definition.name = task.definition
    where task.state = 'running' and worker_extension.draining
    order by task.number"""


@dataclass(frozen=True, slots=True)
class DrainingTasksRequest:
    """A request for the result of `find`, which the answer has under the key "tasks"."""

    KIND: ClassVar[str] = "draining tasks"


def find() -> list[dict[str, Any]]:
    """Query the scheduler's database for the running tasks of draining workers.

    In each entry, `seconds` is how long the current attempt has run, and `limit` is the task's time limit, if any.
    """
    from rmqcluster.tasks.storage.database import configured_database, connect  # only schedulers have psycopg

    with closing(connect(configured_database(), "rmqcluster up")) as connection:
        rows = connection.execute(_QUERY).fetchall()
    return [
        {"id": row.id.hex, "name": row.definition, "worker": row.worker, "seconds": row.seconds or 0, "limit": row.wall}
        for row in rows
    ]
