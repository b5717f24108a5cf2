"""`Tasks` and `AsyncTasks` as an application uses them, with a real PostgreSQL and no broker."""
# ruff: noqa: F811 - fixtures

import asyncio
import gc
import json
import os
import pickle
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime
from functools import partial

import psycopg
import pytest
from psycopg.rows import dict_row

from rmqcluster.base.config import parse
from rmqcluster.tasks import (
    AsyncTasks,
    ConfigurationError,
    DatabaseUnavailable,
    OperationRefused,
    StillRunning,
    TaskFailed,
    Tasks,
    WrongArgument,
    task,
    waiting,
)
from rmqcluster.tasks.definition import Definition, read
from rmqcluster.tasks.storage.compatibility import UNKNOWN_PROGRAM
from rmqcluster.tasks.storage.database import connect
from tests.support.application_rig import (  # noqa: F401
    RAISED,
    SECONDS,
    add,
    await_listener,
    await_no_sessions,
    filled,
    finish,
    greet,
    server,
    sessions,
    tasks,
    typed,
    url_of,
)

JOBS = """
import os
from rmqcluster.tasks import AsyncTasks, TaskFailed, Tasks, task
print("[noise"); os.system("echo '[more noise'")

@task(memory="64MB", schedule="@daily", payload={"to": None, "text": 'é"\\\\😀\\x7f'}, environment={"A": "1\\n"})
def mail(to, text): ...
"""
WITHOUT_EXTRA = "import sys; sys.modules.update(dict.fromkeys(['psycopg', 'psycopg_pool', 'cronsim', 'alembic']))\n"


@pytest.fixture
def no_polling(monkeypatch):
    """Only a notification ends a wait early."""
    monkeypatch.setattr(waiting, "LISTENING_SECONDS", 3600)


def arguments(tasks, id_):
    return json.loads(tasks.look(id_)["task"]["payload"])


def count(server):
    return server.query("select count(*) from task")[0][0]


def python(script, *words, cwd=None):
    argv = [sys.executable, "-c", script, *words]
    return subprocess.run(argv, cwd=cwd, capture_output=True, text=True, timeout=SECONDS, check=False)


def test_a_call_becomes_a_task_with_its_options(tasks):
    later = datetime(2100, 1, 1, tzinfo=UTC)
    first = tasks.submit(add, 2, b=3, key="k", priority="high", not_before=later, deadline=later)
    found = tasks.look(first)

    assert [found["task"][name] for name in ("key", "priority", "ready_at", "deadline")] == ["k", "high", later, later]
    assert [(line["after"], line["actor"]) for line in found["history"]] == [("waiting", "test")]
    assert (arguments(tasks, first), tasks.submit(add, a=2, b=3, key="k")) == ({"a": 2, "b": 3}, first)
    with pytest.raises(OperationRefused, match="another payload"):
        tasks.submit(add, 4, key="k")
    assert tasks.look(tasks.submit(name="hello", payload="é"))["task"]["payload"] == "é".encode()
    assert tasks.look(tasks.submit(greet, "Ada"))["task"]["priority"] == "low"


def test_a_parameter_may_have_the_name_of_an_option(tasks):
    assert arguments(tasks, tasks.submit(greet, name="Ada", payload="p")) == {"name": "Ada", "payload": "p"}
    with pytest.raises(TypeError, match=r"key= is both.*partial\(greet, key=…\)"):
        tasks.submit(greet, "Ada", key="k")
    for key, call in (("one", (partial(greet, key="mine"), "Ada")), ("two", (greet, "Ada", "", "mine"))):
        made = tasks.submit(*call, key=key)
        assert (arguments(tasks, made)["key"], tasks.look(made)["task"]["key"]) == ("mine", key)


