"""The task database in a restore point, with a real PostgreSQL."""
# ruff: noqa: F811 - fixtures

import json
import os
import random

import pytest

from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.tasks import HeldTasks
from rmqcluster.backups.reading import task_saving
from rmqcluster.backups.reading.database import TaskDatabase
from rmqcluster.base.process.streams import Piped
from rmqcluster.errors import CommandFailed
from rmqcluster.tasks import Tasks
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.migrations.first_tables import REVISION
from rmqcluster.tasks.storage import database as task_database
from rmqcluster.tasks.storage.schema import TABLES, revisions
from tests.support.application_rig import filled, server, tasks, url_of  # noqa: F401

KEPT = ("definition", "task", "attempt", "history", "dead_letter", "task_unique_key", "definition_extension")


class Points:
    def __init__(self, server):
        self.server, self.blobs, self.last = server, {}, None

    def store(self, data):
        self.blobs[blob := Blob(len(self.blobs), len(data))] = data
        return blob

    def take(self):
        """Takes a point, and returns how many blobs it has stored."""
        before = len(self.blobs)
        held = task_saving.save_tasks(self.server.url, self.last, self.store)
        self.last = HeldTasks.from_json(*json.loads(json.dumps([held.head(), held.stretches])))
        return len(self.blobs) - before

    def restore(self):
        database = TaskDatabase(lambda name, *words: Piped(name, [name, "-d", self.server.url, *words], os.environ))
        database.load(self.last.dump(self.blobs.__getitem__), has_tasks=True, taken="today", overwrite=True)

    def rows(self):
        return {table: self.server.query(f"select t::text from {table} t order by 1") for table in KEPT}


@pytest.fixture
def points(filled, monkeypatch):
    monkeypatch.setattr(task_saving, "STRETCH_PAGES", 2)
    monkeypatch.setattr(task_saving, "PART_BYTES", 10_000)
    return Points(filled)


def test_a_point_can_create_every_revision():
    assert revisions() == {REVISION}


@pytest.mark.parametrize("loss", [f"drop table alembic_version, {', '.join(TABLES)}", "delete from task"])
def test_after_any_changes_a_point_restores_the_same_rows(points, tasks, loss):
    chance = random.Random(loss)
    tasks.apply([Definition("odd", "odd")])
    tasks.submit("odd", b"\\.\n\0\t" * 9000, unique_key="é\\.")
    for _ in range(12):
        tasks.map("hello", [chance.randbytes(200) for _ in range(40)])
        rest = chance.randrange(29)
        points.server.query(f"update task set error = E'\\\\.\\n{rest}' where number % 29 = {rest}")
        points.server.query(f"delete from task where number % 61 = {rest} and definition = 'hello'")
        points.server.query(chance.choice(["vacuum freeze task", "vacuum full task", "select"]))
        points.take()
    rows = points.rows()
    points.server.query(loss)

    points.restore()

    assert points.rows() == rows
    assert points.last.dumped.tasks == len(rows["task"])
    task_database.migrate(points.server.url)
    with Tasks(points.server.url) as after:
        newest = after.submit("hello")
    assert points.server.query("select id from task order by number desc limit 1")[0][0].hex == newest


def test_a_point_stores_only_what_has_changed_or_was_lost(points, tasks):
    tasks.map("hello", [b"x" * 200] * 1000)
    assert points.take() > 30
    assert points.take() == 0
    points.server.query("update task set error = 'changed' where number = (select min(number) + 500 from task)")
    assert 1 <= points.take() <= 4
    points.last = points.last.without({points.last.blobs()[0]})
    assert points.take() == 1


def test_a_point_is_one_moment_although_tasks_arrive_meanwhile(points, tasks, monkeypatch):
    tasks.map("hello", [b""] * 200)
    rows, store = points.rows(), points.store
    monkeypatch.setattr(points, "store", lambda data: tasks.submit("hello") and store(data))
    points.take()

    points.restore()

    assert points.rows() == rows


def test_what_a_point_cannot_hold_is_counted_or_refused(points):
    points.server.query("create table invoice (number int)")
    points.take()
    assert points.last.other_tables == 1
    points.server.query("drop table invoice; update alembic_version set version_num = '9999'")
    with pytest.raises(CommandFailed, match="schema 9999"):
        points.take()
    points.server.query(f"update alembic_version set version_num = '{REVISION}'")
