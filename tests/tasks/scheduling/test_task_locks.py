"""The leader and a real PostgreSQL, beside an application that writes what it can and keeps its transaction open."""
# ruff: noqa: F811 - fixtures

from contextlib import closing
from threading import Event

import psycopg
import pytest

from rmqcluster.tasks import Tasks
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.protocol.messages import Drop, Result, TaskClaim, WorkerReport
from rmqcluster.tasks.scheduling.housekeeping import Upkeep
from rmqcluster.tasks.scheduling.leader import Leader
from rmqcluster.tasks.scheduling.rounds import LOCKED, Dispatch, Heard
from rmqcluster.tasks.scheduling.store import PostgresStore
from rmqcluster.tasks.storage.database import connect, migrate
from rmqcluster.tasks.storage.roles import ApplicationRole, provide
from rmqcluster.tasks.storage.schema import LOCK
from tests.support.application_rig import add, filled, finish, server, tasks, url_of  # noqa: F401
from tests.support.common import PATIENCE_SECONDS

REPORT = WorkerReport("me", "host", "small", 1, (), (), 0.0, "")
TASK = """
    insert into task (id, definition, payload, priority, submitted_by)
    values (gen_random_uuid(), 'add', '', 'low', {})"""
LINE = """
    insert into public.history (task, attempt, after, rule, reason, actor)
    select id, 0, 'waiting', 0, 'submitted', {}"""


@pytest.fixture(scope="module")
def app_url(filled):
    provide(filled.url, ApplicationRole("app", "p"), Event())
    return url_of(filled, "app", "p")


@pytest.fixture
def app(app_url, tasks):
    with closing(psycopg.connect(app_url)) as connection:
        yield connection


@pytest.fixture
def connection(filled):
    filled.query("update scheduler set until = '-infinity'")
    with closing(connect(filled.url, "leader")) as opened:
        yield opened


class Term:
    """A leader, and one worker with one slot."""

    def __init__(self, connection):
        store = PostgresStore(connection, "leader")
        assert store.lead()
        self.leader = Leader(store, "scheduler", 0.0)

    def hear(self, *messages):
        acts = self.leader.work([Heard(one, "worker1", "address") for one in messages], 1.0)
        return [act.task.ticket if isinstance(act, Dispatch) else act.message for act in acts]


def result_of(ticket):
    return Result("me", ticket, "hello", "", False, 0, 0.0, 0.0, 0, "", b"done")


@pytest.mark.proves("T10")
def test_a_locked_waiting_task_keeps_no_other_from_its_turn(tasks, app, connection):
    first, second = tasks.map("hello", ["", ""])
    app.execute("update task set cancel_by = 'app' where id = %s", (first,))
    term = Term(connection)
    assert term.hear(REPORT) == []
    [ticket] = term.hear()
    app.rollback()
    assert [ticket.task, *(one.task for one in term.hear(result_of(ticket)))] == [second, first]


@pytest.mark.proves("T10")
def test_the_result_of_a_locked_task_is_recorded_once_its_lock_has_ended(tasks, app, connection):
    first, second = tasks.map("hello", ["", ""])
    term = Term(connection)
    [ticket] = term.hear(REPORT)
    term.hear(TaskClaim("me", ticket, 0.0))
    app.execute("select from task where id = %s for update", (first,))
    assert [one.task for one in term.hear(result_of(ticket))] == [second]
    assert (list(term.leader.unrecorded), tasks.outcome(first).state) == ([first], "running")
    app.rollback()
    term.hear()
    assert (term.leader.unrecorded, tasks.outcome(first).output) == ({}, b"done")
    assert [line["after"] for line in tasks.look(first)["history"]] == ["waiting", "dispatched", "running", "succeeded"]


def test_a_claim_that_cannot_be_recorded_is_not_granted(tasks, app, connection):
    tasks.submit("hello")
    term = Term(connection)
    [ticket] = term.hear(REPORT)
    app.execute("select from task for update")
    assert term.hear(TaskClaim("me", ticket, 0.0)) == [Drop(ticket, LOCKED)]