def test_a_wrong_call_says_what_to_do(tasks, filled):
    def unknown(): ...

    for error, words, call in (
        (TypeError, "missing a required argument", lambda: tasks.submit(add)),
        (TypeError, "put @task above", lambda: tasks.submit(unknown)),
        (TypeError, "bytes or str, not dict", lambda: tasks.submit("add", {"a": 1})),
        (TypeError, "a name and a payload", lambda: tasks.submit("add", a=1)),
        (TypeError, "one iterable or more", lambda: tasks.map(add)),
        (TypeError, "not JSON", lambda: tasks.map(add, [1, object()])),
        (TypeError, "psycopg.Connection", lambda: tasks.submit(add, 1, connection=object())),
        (TypeError, "a list of ids", lambda: tasks.gather("0" * 32, 1)),
        (ConfigurationError, "payload has", lambda: tasks.map("hello", [b"", bytes(2**20 + 1)])),
        (WrongArgument, "there are: add, greet, hello", lambda: tasks.map("nothing", [])),
        (
            WrongArgument,
            f"Type: rmqcluster task definitions apply --app {__name__}",
            lambda: tasks.submit(task(unknown)),
        ),
        (
            WrongArgument,
            "run tests.support.application_rig:add.*--app",
            lambda: tasks.submit(task(name="add")(unknown)),
        ),
        (WrongArgument, "defined to run hello", lambda: tasks.submit(task(name="hello")(unknown))),
        (WrongArgument, "no task begins with 0000", lambda: tasks.result("0" * 32, SECONDS)),
    ):
        with pytest.raises(error, match=words):
            call()
    assert count(filled) == 0


def test_a_script_submits_its_own_functions_and_need_not_close(tasks, filled):
    script = (
        "import sys\nfrom rmqcluster.tasks import *\n@task\ndef add(a): ...\nt = Tasks(sys.argv[1])\nt.submit(add, 1)"
    )
    done = python(script, filled.url)

    assert (done.returncode, done.stderr, count(filled)) == (0, "", 1)


def test_map_keeps_the_order_and_wakes_the_leader_once(tasks, filled):
    with closing(connect(filled.url, "leader")) as leader:
        leader.execute("listen rmqcluster_tasks")
        ids = tasks.map(partial(add, b=7), iter(range(1200)))
        leader.execute("select")
        assert len(list(leader.notifies(timeout=0))) == 1
    assert [row["id"] for row in tasks.rows("select id from task order by number")] == ids
    finish(filled, ids)
    assert tasks.gather(ids + ids[:1], SECONDS) == [{"a": a, "b": 7} for a in (*range(1200), 0)]

    ids = tasks.map(add, [1, 2], [4, 5])
    assert [arguments(tasks, one) for one in ids] == [{"a": 1, "b": 4}, {"a": 2, "b": 5}]
    finish(filled, ids := tasks.map("hello", ["a", b"", b"\0\xff"]))
    assert tasks.gather(ids, SECONDS) == [b"a", b"", b"\0\xff"]
    assert tasks.gather(tasks.map(add, []), SECONDS) == []


def test_a_failure_reaches_the_caller(tasks, filled, typed):
    waits, raised, cancelled, garbled = tasks.map(add, range(4))
    finish(filled, [raised], "failed", RAISED, "ValueError: no")
    finish(filled, [cancelled], "cancelled", b"", "it was cancelled")
    finish(filled, [garbled], "failed", {"type": 1}, "exit code 3")
    with pytest.raises(TaskFailed) as caught:
        tasks.gather([waits, raised], SECONDS)
    error = pickle.loads(pickle.dumps(caught.value))

    assert (error.task, error.state, error.type, error.message, error.traceback) == (raised, "failed", *RAISED.values())
    assert ('\n  File "jobs.py"\n' in str(error), "\x1b" in str(error)) == (True, False)
    assert (tasks.outcome(raised).output, tasks.outcome(raised).error) == (b"", "ValueError: no")
    found = tasks.gather([cancelled, garbled[:-1]], SECONDS, return_exceptions=True)
    assert [(one.state, one.message) for one in found] == [("cancelled", "it was cancelled"), ("failed", "exit code 3")]
    code, _, said = typed("wait", raised)
    assert (code, RAISED["traceback"] in said) == (1, True)


