"""Lets a web process and a worker write to one SQLite file.

By default a transaction takes the write lock only at its first write. If another process writes then, SQLite cannot
let it wait, and fails it at once with "database is locked". Tasks start right after a commit, so that is common.
"""

from typing import Any

from django.db import connections
from django.db.backends.signals import connection_created


def let_writers_take_turns() -> None:
    """For all connections from now on, and for those that this thread has."""
    connection_created.connect(_lock_at_begin)
    for connection in connections.all(initialized_only=True):
        _lock_at_begin(connection)


def _lock_at_begin(connection: Any, **_: object) -> None:
    is_file = connection.vendor == "sqlite" and not connection.is_in_memory_db()
    if is_file and "transaction_mode" not in connection.settings_dict["OPTIONS"]:
        connection.transaction_mode = "IMMEDIATE"
