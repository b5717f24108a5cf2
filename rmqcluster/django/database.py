"""Chooses the task database that a Django project uses, and keeps the client for it.

The *demo* is the local cluster that `rmqcluster --demo up` runs for development.
"""

import os
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from django.conf import settings

from rmqcluster.base.config import table
from rmqcluster.base.config.sources import Reader
from rmqcluster.cluster.core.hosts import DEFAULT_DEMO_DIRECTORY, DEMO_DIRECTORY_VARIABLE
from rmqcluster.tasks.transactions import Destination

if TYPE_CHECKING:
    from rmqcluster.django.client import ProjectClient

_NAMING_A_DATABASE = table.DATABASE_URL, table.POSTGRES_HOST, table.POSTGRES_PASSWORD


def client_of(option: str | None) -> "ProjectClient":
    """Return the task client for the backend's option `database`.

    Without that option, use the database that rmqcluster's settings name. If they name none, use the project's demo,
    and without a demo the settings' defaults.
    """
    return _client(option if option is not None or _is_configured() else _demo_url(), option is None)


def own_destination() -> Destination:
    """Return the task database to which this process forwards the outbox.

    That is the one that rmqcluster's settings name, as they do on a worker, and otherwise the default backend's.
    """
    option = getattr(settings, "TASKS", {}).get("default", {}).get("OPTIONS", {}).get("database")
    return client_of(None if _is_configured() else option).destination()


@cache
def _client(database: str | None, is_default: bool) -> "ProjectClient":
    """Return this process's single client for a database.

    It is cached here because Django makes a backend for each thread. It is created on first use rather than at import,
    which may come before a fork.
    """
    from rmqcluster.django.client import ProjectClient  # Only now, since a worker may have no database driver.

    return ProjectClient(database, is_default=is_default)


@cache
def _is_configured() -> bool:
    """Tell whether the environment or `.env` sets a task database's URL, host or password."""
    values = Reader(os.environ, Path(".env"), lenient=True).values
    return any(values.get(name) for setting in _NAMING_A_DATABASE for name in setting.names)


def _demo_url() -> str | None:
    """Return the URL of the demo's task database, or None if the project has no demo with one.

    This is not cached, because a demo may be started or replaced while the web server runs.
    """
    name = os.environ.get(DEMO_DIRECTORY_VARIABLE) or DEFAULT_DEMO_DIRECTORY
    for directory in (Path(name), Path(getattr(settings, "BASE_DIR", "")) / name):
        if directory.is_dir():
            from rmqcluster.deploy.demo import state, tasks

            demo = state.load(directory)
            if "postgres" in demo.tasks and (password := demo.secret_file(state.APP_ROLE)).exists():
                return tasks.url_as(demo, tasks.APP_USER, password.read_text().strip())
    return None