def test_a_timeout_says_how_many_are_left_and_why(tasks, filled):
    ids = tasks.map(add, range(3))
    finish(filled, ids[:1])
    with pytest.raises(
        StillRunning, match=f"2 of 3 tasks have not ended after 0.1 s; task {ids[1]}: waits: no"
    ) as caught:
        tasks.gather(ids, 0.1)
    assert caught.value.tasks == ids[1:]
    assert tasks.result(ids[0], 0) == {"a": 0}


def test_results_come_as_their_tasks_end(tasks, filled, no_polling):
    ids = tasks.map(add, range(3))
    results = tasks.as_completed(ids, SECONDS)
    for place in (2, 0, 1):
        finish(filled, [ids[place]])
        assert next(results) == (ids[place], {"a": place})
    assert list(results) == []


def test_threads_share_a_few_connections_and_one_listener(tasks, filled, no_polling):
    with ThreadPoolExecutor(200) as threads:
        ids = list(threads.map(partial(tasks.submit, add), range(200)))
        results = threads.map(partial(tasks.result, timeout=None), ids, timeout=SECONDS)
        try:
            await_listener(filled)
            assert sessions(filled, "rmqcluster tasks") <= 4
            finish(filled, ids)
            assert list(results) == [{"a": a} for a in range(200)]
        finally:
            tasks.close()
    await_no_sessions(filled)


def test_a_wait_whose_look_ups_outlast_its_polls_begins_to_listen(tasks, filled, monkeypatch):
    """As with thousands of waits or a busy database: the next poll is always due, which keeps both busy."""
    monkeypatch.setattr(waiting, "POLL_SECONDS_MAX", 0.0)
    monkeypatch.setattr(waiting, "POLL_SECONDS_EACH", 0.0)
    one = tasks.submit(add, 1)
    with ThreadPoolExecutor() as threads:
        result = threads.submit(tasks.result, one, None)
        try:
            await_listener(filled)
        finally:
            finish(filled, [one])
        assert result.result(SECONDS) == {"a": 1}


def test_a_wait_outlasts_its_connections_and_ends_with_the_client(tasks, filled, no_polling):
    ids = tasks.map(add, range(2))
    with ThreadPoolExecutor() as threads:
        first, second = (threads.submit(tasks.result, one, SECONDS) for one in ids)
        await_listener(filled)
        filled.query("select pg_terminate_backend(pid, 9000) from pg_stat_activity where application_name ~ '^rmq'")
        finish(filled, ids[:1])
        assert first.result(SECONDS / 2) == {"a": 0}
        tasks.close()
        assert isinstance(second.exception(SECONDS / 2), OperationRefused)
    assert tasks.submit(add, 1)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_child_process_leaves_its_parents_connections_alone(tasks):
    session = "select pg_backend_pid()"
    before = tasks.rows(session)
    if (child := os.fork()) == 0:
        code = 1
        try:
            code = int(tasks.rows(session) == before)
            tasks.close()
            gc.collect()
        finally:
            os._exit(code)

    assert (os.waitpid(child, 0)[1], tasks.rows(session)) == (0, before)


def test_a_wrong_password_fails_at_the_start_and_a_nameless_user_does_not(filled, monkeypatch):
    async def enter():
        async with AsyncTasks(wrong):
            pass

    wrong = url_of(filled, "scheduler", "wrong")
    for start in (lambda: Tasks(wrong), lambda: asyncio.run(enter())):
        with pytest.raises(DatabaseUnavailable, match="password authentication failed"):
            start()
    monkeypatch.setattr("getpass.getuser", lambda: {}["getpwuid"])
    with Tasks(filled.url) as nameless:
        assert nameless.look(nameless.submit("hello"))["task"]["submitted_by"].startswith(f"uid {os.getuid()}@")
        assert nameless.rows("show lock_timeout") == [{"lock_timeout": "3s"}]


