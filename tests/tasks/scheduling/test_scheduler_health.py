"""What a scheduler finds out about its database, the brokers and the workers."""
# ruff: noqa: F811 - fixtures

from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from itertools import product
from unittest.mock import Mock

import pytest

from rmqcluster.cluster.core.task_health import TaskState
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.protocol.messages import Ticket, WorkerReport
from rmqcluster.tasks.scheduling.health import GRACE_SECONDS, HealthFacts, HealthProbe, judge, read_facts
from rmqcluster.tasks.scheduling.store import PostgresStore
from rmqcluster.tasks.storage.database import connect
from tests.support.application_rig import add, filled, greet, server, tasks, url_of  # noqa: F401

FINE = HealthFacts(False, "me", True, False, None)
REPORT = WorkerReport("worker", "host", "small", 1, (), (), 0.0, "")


@pytest.mark.parametrize(("leader", "state"), [("me", "no_broker"), ("another", "working"), (None, "no_leader")])
def test_only_the_leader_needs_a_broker(leader, state):
    assert judge(replace(FINE, leader=leader), "me", None, has_broker=False).state == state


def test_a_fault_lasts_through_its_changing_symptoms():
    clock = Mock(return_value=0.0)
    read = Mock(return_value=FINE)
    probe = HealthProbe(read, "standby", clock)
    probe.probe()
    clock.return_value = 100.0
    assert probe.report().detail == "PostgreSQL does not answer"

    probe.note_failure(TaskState.NO_BROKER, "refused")
    probe.probe()
    assert (probe.report().detail, probe.report().has_lasted) == ("refused", False)

    clock.return_value += GRACE_SECONDS
    read.return_value = replace(FINE, leader=None)
    probe.probe()
    assert (probe.report().state, probe.report().has_lasted) == ("no_leader", True)


def probed(url):
    probe = HealthProbe(lambda: read_facts(url), "standby")
    probe.probe()
    return probe.report()


@pytest.mark.parametrize(
    ("report", "age_seconds", "has_task", "state"),
    [
        (REPORT, 0, True, "working"),
        (REPORT, 60, False, "no_worker"),
        (replace(REPORT, slots=0), 0, False, "no_worker"),
        (replace(REPORT, draining=True), 60, True, "workers_stopped"),
        (None, 0, False, "workers_stopped"),
        (None, 0, True, "no_worker"),
    ],
)
def test_workers_are_judged_by_their_last_reports(filled, tasks, report, age_seconds, has_task, state):
    with closing(connect(filled.url, "leader")) as connection:
        store = PostgresStore(connection, "me")
        assert store.lead()
        store.commit([], [Mock(message=report, account="worker1")] if report else [])
        connection.execute("update scheduler set until = now() + interval '1 hour'")
        for table in ("worker", "worker_extension"):
            connection.execute(f"update {table} set seen_at = seen_at - interval '{age_seconds} seconds'")
    if has_task:
        tasks.submit(add, 1)
    assert probed(filled.url).state == state


def test_a_wrong_password_and_a_read_only_database_are_named(filled):
    assert "password authentication failed" in probed(url_of(filled, "scheduler", "wrong")).detail
    with closing(connect(filled.url, "test")) as connection:
        connection.execute("alter role current_user set default_transaction_read_only = on")
        report = probed(filled.url)
        connection.execute("alter role current_user reset default_transaction_read_only")
    assert (report.state, report.detail) == ("no_database", "PostgreSQL is read-only")


ABLE = replace(REPORT, functions=(greet.reference,), secrets=("api_key",), trusts="scheduler")
OTHER = replace(REPORT, worker="other", trusts="scheduler")


@pytest.mark.proves("T14")
@pytest.mark.parametrize(
    ("name", "reports", "due_seconds", "missing"),
    [
        ("greet", {OTHER: 0}, 200, f"has the function {greet.reference}"),
        ("greet", {replace(ABLE, secrets=()): 0}, 200, "has the secret api_key"),
        ("big", {OTHER: 0}, 200, "no worker of tier large"),
        ("greet", {replace(ABLE, trusts="another"): 0}, 200, "RMQCLUSTER_SCHEDULER_USER"),
        ("greet", {ABLE: 200, OTHER: 0}, 200, "has the function"),
        ("hello", {replace(REPORT, draining=True): 200}, 200, "no worker of tier small"),
        # A new function is being deployed, the only worker with it restarts or drains, or that worker is busy.
        ("greet", {OTHER: 0}, 100, ""),
        ("greet", {ABLE: 100, OTHER: 0}, 9000, ""),
        ("greet", {replace(ABLE, draining=True, slots=0, trusts=""): 0, OTHER: 0}, 9000, ""),
        ("greet", {replace(ABLE, granted=(Ticket("busy", 1, ""),)): 0}, 9000, ""),
    ],
)
def test_a_task_that_no_worker_can_run_is_a_fault(filled, tasks, name, reports, due_seconds, missing):
    tasks.apply([Definition("big", "big", tier="large")])
    with closing(connect(filled.url, "leader")) as connection:
        connection.execute("update scheduler set until = '-infinity'")
        store = PostgresStore(connection, "me", "scheduler")
        assert store.lead()
        store.commit([], [Mock(message=report, account="worker1") for report in reports])
        connection.execute("update scheduler set until = now() + interval '1 hour'")
        for (report, age), table in product(reports.items(), ("worker", "worker_extension", "worker_ability")):
            connection.execute(
                f"update {table} set seen_at = seen_at - interval '{age} s' where id = %s", [report.worker]
            )
        submitted = tasks.submit(name, not_before=timedelta(days=-1))
        connection.execute(f"update task set submitted_at = now() - interval '{due_seconds} s'")

    report = probed(filled.url)
    assert report.state == ("no_suitable_worker" if missing else "working")
    assert missing in report.detail
    assert report.detail.startswith(f"{name}: " if missing else "")

    tasks.enable(name, enabled=False)
    assert not probed(filled.url).state.is_fault
    tasks.enable(name, enabled=True)
    tasks.cancel(submitted)
    assert not probed(filled.url).state.is_fault
