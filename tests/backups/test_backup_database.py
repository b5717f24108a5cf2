"""`backup` and `restore` with a real PostgreSQL and its programs."""

import operator
import os
import shutil
import subprocess
import sys
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from rmqcluster.backups.restoring import restoring
from rmqcluster.tasks.client import Tasks
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.scheduling.store import PostgresStore
from rmqcluster.tasks.storage.database import Deposed, connect, migrate
from rmqcluster.tasks.storage.schema import TABLES
from tests.support.backup_rig import postgres
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.slow
BACKUP, RESTORE = ("backup", "b.zip"), ("restore", "b.zip")
TASKS = "select id, payload, state from task order by number"


@pytest.fixture(scope="module")
def server(needs_postgres):
    with postgres() as found:
        yield found


@pytest.fixture
def database(server, run, monkeypatch):
    server.blank()
    migrate(server.url)
    monkeypatch.setenv("RMQCLUSTER_DATABASE_URL", server.url)
    submit(server, b"\0\xff\n\\.\n")
    return server


def submit(server, payload=b""):
    with Tasks(server.url) as tasks:
        return tasks.submit("hello", payload)


def wrap(monkeypatch, name, script):
    """`script` in place of that program, which it finds in $real."""
    path = Path("bin", name).absolute()
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\nreal={shutil.which(name)}\n{script}\n")
    path.chmod(0o755)
    monkeypatch.setenv("PATH", f"{path.parent}:{os.environ['PATH']}")


@pytest.mark.parametrize("has_tables", [False, True])
def test_a_blank_database_is_filled_and_unfinished_tasks_wait_again(database, run, has_tables, monkeypatch):
    for state in ("dispatched", "running", "succeeded"):
        task = submit(database)
        database.query(f"update task set state = '{state}', token = 't', worker = 'w' where id = '{task}'")
    before = database.query(TASKS)
    wrap(monkeypatch, "pg_dump", 'echo "$@" >arguments; exec $real "$@"')
    assert run(*BACKUP)[0] == 0
    assert "canary" not in Path("arguments").read_text()
    database.blank()
    if has_tables:
        migrate(database.url)

    assert run(*RESTORE)[0] == 0
    assert database.query(TASKS) == [(*row[:2], "waiting") for row in before[:3]] + before[3:]
    assert database.query("select before from history where actor = 'restore' order by 1") == [
        ("dispatched",),
        ("running",),
    ]
    migrate(database.url)
    assert submit(database)


def test_tasks_are_overwritten_only_with_consent_and_the_leader_is_deposed(database, run):
    with closing(connect(database.url, "leader")) as connection:
        leader = PostgresStore(connection, "me")
        assert leader.lead()
        run(*BACKUP)
        submit(database)
        code, said = run(*RESTORE)
        assert (code, "CANNOT BE UNDONE" in said, len(database.query(TASKS))) == (1, True, 2)
        assert (run(*RESTORE, "--only", "definitions")[0], len(database.query(TASKS))) == (0, 2)

        assert (run(*RESTORE, "--yes")[0], len(database.query(TASKS))) == (0, 1)
        with pytest.raises(Deposed):
            leader.commit((), ())
        assert leader.lead()


def add_dead_letter(server, body):
    server.query(
        f"insert into dead_letter (exchange, routing_key, reason, body) values ('', '', '', '{body.decode()}')"
    )


@pytest.mark.parametrize(
    ("add", "query"),
    [(submit, "select payload from task"), (add_dead_letter, "select body from dead_letter")],
    ids=["a task", "a dead letter"],
)
def test_what_arrives_after_the_plan_is_not_overwritten(database, run, monkeypatch, add, query):
    def late(*arguments):
        add(database, b"late")
        return carry_out(*arguments)

    run(*BACKUP)
    database.query("delete from task")
    carry_out = restoring.carry_out
    monkeypatch.setattr(restoring, "carry_out", late)
    code, said = run(*RESTORE)

    assert (code, "is in use now" in said, database.query(query)) == (1, True, [(b"late",)])


def test_a_restore_gets_through_beside_busy_clients(database, run):
    """Some submit without a pause. One holds a table that the restore waits for, and then needs all the others."""
    waiting = "select 1 from pg_locks where not granted and mode = 'AccessExclusiveLock' and locktype = 'relation'"
    ended, submitted = threading.Event(), [0, 0, 0]

    def submit_without_pause(client):
        while not ended.is_set():
            with suppress(DatabaseUnavailable):
                submit(database)
                submitted[client] += 1

    def await_every_client():
        before = list(submitted)
        wait_until(lambda: all(map(operator.gt, submitted, before)), 30, "every client submits")

    def cross_the_restore(connection):
        with closing(connection):
            wait_until(lambda: database.query(waiting), 60, "the restore waits for a table")
            connection.execute(f"lock table {', '.join(TABLES)} in row exclusive mode; commit")

    run(*BACKUP)
    backed_up = database.query(TASKS)
    with ThreadPoolExecutor(len(submitted) + 1) as pool, ExitStack() as stack:
        stack.callback(ended.set)
        clients = [pool.submit(submit_without_pause, client) for client in range(len(submitted))]
        for table in ("definition", "task", "audit"):
            submit(database, b"overwritten")
            await_every_client()
            connection = connect(database.url, "client")
            connection.execute("set idle_in_transaction_session_timeout = 0; begin")
            connection.execute(f"lock table {table} in row exclusive mode")
            crossing = pool.submit(cross_the_restore, connection)
            code, said = run(*RESTORE, "--yes")
            assert (code, crossing.exception(PATIENCE_SECONDS)) == (0, None), said
            assert [row for row in database.query(TASKS) if row[1]] == backed_up
        await_every_client()
    assert [client.exception() for client in clients] == [None] * len(clients)