def test_tasks_are_part_of_the_callers_transaction(tasks, filled):
    with psycopg.connect(filled.url, row_factory=dict_row, cursor_factory=psycopg.RawCursor) as own:
        tasks.submit(add, 1, connection=own)
        own.rollback()
        tasks.submit(add, 1, key="k", connection=own)
        tasks.map(add, range(300), connection=own)
        with pytest.raises(OperationRefused):
            tasks.submit(add, 2, key="k", connection=own)
        with pytest.raises(WrongArgument):
            tasks.submit("nothing", connection=own)
        own.execute("set local search_path = ''")
        with pytest.raises(DatabaseUnavailable, match="no tables"):
            tasks.submit(add, 1, connection=own)
        assert count(filled) == 0
    assert count(filled) == 301
    with psycopg.connect(filled.url, autocommit=True) as own:
        assert tasks.outcome(tasks.submit(add, 1, connection=own)).state == "waiting"


def test_asyncio_has_the_same_calls(tasks, filled, no_polling):
    async def main():
        async with AsyncTasks(filled.url) as client:
            async with await psycopg.AsyncConnection.connect(filled.url, row_factory=dict_row) as own:
                ids = await client.map(add, range(300), connection=own)
                assert count(filled) == 0
            waits = asyncio.gather(*(client.result(one, SECONDS) for one in ids))
            await asyncio.to_thread(await_listener, filled)
            finish(filled, ids)
            assert await waits == await client.gather(ids, SECONDS) == [{"a": a} for a in range(300)]
            assert {one async for one, _ in client.as_completed(ids, SECONDS)} == set(ids)
            await client.cancel(one := await client.submit(greet, name="Ada"))
            finish(filled, [one], "cancelled")
            assert (await client.wait(one, SECONDS)).state == "cancelled"
            assert (await client.outcome(await client.retry(one))).state == "waiting"

    asyncio.run(main())


def test_cancelled_calls_leave_nothing_behind(tasks, filled, caplog):
    async def main():
        client = AsyncTasks(filled.url, connections=2)
        one = await client.submit(add, 1)
        for round_ in range(40):
            calls = [asyncio.create_task(call) for call in (client.result(one, None), client.map(add, range(3)))]
            calls += [asyncio.create_task(client.wait(one, None)) for _ in range(3)]
            await asyncio.sleep(round_ / 4000)
            for call in calls:
                call.cancel()
            await asyncio.wait(calls, timeout=SECONDS)
            assert all(call.cancelled() for call in calls[2:])
        assert (await client.outcome(one)).state == "waiting"
        board = (await client._pool()).board
        assert (board._waits, board._by_task) == (set(), {})
        await client.close()
        assert len(asyncio.all_tasks()) == 1

    tasks.close()
    asyncio.run(main())
    await_no_sessions(filled)
    assert (count(filled) % 3, caplog.text) == (1, "")


def test_explain_names_what_the_workers_lack(tasks, filled, typed):
    one = tasks.submit(greet, "Ada")
    filled.query("update scheduler set until = now() + interval '1 hour'")
    filled.query("insert into worker values ('w', 'w', 'worker1', 'small', 2, 0, '', now() + interval '1 hour')")
    for change, words in (
        ("select", "needs a newer release"),
        ("insert into worker_extension select id, false, '{}', '{}', true, seen_at from worker", "is draining"),
        ("update worker_extension set draining = false", "start one with --app tests.support.application_rig"),
        ("update worker_extension set functions = '{tests.support.application_rig:greet}'", "has the secret api_key"),
        ("update worker_extension set secrets = '{api_key}'", "RMQCLUSTER_SCHEDULER_USER"),
        ("update worker_extension set takes_direct_offers = true", "2 slots are there"),
    ):
        filled.query(change)
        assert words in tasks.explain(one)
    [worker] = json.loads(typed("workers", "--json")[1])
    assert (worker["draining"], worker["functions"]) == (False, 1)
    assert tasks.rows("select id from worker") == [{"id": worker["id"]}]
    listed = typed("definitions", "list")[1]
    assert ("tests.support.application_rig:greet" in listed, UNKNOWN_PROGRAM in listed) == (True, False)


