"""From the schedulers' answers to the verdict."""

from contextlib import contextmanager
from dataclasses import asdict, replace
from threading import Thread
from unittest.mock import Mock

import pytest

from rmqcluster.cluster.core.task_health import SchedulerReport, TaskHealth, TaskState
from rmqcluster.cluster.status.tasks import database_word
from rmqcluster.supervisor.api import task_health
from rmqcluster.supervisor.api.answers import TEXT, Answer, as_json
from rmqcluster.supervisor.api.http_server import HttpServer
from rmqcluster.supervisor.api.task_health import NOTIFY_AFTER_SECONDS, TaskWatch, conclude, read_task_health
from rmqcluster.supervisor.notify.conditions import Condition, condition_of
from tests.support.builders.status_builder import status, store

WORKING = SchedulerReport(TaskState.WORKING, leads=True)
NO_DATABASE = SchedulerReport(TaskState.NO_DATABASE, "wrong password")
STOPPED = SchedulerReport(TaskState.WORKERS_STOPPED)
UNKNOWN = SchedulerReport(TaskState.UNKNOWN)


@pytest.mark.parametrize("has_lasted", [False, True])
@pytest.mark.parametrize("state", TaskState)
def test_only_a_lasting_fault_degrades_and_none_holds_up_a_rollout(state, has_lasted):
    plain = status(store())
    judged = status(store(), tasks=TaskHealth(SchedulerReport(state, has_lasted=has_lasted)))

    assert judged.exit_code == int(has_lasted and state.startswith(("no_", "held")))
    assert judged.as_json()["tasks"] == state
    assert (judged.lacking, judged.not_whole) == (plain.lacking, plain.not_whole)


def test_a_fault_of_tasks_does_not_hide_a_later_one_of_the_members_from_notifications():
    alone = condition_of(status(store(), tasks=TaskHealth(NO_DATABASE)))
    both = condition_of(status(replace(store(), master=None), tasks=TaskHealth(NO_DATABASE)))
    assert Condition.HEALTHY < alone < both
    assert alone.shown is both is Condition.DEGRADED


def test_a_database_is_blamed_once_and_is_not_healthy_for_an_open_port():
    assert status(store(), tasks=TaskHealth(NO_DATABASE, "starting")).reasons == ("postgres: starting",)
    assert database_word(TaskHealth(NO_DATABASE, "healthy")).startswith("unhealthy")


@pytest.mark.parametrize(
    ("reports", "do_workers_run", "state"),
    [
        ([], False, None),
        ([], True, "no_scheduler"),
        ([UNKNOWN], True, "unknown"),
        ([NO_DATABASE, WORKING], True, "working"),
        ([SchedulerReport(TaskState.NO_LEADER), NO_DATABASE], True, "no_database"),
        ([STOPPED], False, "workers_stopped"),
        ([STOPPED], True, "no_worker"),
    ],
)
def test_the_answers_are_combined(reports, do_workers_run, state):
    report = conclude(reports, do_workers_run=do_workers_run)
    assert (report and report.state) == state


@contextmanager
def scheduler(health):
    answers = {"/health": health, "/database": as_json({"lost_at": "noon"})}
    with HttpServer(("127.0.0.1", 0), lambda request: answers[request.path], ()) as server:
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server.server_address
        finally:
            server.shutdown()


@pytest.mark.parametrize(
    ("answer", "report"),
    [
        (as_json(asdict(WORKING)), WORKING),
        (Answer(404, TEXT, "an earlier release"), UNKNOWN),
        (as_json(asdict(WORKING) | {"state": "of a later release"}), UNKNOWN),
        (as_json([]), UNKNOWN),
    ],
)
def test_a_scheduler_of_any_release_is_read(answer, report):
    with scheduler(answer) as address:
        assert read_task_health(address, {}) == TaskHealth(report, "healthy", "noon")


@pytest.mark.parametrize("lookup", [Mock(side_effect=OSError), Mock(return_value=[("127.0.0.1", 1)])])
def test_a_stack_without_tasks_has_no_report_even_with_wildcard_names(monkeypatch, lookup):
    monkeypatch.setattr(task_health, "resolved", lookup)
    monkeypatch.setattr(task_health, "_get", Mock(side_effect=TimeoutError))
    assert read_task_health(("scheduler", 15680), {}) == TaskHealth()


def test_only_an_unbroken_fault_reaches_the_notifications():
    good = TaskHealth(WORKING)
    bad = TaskHealth(NO_DATABASE)
    readings = [good, bad, good, bad, bad, good]
    watch = TaskWatch(Mock(side_effect=readings), Mock(side_effect=[n * NOTIFY_AFTER_SECONDS for n in range(6)]))
    for reading, lasting in zip(readings, [good, good, good, good, bad, good], strict=True):
        watch.step()
        assert (watch.health, watch.lasting_health) == (reading, lasting)