def test_the_next_leader_knows_which_tasks_are_only_reserved(tasks, connection):
    task = tasks.submit("hello")
    term = Term(connection)
    [ticket] = term.hear(REPORT)
    for reserves in (True, False):
        term.hear(TaskClaim("me", ticket, 0.0, reserves))
        assert [one.is_reserved for one in PostgresStore(connection, "next").offered()] == [reserves]
    assert [line["after"] for line in tasks.look(task)["history"]] == ["waiting", "dispatched", "running"]
    assert tasks.rows("select task from reservation") == []


def test_schedules_removals_and_a_start_wait_for_no_application(tasks, app, app_url, connection, filled):
    tasks.apply([Definition(name, "job", schedule="0 0 * * *") for name in ("taken", "free")])
    connection.execute("update definition set next_run = '2026-01-01Z' where next_run is not null")
    locked, _ = old = tasks.map("hello", ["", ""])
    finish(filled, old)
    connection.execute("update task set finished_at = '2000-01-01Z'")
    with Tasks(app_url) as client:
        client.submit("taken", key="2026-01-01T00:00Z", connection=app)
    app.execute(f"select pg_advisory_xact_lock({LOCK}) from task where id = %s for update", (locked,))
    left = "select definition from task order by 1"

    migrate(filled.url)
    Upkeep(connection, 30).tick(None)
    assert filled.query(left) == [("free",), ("hello",)]
    app.rollback()
    Upkeep(connection, 30).tick(None)
    assert filled.query(left) == [("free",), ("taken",)]


@pytest.mark.parametrize(
    "statement",
    [
        TASK.format("repeat('x', 1000000)"),
        f"with made as ({TASK.format('1')} returning id) {LINE.format('repeat(chr(120), 1000000)')} from made",
        f"with made as ({TASK.format('1')} returning id) {LINE.format('1')} from made, generate_series(1, 2)",
        f"create temporary table history (task uuid); {LINE.format('1')} from task",
        "insert into audit (actor, what, subject) values (repeat('x', 1000000), 'cancelled', '')",
        "insert into audit (actor, what, subject) values ('', 'cancelled', repeat('x', 1000000))",
    ],
    ids=["submitter", "actor", "two lines", "a later line", "audit actor", "audit subject"],
)
def test_what_an_application_writes_is_bounded(tasks, app, statement):
    tasks.submit("hello")
    with pytest.raises(psycopg.errors.InsufficientPrivilege, match="such a row"):
        app.execute(statement)


def test_a_role_of_an_earlier_release_gets_the_bounds_and_still_does_its_work(tasks, app, app_url, filled):
    filled.query("drop trigger is_bounded on task; drop function task_has_history cascade")
    provide(filled.url, None, Event())
    with Tasks(app_url, by="é" * 200) as client:
        client.cancel(client.map(add, range(3))[0])
    with pytest.raises(psycopg.errors.InsufficientPrivilege, match="such a row"):
        app.execute(TASK.format("repeat('x', 1000000)"))


def test_the_bounds_come_even_if_the_scheduler_may_not_manage_the_role(tasks, app, filled, caplog):
    filled.query("drop trigger is_bounded on task; create role foreign_app")
    provide(filled.url, ApplicationRole("foreign_app", "p"), Event())
    assert "the role 'foreign_app' is not set up" in caplog.text
    with pytest.raises(psycopg.errors.InsufficientPrivilege, match="such a row"):
        app.execute(TASK.format("repeat('x', 1000000)"))


def test_an_application_submits_where_new_functions_are_private(tasks, app_url, filled):
    filled.query("alter default privileges revoke execute on functions from public")
    filled.query("drop function task_has_history cascade")
    provide(filled.url, None, Event())
    with Tasks(app_url) as client:
        assert client.submit("hello")


def test_a_result_is_read_as_what_its_task_ran(tasks, app_url, filled):
    """Whatever its definition has become since."""
    program, function, ids = Definition("job", "job"), Definition("job", function="jobs:f"), []
    for definition in (program, function, Definition("job", function="jobs:g"), program):
        tasks.apply([definition])
        ids.append(tasks.submit("job", "[1]"))
        offered = (
            "insert into history (task, attempt, after, rule, reason, actor) values (%s, 1, 'dispatched', 5, '', '')"
        )
        tasks.rows(offered, ids[-1:])
    finish(filled, ids)
    with Tasks(app_url) as client:
        for definition in (program, function):
            tasks.apply([definition])
            assert client.gather(ids, PATIENCE_SECONDS) == [b"[1]", [1], [1], b"[1]"]
