"""The outbox of a Django project with two SQLite databases, and a real task database."""

# ruff: noqa: F811 - fixtures
import time
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from importlib import import_module
from unittest.mock import Mock

import pytest
from django.apps import apps
from django.core import checks
from django.core.management import CommandError, call_command
from django.db import connections, transaction
from django.db.models.signals import post_delete, post_save
from django.db.utils import ConnectionHandler
from django.test import override_settings

from rmqcluster.django import database as clients
from rmqcluster.tasks import DatabaseUnavailable, DoNotRetry, Tasks, WrongArgument, transactions
from rmqcluster.tasks.testing import FakeTasks
from rmqcluster.tasks.thread_pool import ThreadedPool
from tests.django.django_rig import configured, database, framework, total, undeployed  # noqa: F401
from tests.support.application_rig import add, server, url_of  # noqa: F401

ALIASES = "default", "other"
DAY = 86_400


class Project:
    def __init__(self, server):
        self.server = server
        self.outbox = import_module("rmqcluster.django.outbox")
        self.entries = self.outbox.OutboxEntry.objects

    def stored(self):
        return [task.hex for (task,) in self.server.query("select id from task order by number")]

    def kept(self):
        return [entry.task for alias in ALIASES for entry in self.entries.using(alias).order_by("id")]

    def forward(self):
        import_module("rmqcluster.django.forwarding").forward.function()

    @contextmanager
    def outage(self):
        self.server.query("alter role web nologin")
        self.server.query("select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename = 'web'")
        try:
            yield
        finally:
            self.server.query("alter role web login")

    def age(self, seconds):
        for alias in ALIASES:
            self.entries.using(alias).update(created_at=time.time() - seconds)


@pytest.fixture
def project(database, monkeypatch, tmp_path):
    own = ConnectionHandler({a: {"ENGINE": "django.db.backends.sqlite3", "NAME": tmp_path / a} for a in ALIASES})
    monkeypatch.setattr(connections, "settings", own.settings)
    monkeypatch.setattr(connections, "_connections", own._connections)
    monkeypatch.setattr(apps, "ready", True)
    monkeypatch.setattr(transactions, "outbox", None)
    monkeypatch.setattr(checks.registry.registry, "registered_checks", set())
    monkeypatch.setenv("RMQCLUSTER_DATABASE_URL", url_of(database, "web", "web"))
    monkeypatch.setattr(clients, "_is_configured", lambda: True)
    database.query("delete from task")
    with override_settings(INSTALLED_APPS=["rmqcluster.django"], SETTINGS_MODULE="shop.settings"), configured():
        for alias in ALIASES:
            call_command("migrate", database=alias, verbosity=0)
        yield Project(database)
    clients.client_of(None).close()
    clients._client.cache_clear()
    connections.close_all()


def fail():
    raise KeyError


@contextmanager
def skipped_hooks(*aliases):
    """A transaction that commits, and whose first commit hook raises."""
    with suppress(KeyError), transaction.atomic(*aliases):
        transaction.on_commit(fail, *aliases)
        yield


def test_a_commit_forwards_at_once_and_a_rollback_leaves_nothing(project):
    heard = Mock()
    for signal in (post_save, post_delete):
        signal.connect(heard)
    with Tasks() as tasks, transaction.atomic():
        kept = [total.enqueue(1).id, tasks.submit(add, 1), *tasks.map(add, [2, 3]), *tasks.map(add, [])]
        with suppress(KeyError), transaction.atomic():
            total.enqueue(2).refresh()
            tasks.submit(add, 4)
            fail()
        assert project.stored() == []
    assert (project.stored(), project.kept()) == (kept, [])
    heard.assert_not_called()


def test_a_task_outlasts_an_earlier_hook_that_raises(project):
    with Tasks() as tasks, skipped_hooks():
        ids = [total.enqueue(1).id, *tasks.map(add, [2, 30], priority="high")]
    assert total.get_result(ids[0]).status == "READY"
    project.forward()
    assert (project.stored(), project.kept()) == (ids, [])
    rows = project.server.query("select payload, priority from task where definition = 'add' order by number")
    assert rows == [(b'{"a":2}', "high"), (b'{"a":30}', "high")]


def test_tasks_outlast_an_outage_that_began_before_the_process(project):
    with project.outage():
        with transaction.atomic():
            inside = total.enqueue(1)
        outside = total.enqueue(2)
        with pytest.raises(DatabaseUnavailable):
            project.forward()
    assert project.kept() == [inside.id, outside.id]
    project.forward()
    assert (project.stored(), project.kept()) == ([inside.id, outside.id], [])


def test_a_host_that_does_not_answer_holds_up_one_call(project, monkeypatch):
    clock = Mock(return_value=0.0)

    def time_out(*_):
        clock.return_value += 15
        raise DatabaseUnavailable("no answer")

    with monkeypatch.context() as patch:
        patch.setattr(transactions, "time", Mock(monotonic=clock))
        patch.setattr(ThreadedPool, "_take", time_out)
        with transaction.atomic():
            ids = [total.enqueue(number).id for number in range(5)]
    assert (clock.return_value, project.kept()) == (15, ids)


def test_a_later_commit_forwards_what_workers_cannot_reach(project):
    with skipped_hooks():
        left = total.enqueue(1)
    with transaction.atomic():
        later = total.enqueue(2)
    assert (project.stored(), project.kept()) == ([later.id, left.id], [])