def test_a_killed_restore_leaves_the_database_as_it_was(database, run, monkeypatch):
    """psql gets the beginning of its input, and then its end, as it does when the sender dies."""
    run(*BACKUP)
    submit(database)
    before = database.query(TASKS)
    with monkeypatch.context() as changed:
        wrap(changed, "psql", """sed '/^COPY public.task /q' | $real "$@" """)
        code, said = run(*RESTORE, "--yes")
    assert (code, "without confirming its commit" in said, database.query(TASKS)) == (1, True, before)

    assert (run(*RESTORE, "--yes")[0], database.query(TASKS)) == (0, before[:1])


@pytest.mark.parametrize("script", ['$real "$@" | head -c 2000', '$real "$@"; echo lost >&2; exit 1'])
def test_a_dump_that_breaks_off_replaces_nothing(database, run, monkeypatch, script):
    run(*BACKUP)
    good = Path("b.zip").read_bytes()
    wrap(monkeypatch, "pg_dump", script)

    assert (run(*BACKUP)[0], Path("b.zip").read_bytes()) == (1, good)


def test_a_killed_backup_replaces_nothing(database, run, monkeypatch):
    run(*BACKUP)
    good = Path("b.zip").read_bytes()
    with monkeypatch.context() as changed:
        wrap(changed, "pg_dump", "touch begun; while echo more; do sleep 0.1; done")
        with subprocess.Popen([sys.executable, "-m", "rmqcluster", *BACKUP]) as command:
            try:
                wait_until(Path("begun").exists, PATIENCE_SECONDS, "the dump has begun")
            finally:
                command.kill()

    assert (Path("b.zip").read_bytes(), run(*BACKUP)[0]) == (good, 0)


def test_a_newer_database_is_refused_before_any_change(database, broker, run, monkeypatch):
    with monkeypatch.context() as changed:
        wrap(changed, "psql", """$real "$@" | sed 's/^postgres|.*/postgres|99/'""")
        run("backup", "server.zip")
    database.query("update alembic_version set version_num = '9999'")
    run("backup", "schema.zip")
    broker.imports.clear()

    assert "from PostgreSQL 99" in run("restore", "server.zip", "--yes")[1]
    assert "of a newer rmqcluster" in run("restore", "schema.zip", "--yes")[1]
    assert broker.imports == []


def test_the_database_is_never_held_in_memory(database, run):
    database.query(
        "insert into task (id, definition, payload, priority, submitted_by)"
        " select gen_random_uuid(), 'hello', repeat('x', 1000000)::bytea, 'low', '' from generate_series(1, 40)"
    )
    run(*BACKUP)
    tracemalloc.start()
    try:
        assert (run(*BACKUP)[0], run(*RESTORE, "--yes")[0]) == (0, 0)
        assert tracemalloc.get_traced_memory()[1] < 10_000_000
    finally:
        tracemalloc.stop()
    assert database.query("select sum(length(payload)) > 40000000 from task") == [(True,)]


def test_a_url_with_several_hosts_leads_to_the_primary(database, run, monkeypatch):
    with postgres(standby_of=database.url) as standby:
        both = standby.url.replace("/tasks", f",127.0.0.1:{database.port}/tasks")
        monkeypatch.setenv("RMQCLUSTER_DATABASE_URL", both)

        assert [run(*words)[0] for words in (BACKUP, (*RESTORE, "--yes"), ("task", "submit", "hello"))] == [0] * 3
        monkeypatch.setenv("RMQCLUSTER_DATABASE_URL", f"{both}?target_session_attrs=standby")
        assert "read-only" in run("task", "submit", "hello")[1]


def test_a_database_without_tables_replaces_no_backup_of_tasks(database, run):
    run(*BACKUP)
    good = Path("b.zip").read_bytes()
    database.blank()

    assert ("but PostgreSQL has no tables" in run(*BACKUP)[1], Path("b.zip").read_bytes()) == (True, good)
    assert "not included (PostgreSQL has no tables)" in run("backup", "other.zip")[1]


def test_tasks_can_be_closed_during_an_outage():
    with postgres() as own:
        own.blank()
        with Tasks(own.url) as tasks:
            own.control("--mode=immediate", "stop")
            with pytest.raises(DatabaseUnavailable):
                tasks.now()
