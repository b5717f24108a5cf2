"""Notices when PostgreSQL has started empty in place of the task database, as it does on a blank volume.

The brokers remember that the cluster has had a task database, by an exchange called the *landmark*. If a new database
finds that exchange already there, it cannot be the database for which the exchange was declared. The table
`task_origin` records that finding.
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

UNSETTLED_SECONDS = 10.0  # the pause after a check that failed or found a loss
SETTLED_SECONDS = 600.0  # the pause otherwise; checks go on because the brokers may be replaced while a scheduler leads


def lost_at(connection: Connection) -> str:
    """Return the time, as text, at which this database started empty in place of another.

    Returns "" if no loss is recorded, and also if the table `task_origin` is missing or this role may not read it.
    """
    row = None
    with translated(), suppress(psycopg.errors.UndefinedTable, psycopg.errors.InsufficientPrivilege):
        row = connection.execute("select created_at from task_origin where lost").fetchone()
    return "" if row is None else f"{row.created_at.astimezone(UTC):%Y-%m-%d %H:%M:%SZ}"


def loss_in_words(at: str) -> str:
    """Return the operator's warning for a loss at the time that `lost_at` has given."""
    return (
        f"PostgreSQL started EMPTY at {at}, but this cluster had a task database: earlier tasks and definitions are "
        f"gone. Bring its volume back, or type `{Command('restore FILE --only tasks')}`. "
        f"To go on without them: `{Command('task accept-empty')}`"
    )


def watch(database: str, servers: Servers, ended: Event) -> None:
    """Run `check` repeatedly until the leader's term has `ended`, and log each new finding.

    Run it on a thread of its own, because the brokers may take long to answer.
    """
    previous_finding = ""
    pause_seconds = 0.0
    while not ended.wait(pause_seconds):
        try:
            with closing(connect(database, "rmqcluster origin")) as connection:
                finding = check(connection, servers)
            warning = loss_in_words(finding)
        except (StoreUnavailable, TimeoutError, Refused) as error:
            finding = type(error).__name__
            warning = f"whether PostgreSQL has lost its tasks is not checked yet: {error}"
        if finding not in ("", previous_finding) and not ended.is_set():
            log.warning("%s", warning)
        previous_finding = finding
        pause_seconds = UNSETTLED_SECONDS if finding else SETTLED_SECONDS


def check(connection: Connection, servers: Servers) -> str:
    """Compare the database with the brokers' landmark, record the finding, and return what `lost_at` then returns.

    A new database is marked as known before the landmark is declared, so that a crash in between raises no false alarm.
    """
    with translated():
        if connection.execute("select from task_origin where not known and not lost").fetchall():
            had_database = landmark.exists(servers, LANDMARK)
            connection.execute(
                "update task_origin set lost = %s, known = %s where not known", (had_database, not had_database)
            )
    loss_time = lost_at(connection)
    if not loss_time:
        landmark.declare(servers, LANDMARK)
    return loss_time
