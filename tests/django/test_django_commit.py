"""Tasks that are enqueued inside Django's transactions."""

import asyncio
import gc
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from unittest.mock import Mock

import pytest
from django.apps import apps
from django.conf import settings
from django.db import connections, transaction
from django.db.utils import ConnectionHandler
from django.test import TestCase

from rmqcluster.tasks import (
    AsyncTasks,
    ConfigurationError,
    DatabaseUnavailable,
    OperationRefused,
    Tasks,
    WrongArgument,
    transactions,
)
from rmqcluster.tasks.storage import records
from rmqcluster.tasks.testing import FakeAsyncTasks, FakeTasks
from rmqcluster.tasks.thread_pool import ThreadedPool
from tests.django.django_rig import configured, database, exceptions, framework, signals, total, undeployed  # noqa: F401
from tests.support.application_rig import add, server  # noqa: F401

# ruff: noqa: F811
ALIASES = "default", "other"


@pytest.fixture
def stored(database, monkeypatch):
    """Gives Django two databases, and returns a function that lists the ids of all tasks."""
    own = ConnectionHandler({alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"} for alias in ALIASES})
    monkeypatch.setattr(connections, "settings", own.settings)
    monkeypatch.setattr(connections, "_connections", own._connections)
    monkeypatch.setattr(apps, "ready", True)
    database.query("delete from task")
    gc.disable()  # a rollback must not depend on a collection
    with Tasks(database.url) as tasks:
        yield lambda: [row["id"] for row in tasks.rows("select id from task order by number")]
    gc.enable()
    for connection in connections.all(initialized_only=True):
        connection._close()


def test_tasks_are_submitted_on_commit_in_order_with_the_ids_that_were_returned(stored):
    heard, numbers = [], [1]

    def listen(task_result, **_):
        task_result.refresh()
        heard.append(task_result.id)

    signals.task_enqueued.connect(listen)
    with transaction.atomic():
        first = total.enqueue(0, key=numbers)
        numbers.append(2)
        with transaction.atomic():
            second = total.enqueue(2)
        assert stored() == heard == []
    assert stored() == heard == [first.id, second.id]
    assert total.get_result(first.id).kwargs == {"key": [1]}
    signals.task_enqueued.disconnect(listen)


def test_a_rollback_also_drops_a_task_that_was_asked_about(stored):
    with transaction.atomic():
        kept = total.enqueue(1)
        with suppress(KeyError), transaction.atomic():
            dropped = total.enqueue(2)
            dropped.refresh()
            assert (dropped.status, total.get_result(dropped.id).args) == ("READY", [2])
            raise KeyError
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            dropped.refresh()
        asyncio.run(kept.arefresh())
        assert stored() == []
    assert stored() == [kept.id]


def test_a_task_is_logged_if_an_earlier_commit_hook_raises(stored, caplog):
    with suppress(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        result = total.enqueue(1)
    assert [record.task_ids for record in errors_in(caplog)] == [[result.id]]


def test_the_checks_say_how_to_get_an_outbox(stored):
    [warning] = total.get_backend().check()
    assert '"rmqcluster.django" to INSTALLED_APPS' in warning.hint


def errors_in(caplog):
    """Leaves out the warning about the missing outbox, which a process logs once."""
    return [record for record in caplog.records if record.levelname == "ERROR"]


def test_a_task_waits_for_the_transactions_of_all_databases(stored):
    with transaction.atomic("other"):
        with transaction.atomic():
            result = total.enqueue(1)
        assert stored() == []
    assert stored() == [result.id]


@pytest.mark.parametrize("aliases", [ALIASES, ALIASES[::-1]])
@pytest.mark.parametrize("rolled_back", [["default"], ["other"], ALIASES])
def test_a_task_is_logged_if_only_some_of_its_transactions_commit(stored, caplog, aliases, rolled_back):
    with transaction.atomic(aliases[0]), transaction.atomic(aliases[1]):
        result = total.enqueue(1)
        for alias in rolled_back:
            transaction.set_rollback(True, alias)
    assert stored() == []
    logged = [(record.levelname, record.task_ids) for record in errors_in(caplog)]
    assert logged == ([] if rolled_back == ALIASES else [("ERROR", [result.id])])


@pytest.mark.parametrize("still_open", [["other"], ALIASES])
def test_asking_does_not_submit_a_task_after_any_rollback(stored, still_open):
    with ExitStack() as stack:
        for alias in still_open:
            stack.enter_context(transaction.atomic(alias))
        with suppress(KeyError), transaction.atomic():
            result = total.enqueue(1)
            raise KeyError
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            result.refresh()
    assert stored() == []


def test_an_earlier_commit_hook_may_ask_about_a_task(stored):
    with transaction.atomic():
        transaction.on_commit(lambda: result.refresh())
        result = total.enqueue(1)
    assert stored() == [result.id]


@pytest.mark.parametrize("commits", [True, False])
def test_cancelling_stores_only_the_cancelled_task_before_the_commit(stored, commits):
    fake = FakeTasks()
    with Tasks(settings.TASKS["default"]["OPTIONS"]["database"], by="ada") as tasks:
        with transaction.atomic():
            for client in (tasks, fake):
                client.cancel(client.map(add, [1, 2], on_commit=True)[0])
            assert len(stored()) == len(fake.submitted) == 1
            transaction.set_rollback(not commits)
        rows = tasks.rows("select cancel_by from task order by number")
    assert [row["cancel_by"] for row in rows] == (["ada", None] if commits else ["ada"])
    assert [recorded.state for recorded in fake.submitted] == (["cancelled", "waiting"] if commits else ["cancelled"])


def test_the_async_client_cancels_a_task_that_waits_for_a_commit(stored, database):
    async def cancel(waiting):
        async with AsyncTasks(database.url, by="ada") as client:
            await client.cancel(waiting)

    with Tasks(database.url) as tasks:
        with transaction.atomic():
            asyncio.run(cancel(tasks.submit(add, 1, on_commit=True)))
        assert tasks.rows("select cancel_by from task") == [{"cancel_by": "ada"}]


def test_no_scheduler_sees_a_cancelled_task_without_its_mark(stored, database, monkeypatch):
    cancel, visible = records.cancel, []
    monkeypatch.setattr(records, "cancel", lambda *args: visible.append(stored()) or cancel(*args))
    with Tasks(database.url) as tasks, transaction.atomic():
        tasks.cancel(tasks.submit(add, 1, on_commit=True))
    assert visible == [[]]


def test_without_autocommit_a_task_is_submitted_at_once(stored):
    transaction.set_autocommit(False)
    outside = total.enqueue(1)
    with transaction.atomic():
        inside = total.enqueue(1)
    assert stored() == [outside.id, inside.id]


def test_an_option_submits_at_once(stored):
    with configured(**settings.TASKS["default"]["OPTIONS"], on_commit=False), transaction.atomic():
        assert [total.enqueue(1).id] == stored()


def test_the_client_points_to_enqueue():
    with pytest.raises(TypeError, match=r"call its enqueue\(\)"):
        FakeTasks().submit(total, 1)


def test_mistakes_are_raised_before_the_commit(stored):
    with transaction.atomic():
        with pytest.raises(TypeError):
            total.enqueue()
        with pytest.raises(ConfigurationError, match="payload has"):
            total.enqueue("x" * 2**20)
        with pytest.raises(WrongArgument, match="not defined yet"):
            framework.task(undeployed).enqueue()
    assert stored() == []


@pytest.mark.parametrize("has_arrived", [False, True])
def test_a_submission_after_the_commit_outlasts_a_short_outage(stored, monkeypatch, has_arrived):
    run = ThreadedPool.run

    def fail_once(pool, steps):
        monkeypatch.setattr(ThreadedPool, "run", run)
        if has_arrived:
            run(pool, steps)
        raise DatabaseUnavailable("the connection was lost")

    with transaction.atomic():
        result = total.enqueue(1)
        monkeypatch.setattr(ThreadedPool, "run", fail_once)
    assert stored() == [result.id]


def test_a_long_outage_is_awaited_once_and_each_lost_task_is_logged(stored, database, caplog):
    tries, later_hooks = [], []

    def fail(*_):
        tries.append(1)
        raise DatabaseUnavailable("the connection was lost")

    with Tasks(database.url) as tasks, pytest.MonkeyPatch.context() as patch, transaction.atomic():
        ids = [tasks.submit(add, number, on_commit=True) for number in range(3)]
        transaction.on_commit(lambda: later_hooks.append(1))
        patch.setattr(ThreadedPool, "run", fail)
        patch.setattr("rmqcluster.tasks.transactions.OUTAGE_SECONDS", 0)
    assert (stored(), tries, later_hooks) == ([], [1], [1])
    assert [(record.levelname, record.task_ids, record.task_payloads) for record in errors_in(caplog)] == [
        ("ERROR", [task_id], [b'{"a":%d}' % number]) for number, task_id in enumerate(ids)
    ]


def test_other_commits_are_tried_after_one_was_given_up(stored):
    with transaction.atomic("other"):
        enclosing = total.enqueue(1)
        with ThreadPoolExecutor(1) as thread:
            thread.submit(lose_a_task).result()
            thread.submit(lambda: connections["default"]._close()).result()
    lose_a_task()
    with transaction.atomic():
        following = total.enqueue(1)
    assert stored() == [enclosing.id, following.id]


def lose_a_task():
    with pytest.MonkeyPatch.context() as patch, transaction.atomic():
        total.enqueue(1)
        patch.setattr(ThreadedPool, "run", Mock(side_effect=DatabaseUnavailable("the connection was lost")))
        patch.setattr("rmqcluster.tasks.transactions.OUTAGE_SECONDS", 0)


def test_without_the_app_a_plain_submission_does_not_wait_where_a_crash_could_lose_it(stored, database):
    with Tasks(database.url) as tasks, transaction.atomic():
        submitted = tasks.submit(add, 1)
        assert stored() == [submitted]


@pytest.fixture
def unmigrated(monkeypatch):
    """A project that has the app, but not yet its table."""
    monkeypatch.setattr(transactions, "outbox", Mock(**{"aliases_for.return_value": []}))


def test_the_client_waits_for_the_commit_by_default(stored, database, unmigrated):
    with Tasks(database.url) as tasks, transaction.atomic():
        at_once = [tasks.submit(add, 1, on_commit=False), *tasks.map(add, [1], on_commit=False)]
        at_once.append(tasks.submit(add, 1, key="a", on_commit=False))
        for key in "key", "unique_key":
            with pytest.raises(ConfigurationError, match="would run even after a rollback"):
                tasks.submit(add, 1, **{key: "b"})
        awaited, held, many = tasks.submit(add, 2), tasks.submit(add, 2, on_commit=True), tasks.map(add, [3, 4])
        assert stored() == at_once
        assert tasks.outcome(awaited).state == tasks.outcome(held).state == "waiting"
    assert stored() == [*at_once, awaited, held, *many]


@pytest.mark.parametrize("is_double", [False, True])
@pytest.mark.parametrize("on_commit", [None, True])
def test_no_question_keeps_a_rollback_from_dropping_a_task(stored, database, unmigrated, is_double, on_commit):
    with FakeTasks() if is_double else Tasks(database.url) as tasks, transaction.atomic():
        task = tasks.submit(add, 2, on_commit=on_commit)
        assert tasks.outcome(task).state == "waiting"
        questions = [partial(tasks.result, task, 0), partial(tasks.wait, task, 0), partial(tasks.gather, [task], 0)]
        for question in questions + ([] if is_double else [partial(tasks.look, task), partial(tasks.explain, task)]):
            with pytest.raises(OperationRefused, match="only when its transaction commits"):
                question()
        transaction.set_rollback(True)
    assert (tasks.submitted if is_double else stored()) == []


def test_in_a_test_case_only_an_explicit_option_waits_for_the_commit(stored):
    fake = FakeTasks()
    block = transaction.atomic()
    block._from_testcase = True
    with block, TestCase.captureOnCommitCallbacks() as callbacks:
        at_once, asked, _ = fake.submit(add, 1), *(fake.submit(add, 2, on_commit=True) for _ in range(2))
        assert fake.result(asked, 0) == 3
        assert [recorded.id for recorded in fake.submitted] == [at_once, asked]
    assert len(callbacks) == 2


@pytest.mark.parametrize(("options", "is_locked"), [({}, True), ({"transaction_mode": None}, False)])
def test_a_transaction_of_sqlite_locks_the_file_from_its_start(stored, tmp_path, options, is_locked):
    """So that it never has to give way to a worker after it has read."""
    connections.settings["other"] |= {"NAME": tmp_path / "db", "OPTIONS": options}
    with transaction.atomic("other"), closing(sqlite3.connect(tmp_path / "db", timeout=0)) as worker:
        with suppress(sqlite3.OperationalError):
            worker.execute("begin immediate")
        assert worker.in_transaction != is_locked


def test_the_doubles_do_the_same(stored):
    fake = FakeTasks()
    with transaction.atomic():
        later = fake.submit(add, 1, on_commit=True)
        assert fake.result(asked := fake.submit(add, 2), 0) == 3
    assert [recorded.id for recorded in fake.submitted] == [asked, later]
    with pytest.raises(ConfigurationError, match="not AsyncTasks"):
        asyncio.run(FakeAsyncTasks().submit(add, 1, on_commit=True))
