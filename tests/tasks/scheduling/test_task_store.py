"""The leader's statements in a real PostgreSQL."""
# ruff: noqa: F811 - fixtures

from contextlib import closing
from dataclasses import replace
from datetime import time
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest

from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import State
from rmqcluster.tasks.protocol.messages import VALUES, Release, RunLog, Ticket, WorkerReport
from rmqcluster.tasks.protocol.values import EXACT_PREFIX
from rmqcluster.tasks.scheduling.housekeeping import Upkeep
from rmqcluster.tasks.scheduling.leader import Change, Heard
from rmqcluster.tasks.scheduling.rules import Transition
from rmqcluster.tasks.scheduling.store import PostgresStore
from rmqcluster.tasks.storage.database import Deposed, connect
from tests.support.application_rig import add, filled, server, tasks, typed  # noqa: F401
from tests.support.common import PATIENCE_SECONDS, wait_until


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


@pytest.mark.release
@pytest.mark.proves("T7")
def test_another_scheduler_takes_over_from_a_silent_leader(store, filled):
    with closing(connect(filled.url, "standby")) as connection:
        standby = PostgresStore(connection, "standby")
        wait_until(standby.lead, PATIENCE_SECONDS, "the leader's term ends")
        filled.query("update scheduler set until = now() + interval '1 hour'")
        assert filled.query("select leader from scheduler") == [("standby",)]
        assert not store.lead()


@pytest.mark.proves("T1")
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


def test_a_stored_schedule_without_a_next_run_stops_no_other(tasks, connection):
    names = ["ended", "foreign", "usual"]
    ended, *others = (Definition(name, "job", schedule="0 0 1 1 *", time_zone="Europe/Berlin") for name in names)
    tasks.apply([ended, *others])
    change = "update definition set content = content || jsonb_build_object('schedule', %s::text) where name = %s"
    connection.execute(change, ("* 2 * 3 0L", "ended"))
    connection.execute(change, ("of a later release", "foreign"))
    connection.execute("update definition set next_run = now() where name = any(%s)", [names])
    upkeep = Upkeep(connection, 30)
    for _ in range(2):
        upkeep._run_schedules()

    def column(query):
        return [row[0] for row in connection.execute(query, [names])]

    assert column("select definition from task where definition = any(%s) order by 1") == ["ended", "usual"]
    assert column("select next_run > now() from definition where name = any(%s) order by name") == [None, False, True]
    assert str(tasks.rows("select * from audit")).count("unscheduled") == 2
    tasks.apply([replace(ended, schedule="* 2 * 3 0L", retries=9)])


def test_a_scheduled_run_is_skipped_while_an_earlier_one_has_not_ended(tasks, connection, typed):
    tasks.apply([Definition("slow", "job", schedule="0 0 1 1 *", overlap="skip")])
    tasks.submit("slow")

    def runs_after(minutes, state):
        connection.execute("update task set state = %s where submitted_by = 'schedule'", (state,))
        connection.execute(
            "update definition set next_run = now() - %s * interval '1 minute' where name = 'slow'", [minutes]
        )
        Upkeep(connection, 30).tick(None)
        return len(tasks.rows("select id from task where submitted_by = 'schedule'"))

    states = "waiting", "waiting", "dispatched", "running", "failed"
    assert [runs_after(10 - number, state) for number, state in enumerate(states)] == [1, 1, 1, 1, 2]
    assert typed("audit")[1].count("its earlier run") == 3


def test_extended_values_need_a_worker_that_reads_them_and_hide_no_other_task(tasks, store):
    extended, plain = tasks.submit(add, (1,)), tasks.submit(add, Decimal(1))
    tasks.submit("hello", EXACT_PREFIX)
    store.definitions()
    assert [task.needs.words for task in store.waiting({"add": 2})] == [{VALUES}, set()]
    assert [task.id for task in store.waiting({"add": 1}, {"add"})] == [plain]
    assert [task.needs for task in store.waiting({"hello": 1})] == [None]
    report = WorkerReport("w", "w", "small", 1, (), (), 0.0, "", "", ("tests.support.application_rig:add",))
    store.commit([], [Heard(report, "worker1", "")])
    assert "(values/2): update" in tasks.explain(extended)
    assert "its turn" in tasks.explain(plain)
    store.commit([], [Heard(replace(report, abilities=(VALUES,)), "worker1", "")])
    assert "its turn" in tasks.explain(extended)


def test_the_log_of_a_try_is_shown_while_it_runs_and_after_it_is_cancelled(tasks, store, connection, typed):
    tasks.submit("hello")
    store.definitions()
    [waiting] = store.waiting({"hello": 1})
    task = replace(waiting, state=State.RUNNING, attempt=1, token="token", worker="w", account="worker1")
    store.commit([Change(task, waiting.state, Transition(30, "runs"), "worker")], [])

    def shown_after(seconds, log, ticket=task.ticket, account="worker1"):
        release = Release("w", ticket, "", True, (RunLog(ticket, seconds, log),) * 2)
        Upkeep(connection, 30).keep_logs([Heard(release, account, "")])
        return typed("logs", task.id)[1]

    running = "try 1 (log as of 2.00 s): still running\n  hung\n"
    assert shown_after(2.0, "hung\n") == shown_after(1.0, "older") == running
    assert shown_after(9.0, "x", account="worker2") == shown_after(9.0, "x", Ticket(task.id, 1, "guess")) == running
    assert shown_after(9.0, "x", Ticket("no id", 1, "token")) == running
    store.commit([Change(replace(task, state=State.CANCELLED), task.state, Transition(100, "cancelled"), "me")], [])
    assert shown_after(3.0, "hung\nended\n") == "try 1 (log as of 3.00 s): cancelled\n  hung\n  ended\n"
