"""For tests of the client: functions, and a real PostgreSQL in which the test plays scheduler and worker."""

import json
import os
from contextlib import closing

import pytest

from rmqcluster.cli.main import run
from rmqcluster.tasks import Tasks, task
from rmqcluster.tasks.definition import of_tables
from rmqcluster.tasks.protocol import functions
from rmqcluster.tasks.storage.database import connect, migrate
from tests.support.backup_rig import PASSWORD, postgres
from tests.support.common import wait_until

SECONDS = 60
RAISED = {"type": "ValueError", "message": "no \x1b[2J", "traceback": 'Traceback:\n  File "jobs.py"\nValueError: no\n'}


@task
def add(a: int, b: int = 1) -> int:
    return a + b


@task(secrets=["api_key"], priority="low")
async def greet(name: str, payload: str = "", key: str = "") -> str:
    return name


@pytest.fixture(scope="module")
def server(needs_postgres):
    with postgres() as found:
        yield found


def fill(server):
    server.blank()
    migrate(server.url)
    with Tasks(server.url) as tasks:
        tasks.apply(of_tables(functions.tables([add, greet])))


@pytest.fixture(scope="module")
def filled(server):
    fill(server)
    return server


@pytest.fixture
def tasks(filled):
    filled.query("delete from task; delete from worker; delete from worker_extension")
    with Tasks(filled.url, by="test") as found:
        yield found


@pytest.fixture
def typed(filled, monkeypatch, tmp_path, capfd):
    """`rmqcluster task …` in an empty directory: exit code, standard output, standard error."""
    for name in list(os.environ):
        if name.startswith(("RMQCLUSTER_", "POSTGRES_", "PG")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("RMQCLUSTER_DATABASE_URL", filled.url)
    monkeypatch.chdir(tmp_path)

    def call(*words):
        capfd.readouterr()
        return run(["task", *words]), *capfd.readouterr()

    return call


def url_of(server, user, password):
    return server.url.replace(f"scheduler:{PASSWORD}", f"{user}:{password}")


def finish(server, ids, state="succeeded", result=None, error=None):
    """As the leader's commit does. Without `result`, each task returns its arguments."""
    result = json.dumps(result).encode() if isinstance(result, dict) else result
    with closing(connect(server.url, "test")) as connection:
        connection.execute(
            "update task set state = %s, finished_at = now(), result = coalesce(%s, payload), error = %s"
            " where id = any(%s::uuid[]) returning pg_notify('rmqcluster_finished', replace(id::text, '-', ''))",
            (state, result, error, list(ids)),
        )


def sessions(server, name, condition="true"):
    return server.query(f"select count(*) from pg_stat_activity where application_name = '{name}' and {condition}")[0][
        0
    ]


def await_listener(server):
    wait_until(lambda: sessions(server, "rmqcluster waits", "query like 'listen%'") == 1, SECONDS, "it listens")


def await_no_sessions(server):
    names = "rmqcluster tasks", "rmqcluster waits"
    wait_until(lambda: not any(sessions(server, name) for name in names), SECONDS, "all connections are closed")
