"""Which task database a Django project uses."""

import os
from contextlib import suppress
from functools import cache
from pathlib import Path

from django.conf import settings

import rmqcluster.tasks
from rmqcluster.config import table
from rmqcluster.config.sources import Reader
from rmqcluster.core.hosts import DEFAULT_DEMO_DIRECTORY, DEMO_DIRECTORY_VARIABLE
from rmqcluster.errors import OperationRefused

_COMMON_NAMES = *table.POSTGRES_HOST.names, *table.POSTGRES_PASSWORD.names  # many projects use them for their own


def client_of(option: str | None) -> "rmqcluster.tasks.Tasks":
    """For the database of this option, else RMQCLUSTER_DATABASE_URL, a running demo, POSTGRES_*, a stopped demo."""
    if option is not None or _is_configured(*table.DATABASE_URL.names):
        return _client(option)
    if not _is_configured(*_COMMON_NAMES):
        return _client(_demo_url(only_running=False))
    url = None
    with suppress(OperationRefused, OSError):  # what is left of a demo must not break a configured project
        url = _demo_url(only_running=True)
    return _client(url)


@cache
def _client(database: str | None) -> "rmqcluster.tasks.Tasks":
    """One for the process, as Django makes a backend for each thread. None is made at import, so before a fork."""
    return rmqcluster.tasks.Tasks(database)


@cache
def _is_configured(*names: str) -> bool:
    values = Reader(os.environ, Path(".env"), lenient=True).values
    return any(values.get(name) for name in names)


def _demo_url(*, only_running: bool) -> str | None:
    """Read at each use: a demo may be started, or replaced, while the web server runs."""
    name = os.environ.get(DEMO_DIRECTORY_VARIABLE) or DEFAULT_DEMO_DIRECTORY
    for directory in (Path(name), Path(getattr(settings, "BASE_DIR", "")) / name):
        if directory.is_dir():
            from rmqcluster.demo import state, tasks

            demo = state.load(directory)
            server, password = demo.tasks.get("postgres"), demo.secret_file(state.APP_ROLE)
            if server is not None and (not only_running or server.is_up) and password.exists():
                return tasks.url_as(demo, tasks.APP_USER, password.read_text().strip())
    return None
