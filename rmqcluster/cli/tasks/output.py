"""What the `task` commands share: opening the task database, and printing its rows."""

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

from rmqcluster.base.text import printable
from rmqcluster.cli import questions
from rmqcluster.cli.session import Session
from rmqcluster.cli.terminal import echo, echo_json, warn
from rmqcluster.cluster.core.hosts import STACK_VARIABLE
from rmqcluster.errors import ExitCode

if TYPE_CHECKING:
    from rmqcluster.tasks.client import Tasks

WAIT_SECONDS = 60.0


@contextmanager
def opened(session: Session) -> Iterator["Tasks"]:
    """Yield a task client for the demo's database, or else for the one that the settings name.

    A warning is printed if PostgreSQL has started empty in place of the cluster's database.
    """
    from rmqcluster.deploy.demo.tasks import database
    from rmqcluster.tasks.client import Tasks
    from rmqcluster.tasks.storage.database import configured_database, described

    # Confirmation prompts usually name a cluster by its Redis. These commands use none, so they name the database.
    if not (session.demo or os.environ.get(STACK_VARIABLE)):
        questions.name_cluster(lambda: f"the one with {described(configured_database())}")
    logging.getLogger("psycopg.pool").setLevel(logging.ERROR)  # the command reports a failure itself, and only once
    with Tasks(database() if session.demo else None) as tasks:
        if loss := tasks.loss():
            warn(f"warning: {loss}")
        yield tasks


def show_table(rows: list[dict[str, Any]], as_json: bool, nothing: str) -> int:
    """Print rows as a table or as JSON, and return the exit code. The text `nothing` replaces an empty table."""
    if as_json:
        echo_json(plain(rows))
        return ExitCode.OK
    cells = [[word(value) for value in row.values()] for row in rows]
    echo([[name.replace("_", " ") for name in rows[0]], *cells] if rows else nothing)
    return ExitCode.OK


def word(value: object) -> str:
    """Format a value from the database for a table's cell, escaped and shortened."""
    if isinstance(value, datetime):
        return f"{value.astimezone(UTC):%Y-%m-%d %H:%M:%SZ}"
    if isinstance(value, timedelta):
        return f"{value.total_seconds():.0f} s"
    if isinstance(value, bytes):
        return printable(value.decode("utf-8", "replace"), 200)
    return "" if value is None else printable(str(value), 200)


def plain(value: Any) -> Any:
    """Convert a value from the database, with all that it contains, into types that JSON can hold."""
    if isinstance(value, dict):
        return {key: plain(item) for key, item in value.items()}
    if isinstance(value, list):
        return [plain(item) for item in value]
    if isinstance(value, bytes):
        return value.decode("utf-8", "replace")
    return value if isinstance(value, str | int | float | bool | None) else str(value)
