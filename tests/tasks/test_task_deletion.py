"""A definition is deleted once its tasks have ended, and their history stays."""
# ruff: noqa: F811 - fixtures

import io
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest

from rmqcluster.backups.reading.database import TaskDatabase
from rmqcluster.base.process.streams import Piped
from rmqcluster.errors import OperationRefused, WrongArgument
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.storage import deletion
from rmqcluster.tasks.storage.database import connect, execute
from rmqcluster.tasks.storage.steps import Statement
from tests.support import releases
from tests.support.application_rig import SECONDS, filled, finish, server, sessions, tasks, typed  # noqa: F401
from tests.support.common import wait_until

JOB = Definition("job", function="jobs:job", schedule="0 3 1 1 *")
DELETE = "definitions", "delete", "job"
IS_SCHEDULED = "select enabled and next_run is not null from definition where name = 'job'"


@pytest.fixture(autouse=True)
def ended(tasks, filled, monkeypatch):
    monkeypatch.setattr(deletion, "TRIES", 1)
    tasks.apply([JOB])
    task = tasks.submit("job", "[1]")
    finish(filled, [task])
    return task


@pytest.mark.ci
def test_the_history_stays_and_the_name_can_be_applied_again(tasks, typed, filled, ended, monkeypatch):
    def history():
        return [*(typed(verb, ended) for verb in ("show", "logs", "wait", "explain")), typed("list", "--name=job")]

    finish(filled, [failed := tasks.submit("job")], "failed")
    before = history()
    assert "its schedule (0 3 1 1 *) stops" in typed(*DELETE, "--plan")[1]
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    assert typed(*DELETE)[0] != 0
    assert typed(*DELETE, "--yes")[0] == 0

    assert (history(), tasks.result(ended, 0), filled.query(IS_SCHEDULED)) == (before, [1], [(False,)])
    assert "job" not in typed("definitions", "list")[1]
    assert "1 task of a deleted definition" in typed("retry", "--name=job", "--yes")[1]
    for words in (("submit", "job"), ("retry", failed), ("definitions", "enable", "job"), (*DELETE, "--yes")):
        assert typed(*words)[0] == WrongArgument.exit_code, words

    assert tasks.differences([JOB]) == ["job: new, runs jobs:job"]
    tasks.apply([JOB])
    assert (filled.query(IS_SCHEDULED), tasks.outcome(tasks.retry(failed)).state) == ([(True,)], "waiting")


def test_a_result_keeps_its_type_when_the_name_comes_back_as_a_program(tasks, filled, ended):
    filled.query("update history set after = 'dispatched'")
    tasks.delete_definition("job")
    tasks.apply([Definition("job", "job")])
    assert tasks.result(ended, 0) == [1]


@pytest.mark.parametrize("state", ["waiting", "dispatched", "running"])
def test_a_task_that_has_not_ended_prevents_it(tasks, typed, filled, state):
    filled.query(f"update task set state = '{state}', finished_at = null")
    assert "1 of its tasks has not ended" in typed(*DELETE, "--yes")[2]
    assert tasks.definition("job") == JOB


def test_a_submission_that_is_not_committed_prevents_it(tasks, filled):
    with psycopg.connect(filled.url) as connection:
        tasks.submit("job", connection=connection)
        with pytest.raises(OperationRefused, match="open transaction"):
            tasks.delete_definition("job")


def test_a_submission_that_begins_during_it_is_refused(tasks, filled):
    with closing(connect(filled.url, "test")) as connection, ThreadPoolExecutor() as threads:
        with connection.transaction():
            assert execute(connection, [deletion._LOCK, Statement(deletion._DELETE, {"name": "job", "by": "test"})])
            submission = threads.submit(tasks.submit, "job")
            wait_until(lambda: sessions(filled, "rmqcluster tasks", "wait_event_type = 'Lock'"), SECONDS, "it waits")
        assert isinstance(submission.exception(SECONDS), WrongArgument)


def test_a_due_run_prevents_it_only_while_a_scheduler_leads(tasks, filled):
    filled.query("update definition set next_run = now() where name = 'job'; update scheduler set until = 'infinity'")
    with pytest.raises(OperationRefused, match="its schedule"):
        tasks.delete_definition("job")
    filled.query("update scheduler set until = '-infinity'")
    tasks.delete_definition("job")


@pytest.mark.slow
def test_a_backup_keeps_deletions_and_projects(tasks, filled, ended):
    tasks.delete_definition("job")
    tasks.deploy(tasks.plan_deploy([Definition("nightly", "nightly", schedule="0 3 1 1 *")], "shop"))
    database, dump = TaskDatabase(lambda name, *words: Piped(name, [name, "-d", filled.url, *words], os.environ)), []
    database.dump(dump.append)
    tasks.deploy(tasks.plan_deploy([JOB], "shop"))
    database.load(dump, has_tasks=True, taken="today", overwrite=True)

    assert (tasks.result(ended, 0), tasks.plan_deploy([], "shop").stopped) == ([1], ["nightly"])
    with pytest.raises(WrongArgument, match="was deleted"):
        tasks.definition("job")


EARLIER_PROGRAM = """
import sys
from rmqcluster.tasks import Tasks
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.scheduling.housekeeping import Upkeep
from rmqcluster.tasks.scheduling.store import PostgresStore
from rmqcluster.tasks.storage.database import connect, migrate

url, ended = sys.argv[1:]
migrate(url)
with Tasks(url) as tasks, connect(url, "leader") as connection:
    assert tasks.result(ended, 0) == [1]
    print(tasks.submit("job"))
    store = PostgresStore(connection, "earlier")
    assert store.lead() and {"job", "owned"} & set(store.definitions()) == {"owned"}
    Upkeep(connection, 30).tick(None)
    store.resign()
    tasks.apply([Definition(name, function=f"old:{name}", schedule="0 3 1 1 *") for name in ("kept", "gone")])
"""


@pytest.mark.slow
def test_an_earlier_release_works_beside_deletions_and_projects(tasks, filled, ended, tmp_path):
    tasks.delete_definition("job")
    tasks.deploy(tasks.plan_deploy([Definition("owned", "owned")], "blog"))
    release = releases.unpack("a4d8dd7a", tmp_path)
    late = releases.python(release, os.environ, "-c", EARLIER_PROGRAM, filled.url, ended).strip()

    assert tasks.plan_deploy([tasks.definition("kept")], "old").stopped == ["gone"]
    assert tasks.explain(late).startswith("waits")