def test_a_second_forward_stores_nothing(project, monkeypatch):
    with monkeypatch.context() as patch, transaction.atomic():
        patch.setattr(project.outbox, "remove", Mock(side_effect=OSError))
        result = total.enqueue(1)
    assert project.kept() == project.stored() == [result.id]
    project.age(400 * DAY)
    project.forward()
    assert (project.stored(), project.kept()) == ([result.id], [])


@pytest.mark.parametrize("keeps_older_tasks", [True, False])
def test_a_late_entry_is_held_if_its_task_may_have_run_and_been_deleted(project, keeps_older_tasks):
    older = total.enqueue(0)
    days = 41 if keeps_older_tasks else 30
    project.server.query(f"update task set state = 'succeeded', finished_at = now() - interval '{days} days'")
    with skipped_hooks():
        late = total.enqueue(1)
    project.age(40 * DAY)
    if not keeps_older_tasks:
        with pytest.raises(DoNotRetry, match="may have run already"):
            project.forward()
        assert (project.stored(), project.kept()) == ([older.id], [late.id])
        call_command("forward_tasks", "--force", late.id)
    project.forward()
    assert (project.stored(), project.kept()) == ([older.id, late.id], [])


def test_an_entry_that_is_refused_stays_and_blocks_no_other(project, caplog):
    with project.outage(), transaction.atomic():
        refused, damaged, good = framework.task(undeployed).enqueue(), total.enqueue(1), total.enqueue(2)
    project.entries.filter(task=damaged.id).update(batch="{")
    for _ in range(2):
        with pytest.raises(CommandError, match=f"(?s){refused.id}.*not defined yet.*{damaged.id}"):
            call_command("forward_tasks")
    assert (project.stored(), project.kept()) == ([good.id], [refused.id, damaged.id])
    assert [record.levelname for record in caplog.records].count("ERROR") == 2
    call_command("forward_tasks", "--discard", refused.id, damaged.id)
    assert (project.stored(), project.kept()) == ([good.id], [])


def test_a_mistake_is_still_raised_before_the_commit(project):
    with transaction.atomic(), pytest.raises(WrongArgument, match="not defined yet"):
        framework.task(undeployed).enqueue()
    assert project.kept() == []


@pytest.mark.parametrize("rolled_back", [None, *ALIASES])
def test_an_entry_counts_only_if_all_its_databases_have_committed(project, rolled_back):
    with skipped_hooks("default"), skipped_hooks("other"):
        result = total.enqueue(1)
        if rolled_back:
            transaction.set_rollback(True, rolled_back)
    project.forward()
    assert (project.stored(), project.kept()) == (([], [result.id]) if rolled_back else ([result.id], []))
    if rolled_back:
        project.age(2 * 3600)
        with pytest.raises(DoNotRetry, match=f"but not that on '{rolled_back}'"):
            project.forward()


def test_an_entry_goes_only_to_its_own_task_database(project):
    with Tasks(project.server.url) as tasks, skipped_hooks():
        ours, foreign = tasks.submit(add, 1), tasks.submit(add, 2)
    project.entries.filter(task=foreign).update(destination="1.5")
    project.forward()
    assert (project.stored(), project.kept()) == ([ours], [foreign])


def test_a_named_task_database_that_was_never_reached_is_an_error(project):
    named = configured(database=url_of(project.server, "web", "web"))
    with named, project.outage(), transaction.atomic(), pytest.raises(DatabaseUnavailable):
        total.enqueue(1)
    assert project.kept() == []


def test_a_cancelled_task_stays_cancelled(project):
    with Tasks(by="ada") as tasks, skipped_hooks():
        tasks.cancel(tasks.map(add, [1, 2])[0])
    project.forward()
    assert project.server.query("select cancel_by from task order by number") == [("ada",), (None,)]


def test_times_count_from_the_call(project):
    start = datetime(2040, 1, 1, tzinfo=UTC)
    with Tasks() as tasks, skipped_hooks():
        tasks.submit(add, 1, not_before=start)
        tasks.submit(add, 2, deadline=timedelta(hours=1))
    project.age(2 * 3600)
    project.forward()
    [first, second] = project.server.query("select ready_at, deadline < now() from task order by number")
    assert (first[0], second[1]) == (start, True)


def test_a_transaction_by_hand_decides_too(project):
    transaction.set_autocommit(False)
    total.enqueue(1)
    transaction.rollback()
    committed = total.enqueue(2)
    committed.refresh()
    assert project.stored() == []
    transaction.commit()
    transaction.set_autocommit(True)
    project.forward()
    assert project.stored() == [committed.id]


def test_async_code_uses_the_outbox(project):
    async def view():
        return await total.aenqueue(1)

    with project.outage():
        result = import_module("asgiref.sync").async_to_sync(view)()
    assert project.kept() == [result.id]


def test_the_doubles_leave_nothing_to_forward(project):
    fake = FakeTasks()
    with transaction.atomic():
        task = fake.submit(add, 1)
        assert fake.submitted == project.kept() == []
    assert [recorded.id for recorded in fake.submitted] == [task]


def test_until_the_table_exists_the_hook_submits_and_the_checks_warn(project):
    assert checks.run_checks(databases=ALIASES) == total.get_backend().check() == []
    call_command("migrate", "rmqcluster", "zero", database="other", verbosity=0)
    project.outbox._with_table.clear()
    [warning] = checks.run_checks(databases=ALIASES)
    assert "migrate --database other" in warning.hint
    with transaction.atomic("other"):
        result = total.enqueue(1)
    project.forward()
    assert project.stored() == [result.id]


def test_the_migration_matches_the_model(project):
    call_command("makemigrations", "rmqcluster", check=True, dry_run=True, verbosity=0)
    assert project.kept() == []
