"""The client and its role with what stands around PostgreSQL: outages, PgBouncer, backups."""
# ruff: noqa: F811 - fixtures

import asyncio
import os
import shutil
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from threading import Event

import psycopg
import pytest

from rmqcluster.access.session import Session
from rmqcluster.backups.reading.site import local_database
from rmqcluster.deploy.demo import layout
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.tasks import AsyncTasks, DatabaseUnavailable, StillRunning, Tasks, pooling, waiting
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.storage.database import connect
from rmqcluster.tasks.storage.roles import ApplicationRole, provide
from tests.support.application_rig import (  # noqa: F401
    SECONDS,
    add,
    await_listener,
    fill,
    filled,
    finish,
    server,
    tasks,
    typed,
    url_of,
)
from tests.support.backup_rig import PASSWORD, postgres
from tests.support.common import wait_until

pytestmark = pytest.mark.slow
INSERT = "insert into task (id, definition, payload, submitted_by, {}) values (gen_random_uuid(), 'add', '', '', {})"
FORBIDDEN = (
    "select token from task",
    "select from dead_letter",
    "update task set state = 'succeeded'",
    "update task set result = ''",
    "update task set payload = ''",
    "update task set cancel_by = null",
    "delete from task",
    "update definition set enabled = false",
    "update definition_extension set content = '{}'",
    "update scheduler set leader = ''",
    INSERT.format("priority, state", "'low', 'succeeded'"),
    INSERT.format("priority", "'urgent'"),
    INSERT.format("priority, ready_at", "'low', '-infinity'"),
    "insert into history (task, attempt, after, rule, reason, actor) select id, 1, 'succeeded', 40, '', '' from task",
    "insert into audit (actor, what, subject) values ('', 'definition', '')",
)


def eventually(act):
    def attempt():
        with suppress(DatabaseUnavailable):
            return act()

    return wait_until(attempt, SECONDS, "the database answers")


def assert_is_an_application(server, url):
    with Tasks(url) as client:
        first, second = client.map(add, range(300))[:2]
        assert client.submit(add, 1, key="k") == client.submit(add, 1, key="k")
        with pytest.raises(StillRunning, match="waits"):
            client.result(first, 0)
        client.cancel(second)
        finish(server, [first])
        assert (client.result(first, SECONDS), client.loss()) == ({"a": 0}, "")
        assert client.look(second)["task"]["cancel_by"]
        with pytest.raises(DatabaseUnavailable, match="permission denied"):
            client.apply([Definition("mine", "sh")])
    with closing(connect(url, "test")) as connection:
        for statement in FORBIDDEN:
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                connection.execute(statement)


def test_a_scheduler_creates_the_role_and_sets_its_password(filled):
    filled.query("alter system set log_statement = 'all'")
    filled.query("select pg_reload_conf()")
    for password in ("canary-first", "canary-second"):
        provide(filled.url, ApplicationRole('the "app" 100%', password), Event())
    filled.query("alter system reset log_statement")
    filled.query("select pg_reload_conf()")

    assert_is_an_application(filled, url_of(filled, "the%20%22app%22%20100%25", "canary-second"))
    log = (filled.top / "log").read_text()
    assert ("SCRAM-SHA-256$" in log, "canary" in log) == (True, False)


def test_a_scheduler_leaves_other_roles_alone(filled, caplog):
    filled.query("create role theirs login password 'p'; create role weak login password 'p'")
    roles = "select rolname, rolpassword from pg_authid order by 1"
    before = filled.query(roles)
    for url, name, words in (
        (filled.url, "theirs", "task grant theirs"),
        (filled.url, "scheduler", "own user"),
        (filled.url, "pg_mine", "reserved"),
        (filled.url, "x" * 64, "63 bytes"),
        (url_of(filled, "weak", "p"), "new", "CREATEROLE"),
    ):
        caplog.clear()
        provide(url, ApplicationRole(name, "other"), Event())
        assert words in caplog.text
    assert filled.query(roles) == before


