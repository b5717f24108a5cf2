"""Which task database a Django project uses."""

import os
from functools import cache
from pathlib import Path

from django.conf import settings

import rmqcluster.tasks
from rmqcluster.base.config import table
from rmqcluster.base.config.sources import Reader
from rmqcluster.cluster.core.hosts import DEFAULT_DEMO_DIRECTORY, DEMO_DIRECTORY_VARIABLE

_NAMING_A_DATABASE = table.DATABASE_URL, table.POSTGRES_HOST, table.POSTGRES_PASSWORD


def client_of(option: str | None) -> "rmqcluster.tasks.Tasks":
    """For the database of this option, else that of the settings, else that of the project's demo."""
    return _client(option if option is not None or _is_configured() else _demo_url())


@cache
def _client(database: str | None) -> "rmqcluster.tasks.Tasks":
    """One for the process, as Django makes a backend for each thread. None is made at import, so before a fork."""
    return rmqcluster.tasks.Tasks(database)


@cache
def _is_configured() -> bool:
    values = Reader(os.environ, Path(".env"), lenient=True).values
    return any(values.get(name) for setting in _NAMING_A_DATABASE for name in setting.names)


def _demo_url() -> str | None:
    """Read at each use: a demo may be started, or replaced, while the web server runs."""
    name = os.environ.get(DEMO_DIRECTORY_VARIABLE) or DEFAULT_DEMO_DIRECTORY
    for directory in (Path(name), Path(getattr(settings, "BASE_DIR", "")) / name):
        if directory.is_dir():
            from rmqcluster.deploy.demo import state, tasks

            demo = state.load(directory)
            if "postgres" in demo.tasks and (password := demo.secret_file(state.APP_ROLE)).exists():
                return tasks.url_as(demo, tasks.APP_USER, password.read_text().strip())
    return None
