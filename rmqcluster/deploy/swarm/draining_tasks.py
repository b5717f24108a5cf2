"""Prints, as JSON, the tasks that are still running on draining workers.

`up` runs it in a scheduler's container, to show what it is waiting for. The container may be of an earlier release,
so `up` calls this module by its released name, `rmqcluster.swarm.draining_tasks`, which `_moved.py` still resolves.
"""

import json
import sys
from contextlib import closing
from typing import Any

from rmqcluster.tasks.storage.database import configured_database, connect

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


def find(database: str) -> list[dict[str, Any]]:
    """Query the database at this URL for the running tasks of draining workers.

    In each entry, `seconds` is how long the current attempt has run, and `limit` is the task's time limit, if any.
    """
    with closing(connect(database, "rmqcluster swarm up")) as connection:
        rows = connection.execute(_QUERY).fetchall()
    return [
        {"id": row.id.hex, "name": row.definition, "worker": row.worker, "seconds": row.seconds or 0, "limit": row.wall}
        for row in rows
    ]


if __name__ == "__main__":
    json.dump(find(configured_database()), sys.stdout)