def test_an_operators_role_keeps_its_rights_through_a_restore(typed, monkeypatch):
    with postgres() as own:
        fill(own)
        monkeypatch.setenv("RMQCLUSTER_DATABASE_URL", own.url)
        own.query("create role web login password 'p'")
        database = local_database(Session(False))
        earlier, later, web = [], [], url_of(own, "web", "p")
        database.dump(earlier.append)
        assert [typed("grant", name)[0] for name in ("public", "web", "web")] == [64, 0, 0]
        assert_is_an_application(own, web)
        database.dump(later.append)
        for dump in (earlier, later):
            database.load(dump, has_tasks=True, taken="today", overwrite=True)
            assert_is_an_application(own, web)
        monkeypatch.setenv("RMQCLUSTER_DATABASE_URL", web)
        assert "only scheduler" in typed("grant", "web")[2]
        assert [typed(*words)[0] for words in (["list"], ["summary"], ["workers"], ["definitions", "list"])] == [0] * 4


def test_an_outage_is_told_and_outlasted(monkeypatch):
    with postgres() as own, ThreadPoolExecutor() as threads, asyncio.Runner() as loop:
        fill(own)
        other = AsyncTasks(own.url)
        with Tasks(own.url) as client:
            ids = loop.run(other.map(add, range(2)))
            result = threads.submit(client.result, ids[0], SECONDS)
            await_listener(own)
            own.control("--mode=fast", "stop")
            for call in (client.now, lambda: loop.run(other.now())) * 2:
                with pytest.raises(DatabaseUnavailable, match="Connection refused"):
                    call()
            own.control("--log=log", "restart")
            finish(own, ids[:1])
            assert result.result(SECONDS) == loop.run(other.result(ids[0], SECONDS)) == {"a": 0}

            monkeypatch.setattr(waiting, "OUTAGE_SECONDS", 0.5)
            result = threads.submit(client.result, ids[1], 3600)
            await_listener(own)
            own.control("--mode=immediate", "stop")
            assert isinstance(result.exception(SECONDS), DatabaseUnavailable)
        loop.run(other.close())


def test_a_frozen_session_is_given_up(tasks, filled, monkeypatch):
    with asyncio.Runner() as loop:
        other = AsyncTasks(filled.url)
        for rows in (tasks.rows, lambda text: loop.run(other.rows(text))):
            [session] = rows("select pg_backend_pid() as pid")
            os.kill(session["pid"], signal.SIGSTOP)
            try:
                with monkeypatch.context() as changed:
                    changed.setattr(pooling, "BUSY_SECONDS", 0.5)
                    with pytest.raises(DatabaseUnavailable):
                        rows("select 1")
            finally:
                os.kill(session["pid"], signal.SIGCONT)
            assert rows("select pg_backend_pid() as pid") != [session]
        loop.run(other.close())


def test_calls_go_to_a_promoted_standby():
    with postgres() as primary:
        fill(primary)
        with postgres(standby_of=primary.url) as standby:  # noqa: SIM117
            with Tasks(standby.url.replace("/tasks", f",127.0.0.1:{primary.port}/tasks")) as client:
                client.submit(add, 1)
                primary.control("--mode=immediate", "stop")
                with pytest.raises(DatabaseUnavailable):
                    client.submit(add, 2)
                standby.control("promote")
                finish(standby, [one := eventually(lambda: client.submit(add, 2))])
                assert client.result(one, SECONDS) == {"a": 2}


@pytest.fixture
def bouncer(filled):
    """The URL of a PgBouncer in transaction mode, whose clients all share one session."""
    program = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None:
        pytest.skip("needs PgBouncer. Type: scripts/setup.sh packages matrix")
    owner, [port] = layout.find_owner(), free_ports(1, {filled.port})
    layout.write(filled.top / "users", f'"scheduler" "{PASSWORD}"\n', owner)
    settings = (
        f"[databases]\ntasks = host=127.0.0.1 port={filled.port}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n"
        f"listen_port = {port}\nunix_socket_dir =\nauth_type = scram-sha-256\nauth_file = users\n"
        "pool_mode = transaction\ndefault_pool_size = 1\n"
    )
    layout.write(filled.top / "bouncer.ini", settings, owner)
    who = {"user": owner.uid, "group": owner.gid} if owner.name else {}
    url = filled.url.replace(f":{filled.port}/", f":{port}/")
    with subprocess.Popen([program, "-q", "bouncer.ini"], cwd=filled.top, **who) as process:
        try:
            eventually(lambda: Tasks(url)).close()
            yield url
        finally:
            process.kill()


