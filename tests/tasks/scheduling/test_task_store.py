"""The leader's statements in a real PostgreSQL."""
# ruff: noqa: F811 - fixtures

from contextlib import closing
from dataclasses import replace
from datetime import time
from zoneinfo import ZoneInfo

import pytest
from application_rig import filled, server, tasks  # noqa: F401

from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import State
from rmqcluster.tasks.scheduling.housekeeping import Upkeep
from rmqcluster.tasks.scheduling.leader import Change
from rmqcluster.tasks.scheduling.rules import Transition
from rmqcluster.tasks.scheduling.store import PostgresStore
from rmqcluster.tasks.storage.database import Deposed, connect


@pytest.fixture
def connection(filled):
    filled.query("update scheduler set until = '-infinity'")
    with closing(connect(filled.url, "leader")) as found:
        yield found


@pytest.fixture
def store(connection):
    found = PostgresStore(connection, "me")
    assert found.lead()
    return found


def finish_next(store):
    store.definitions()
    store.endings()
    [task] = store.waiting({"hello": 1})
    store.inputs([task.id])
    store.commit([Change(replace(task, state=State.SUCCEEDED), task.state, Transition(40, "done"), "worker")], [])


def test_plans_that_were_made_for_few_tasks_do_not_read_all_of_many(tasks, store, connection):
    def rows_read():
        query = """select sum(pg_stat_get_xact_tuples_returned(oid)) from pg_class where oid = 'task'::regclass
            or oid in (select indexrelid from pg_index where indrelid = 'task'::regclass)"""
        return connection.execute(query).fetchone()[0]

    for _ in range(8):  # psycopg prepares a statement after five
        tasks.submit("hello")
        finish_next(store)
    tasks.map("hello", [""] * 3000)
    with connection.transaction():
        before = rows_read()
        finish_next(store)
        assert 0 < rows_read() - before < 100


def test_a_task_is_not_offered_under_a_definition_that_has_changed_since_it_was_read(tasks, store):
    tasks.apply([Definition("job", "job", retries=1)])
    store.definitions()
    tasks.apply([Definition("job", "job", retries=2)])
    tasks.submit("job")
    assert store.waiting({"job": 1}) == []
    store.definitions()
    assert [task.retries for task in store.waiting({"job": 1})] == [2]


def test_a_deposed_leader_records_nothing(tasks, store, filled):
    task = tasks.submit("hello")
    filled.query("update scheduler set leader = 'another', epoch = epoch + 1")
    with pytest.raises(Deposed):
        finish_next(store)
    assert [line["after"] for line in tasks.look(task)["history"]] == [tasks.outcome(task).state] == ["waiting"]


def test_a_scheduled_run_has_its_payload_and_the_next_one_is_in_its_time_zone(tasks, connection):
    tasks.apply([Definition("daily", "job", schedule="30 6 * * *", time_zone="Asia/Tokyo", payload='{"days": 7}')])
    connection.execute("update definition set next_run = now() where name = 'daily'")
    Upkeep(connection, 30).tick(None)
    assert tasks.rows("select payload from task where definition = 'daily'") == [{"payload": b'{"days": 7}'}]
    [row] = tasks.rows("select next_run from definition where name = 'daily'")
    assert row["next_run"].astimezone(ZoneInfo("Asia/Tokyo")).time() == time(6, 30)
