"""After a restore, tasks that may run only once wait for the operator."""
# ruff: noqa: F811 - fixtures

import os
from contextlib import closing
from datetime import UTC, datetime

import pytest

from rmqcluster.backups.reading.database import TaskDatabase
from rmqcluster.base.process.streams import Piped
from rmqcluster.tasks import DatabaseUnavailable, Tasks
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.scheduling.health import HealthProbe, read_facts
from rmqcluster.tasks.scheduling.housekeeping import Upkeep
from rmqcluster.tasks.scheduling.store import PostgresStore
from rmqcluster.tasks.storage.database import connect
from tests.support.application_rig import filled, finish, server, tasks, typed, url_of  # noqa: F401

LATER = datetime(2100, 1, 1, tzinfo=UTC)
pytestmark = pytest.mark.proves("T2", "T13")


@pytest.fixture
def once(tasks):
    tasks.apply([Definition("charge", "charge", retries=0)])
    return tasks


def restore(server, between="select"):
    """Takes a backup, and restores it."""
    database, dump = TaskDatabase(lambda name, *words: Piped(name, [name, "-d", server.url, *words], os.environ)), []
    database.dump(dump.append)
    server.query(between)
    database.load(dump, has_tasks=True, taken="today", overwrite=True)


def due(server):
    """The ids of the tasks that a leader would offer, once it has done its housekeeping."""
    with closing(connect(server.url, "leader")) as connection:
        store = PostgresStore(connection, "me")
        Upkeep(connection, 30).tick(None)
        return [task.id for task in store.waiting(dict.fromkeys(store.definitions(), 10))]


def test_they_are_held_until_they_are_released_or_cancelled(filled, once, typed):
    waiting, running, ended = (once.submit("charge") for _ in range(3))
    delayed, repeatable = once.submit("charge", not_before=LATER), once.submit("hello")
    filled.query(f"update task set state = 'running' where id in ('{running}', '{repeatable}')")
    finish(filled, [ended])

    restore(filled)
    assert due(filled) == [repeatable]
    restore(filled)
    assert due(filled) == [repeatable]
    assert "may have run after the backup" in once.explain(running)
    assert [line[:32] for line in typed("list", "--held")[1].splitlines()[1:]] == [delayed, running, waiting]
    filled.query("update scheduler set until = 'infinity'")
    filled.query("insert into worker values ('w', 'w', 'worker1', 'small', 1, 0, '', now() + interval '1 hour')")
    probe = HealthProbe(lambda: read_facts(filled.url), "standby")
    probe.probe()
    assert (probe.report().state, probe.report().detail) == ("held", "3 of charge")

    assert typed("release", repeatable)[0] != 0
    assert typed("release", running, "--plan")[0] == 0
    assert due(filled) == [repeatable]
    assert typed("release", running)[0] == typed("release", delayed)[0] == 0
    assert due(filled) == [running, repeatable]
    assert once.look(delayed)["task"]["ready_at"] == LATER
    assert "1 task cancelled" in typed("cancel", "--held", "--yes")[1]
    assert once.look(waiting)["task"]["cancel_by"]
    assert "no task to release" in typed("release", "--held", "--yes")[1]


def test_a_backup_of_an_earlier_release_is_held_too(filled, once, typed):
    submitted = once.submit("charge")
    filled.query("drop table if exists task_hold")
    restore(filled, between="create table task_hold (task uuid primary key, ready_at timestamptz not null)")
    assert due(filled) == []
    assert "1 task released" in typed("release", "--name", "charge", "--yes")[1]
    assert due(filled) == [submitted]


def test_a_scheduled_run_that_was_due_after_the_backup_is_held(filled, once, typed):
    once.apply([Definition("charge", "charge", retries=0, schedule="0 3 1 1 *", payload="für alle")])
    filled.query("update definition set next_run = '2020-01-01 03:00Z' where name = 'charge'")
    restore(filled)
    assert due(filled) == []
    typed("release", "--held", "--yes")
    [run] = (once.look(submitted)["task"] for submitted in due(filled))
    assert (run["key"], run["payload"]) == ("2020-01-01T03:00Z", "für alle".encode())


def test_an_application_can_see_why_but_cannot_release(filled, once):
    submitted = once.submit("charge")
    filled.query("create role web login password 'web'")
    once.grant("web")
    restore(filled)
    with Tasks(url_of(filled, "web", "web")) as application:
        assert "task release" in application.explain(submitted)
        with pytest.raises(DatabaseUnavailable, match="permission denied"):
            application.release_selected(application.select_to_release(submitted))
