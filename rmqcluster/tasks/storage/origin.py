"""Notices that PostgreSQL has started empty in place of a task database, as it does on a blank volume.

The brokers remember that there was one, by an exchange. A database that they were never told of cannot be that one.
"""

import logging
from contextlib import closing, suppress
from datetime import UTC
from threading import Event

import psycopg

from rmqcluster.base.commands import Command
from rmqcluster.client import landmark
from rmqcluster.client.errors import Refused
from rmqcluster.client.servers import Servers
from rmqcluster.errors import StoreUnavailable
from rmqcluster.tasks.storage.database import Connection, connect, translated
from rmqcluster.tasks.storage.schema import LANDMARK

log = logging.getLogger("rmqcluster.scheduler")

UNSETTLED_SECONDS, SETTLED_SECONDS = 10.0, 600.0  # the brokers may be replaced while a scheduler leads


def lost_at(connection: Connection) -> str:
    """When this database started empty in place of another; "" if no scheduler has found that."""
    row = None
    with translated(), suppress(psycopg.errors.UndefinedTable, psycopg.errors.InsufficientPrivilege):
        row = connection.execute("select created_at from task_origin where lost").fetchone()
    return "" if row is None else f"{row.created_at.astimezone(UTC):%Y-%m-%d %H:%M:%SZ}"


def loss_in_words(at: str) -> str:
    return (
        f"PostgreSQL started EMPTY at {at}, but this cluster had a task database: earlier tasks and definitions are "
        f"gone. Bring its volume back, or type `{Command('restore FILE --only tasks')}`. "
        f"To go on without them: `{Command('task accept-empty')}`"
    )


def watch(database: str, servers: Servers, ended: Event) -> None:
    """For a leader's term, on a thread of its own: the brokers may take long to answer."""
    before, seconds = "", 0.0
    while not ended.wait(seconds):
        try:
            with closing(connect(database, "rmqcluster origin")) as connection:
                found = check(connection, servers)
            words = loss_in_words(found)
        except (StoreUnavailable, TimeoutError, Refused) as error:
            found, words = type(error).__name__, f"whether PostgreSQL has lost its tasks is not checked yet: {error}"
        if found not in ("", before) and not ended.is_set():
            log.warning("%s", words)
        before, seconds = found, UNSETTLED_SECONDS if found else SETTLED_SECONDS


def check(connection: Connection, servers: Servers) -> str:
    """Compare database and cluster; returns as `lost_at`. The database is marked first, so a crash raises no alarm."""
    with translated():
        if connection.execute("select from task_origin where not known and not lost").fetchall():
            had_one = landmark.exists(servers, LANDMARK)
            connection.execute("update task_origin set lost = %s, known = %s where not known", (had_one, not had_one))
    at = lost_at(connection)
    if not at:
        landmark.declare(servers, LANDMARK)
    return at