def test_a_module_is_applied_or_printed_where_the_extra_is_missing(tasks, filled, typed, tmp_path):
    (tmp_path / "mailing.py").write_text(JOBS)
    main = WITHOUT_EXTRA + "from rmqcluster.__main__ import main; sys.path.remove(''); sys.exit(main())"
    printed = python(main, "task", "definitions", "print", "--app", "mailing", cwd=tmp_path)
    assert (printed.returncode, printed.stderr) == (0, "[noise\n[more noise\n")

    code, said, _ = typed("definitions", "apply", "--app", "mailing", "--yes", "--json")
    assert (code, json.loads(said)) == (0, {"changed": ["mail: new, runs mailing:mail"]})
    assert read(printed.stdout) == [tasks.definition("mail")]
    filled.query("delete from definition where name = 'mail'")


@pytest.mark.parametrize(
    ("source", "words", "code", "said"),
    [
        (JOBS.replace('"to": None, ', ""), ["--app", "unfit"], 78, "no scheduled run could start (mail(): missing"),
        ("\nimport not_installed", ["--app", "needy"], 78, 'needy.py", line 2'),
        ("raise SystemExit(0)", ["--app", "leaves"], 78, "SystemExit"),
        (None, ["--app", "absent.jobs"], 64, "no module absent in"),
        (None, ["--app", "shop/jobs.py"], 64, "not its file"),
        (None, [], 64, "either a TOML file"),
    ],
    ids=range(6),
)
def test_a_module_that_cannot_be_applied(typed, tmp_path, source, words, code, said):
    if source is not None:
        (tmp_path / f"{words[1]}.py").write_text(source)
    found = typed("definitions", "apply", "--yes", *words)
    assert (found[0], said in found[2]) == (code, True), found


def test_modules_are_named_for_definitions_as_for_a_worker(typed, tmp_path):
    for name in ("my-jobs", "others"):
        source = f"from rmqcluster.tasks import task\n@task(name='of-{name}')\ndef job(): ..."
        (tmp_path / f"{name}.py").write_text(source)
    code, said, _ = typed("definitions", "apply", "--yes", "--app", "my-jobs,others")
    assert (code, "runs my-jobs:job" in said) == (0, True)
    assert parse.modules("my-jobs,others") == ("my-jobs", "others")


def test_a_worker_imports_the_names_without_a_driver():
    assert "install rmqcluster[tasks]" in python(WITHOUT_EXTRA + "from rmqcluster.tasks import *; Tasks()").stderr
    loaded = python("import sys; from rmqcluster.tasks import TaskFailed, task; print(*sys.modules)").stdout.split()
    assert {"rmqcluster", "pika", "psycopg", "cronsim"} & set(loaded) == {"rmqcluster"}


def test_a_database_of_an_earlier_release_serves_plain_tasks(tasks, filled, typed):
    tables = "definition_extension", "worker_extension"
    filled.query("".join(f"alter table {one} rename to hidden_{one};" for one in tables))
    try:
        tasks.apply([Definition("plain", "report")])
        assert tasks.differences([Definition("plain", "other")]) == ["plain: run 'report' -> 'other'"]
        one = tasks.submit("plain", "x")
        assert "waits" in tasks.explain(one)
        finish(filled, [one])
        assert tasks.result(one, SECONDS) == b"x"
        assert [typed(*words)[0] for words in (["workers"], ["definitions", "list"])] == [0, 0]
        with pytest.raises(OperationRefused, match=r"\[later\] time_zone: .*update the schedulers"):
            tasks.apply([Definition("later", "report", schedule="0 6 * * *", time_zone="Europe/Berlin")])
    finally:
        filled.query("".join(f"alter table hidden_{one} rename to {one};" for one in tables))
        filled.query("delete from task; delete from definition where name = 'plain'")
