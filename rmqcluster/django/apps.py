"""The configuration that Django loads for `rmqcluster.django` in `INSTALLED_APPS`."""

from typing import Any

from django.apps import AppConfig
from django.core import checks

from rmqcluster.django import sqlite
from rmqcluster.tasks import transactions


class OutboxConfig(AppConfig):  # type: ignore[misc]
    """Gives the project an outbox. It opens no connection and starts no thread, so a server may fork afterwards."""

    name = "rmqcluster.django"
    label = "rmqcluster"

    def ready(self) -> None:
        from rmqcluster.django import outbox

        transactions.outbox = outbox
        sqlite.let_writers_take_turns()
        checks.register(_check_tables, checks.Tags.database)


def _check_tables(databases: list[str] | None = None, **_: Any) -> list[Any]:
    """Warn of each database that should have the outbox, and does not."""
    from rmqcluster.django import outbox

    return [
        checks.Warning(
            f"The database {alias!r} has no outbox yet, so a crash right after a commit can lose a task.",
            hint=f"`manage.py migrate --database {alias}` creates it.",
            id="rmqcluster.W002",
        )
        for alias in outbox.possible_aliases()
        if alias in (databases or ()) and not outbox.has_table(alias)
    ]
