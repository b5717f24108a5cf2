"""Lets a web process and a worker write to the same SQLite file.

By default a transaction takes the write lock only at its first write. If another process is writing at that moment,
SQLite cannot let the transaction wait, and fails it at once with "database is locked". That would be common, because
tasks start right after a commit.
"""

from typing import Any

from django.db import connections
from django.db.backends.signals import connection_created


def let_writers_take_turns() -> None:
    """Make SQLite transactions take the write lock when they begin, so that writers wait for each other.

    This applies to all future connections, and to those that this thread already has.
    """
    connection_created.connect(_lock_at_begin)
    for connection in connections.all(initialized_only=True):
        _lock_at_begin(connection)


def _lock_at_begin(connection: Any, **_: object) -> None:
    """Set the mode IMMEDIATE on a connection to an SQLite file, unless the project has chosen a mode itself."""
    is_file = connection.vendor == "sqlite" and not connection.is_in_memory_db()
    if is_file and "transaction_mode" not in connection.settings_dict["OPTIONS"]:
        connection.transaction_mode = "IMMEDIATE"