def test_submitting_and_waiting_work_through_pgbouncer(filled, bouncer):
    async def main():
        async with AsyncTasks(bouncer) as client:
            ids = [await client.submit(add, a) for a in range(10)]
            asyncio.get_running_loop().call_later(0.2, finish, filled, ids)
            return await client.gather(ids, SECONDS)

    assert asyncio.run(main()) == [{"a": a} for a in range(10)]
    with Tasks(bouncer) as client, ThreadPoolExecutor() as threads:
        ids = [*threads.map(lambda a: client.submit(add, a), range(20)), *client.map(add, range(20, 400))]
        with pytest.raises(StillRunning):
            client.gather(ids, 0.2)
        results = threads.submit(client.gather, ids, SECONDS)
        client.cancel(client.submit(add, 0))
        client.apply([Definition("plain", "report")])
        finish(filled, ids)
        assert results.result() == [{"a": a} for a in range(400)]
        assert (client.loss(), client.rows("show lock_timeout")) == ("", [{"lock_timeout": "3s"}])
    with psycopg.connect(bouncer) as shared:
        left = """select name from pg_settings where source = 'session' and name like '%timeout'
            union all select name from pg_prepared_statements union all select pg_listening_channels()"""
        assert shared.execute(left).fetchall() == []


def test_a_large_map_after_small_ones_is_gathered(tasks, filled):
    """With plans that were made for a small table, this takes longer than a statement may."""
    tasks.submit(add, 0)
    filled.query("vacuum full analyze task")
    for a in range(10):
        tasks.submit(add, a)
    ids = tasks.map(add, range(100_000))
    finish(filled, ids)
    assert tasks.gather(ids, SECONDS) == [{"a": a} for a in range(100_000)]


def test_mypy_infers_the_results(tmp_path):
    (tmp_path / "program.py").write_text("""
from functools import partial
from typing import Any, assert_type
from rmqcluster.tasks import AsyncTasks, TaskFailed, Tasks, task

@task
def plain(a: int, b: int = 0) -> int: return a
@task(retries=1)
async def awaited(a: int) -> str: return ""

async def main(tasks: Tasks, other: AsyncTasks) -> None:
    assert_type(tasks.gather(tasks.map(partial(plain, b=1), [1]), timeout=1), list[int])
    assert_type(tasks.gather(tasks.map(awaited, [1]), 1, return_exceptions=True), list[str | TaskFailed])
    assert_type(tasks.result(tasks.submit("hello", key="k"), 1), Any)
    assert_type(await other.result(await other.submit(awaited, 1, key="k"), 1), str)
    assert_type(await other.gather(await other.map(plain, [1]), 1), list[int])
""")
    argv = [sys.executable, "-m", "mypy", "--follow-imports=silent", tmp_path / "program.py"]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout


def test_the_scheduler_command_provides_the_role_and_runs_schedules(tasks, filled, tmp_path):
    """Its broker is a port that never answers."""
    tasks.apply([Definition("nightly", "report", schedule="0 0 1 1 *", payload="é")])
    filled.query("update definition set next_run = now() where name = 'nightly'")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        settings = {
            "RMQCLUSTER_DATABASE_URL": filled.url,
            "RMQCLUSTER_SERVERS": f"amqp://scheduler:p@127.0.0.1:{silent.getsockname()[1]}/%2Ffog",
            "POSTGRES_APP_PASSWORD": "canary-of-the-application",
            "PYTHONPATH": os.pathsep.join(sys.path),
        }
        with subprocess.Popen([sys.executable, "-m", "rmqcluster", "scheduler"], cwd=tmp_path, env=settings) as process:
            try:
                with eventually(lambda: Tasks(url_of(filled, "app", settings["POSTGRES_APP_PASSWORD"]))) as client:
                    found = wait_until(lambda: client.rows("select payload from task"), SECONDS, "it is scheduled")
            finally:
                process.kill()
    assert found == [{"payload": "é".encode()}]
