"""The backend for Django's tasks framework, on a real PostgreSQL in which the test plays scheduler and worker."""

# ruff: noqa: F811 - fixtures
import asyncio
import inspect
import json
import subprocess
import sys
from contextlib import closing
from datetime import UTC, datetime, timedelta
from importlib import import_module
from uuid import uuid4

import pytest
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings

from rmqcluster.errors import WrongArgument
from rmqcluster.tasks import DoNotRetry, Postpone, TaskFailed, Tasks
from rmqcluster.tasks.definition import NAME, of_tables
from rmqcluster.tasks.protocol import functions, lifecycle
from rmqcluster.tasks.protocol.control import CurrentTask
from rmqcluster.tasks.protocol.values import UnfitValue
from rmqcluster.tasks.storage.database import connect
from tests.django import django_rig
from tests.django.django_rig import (
    OPTIONS,
    PACKAGE,
    Invoice,
    configured,
    database,  # noqa: F401 - a fixture
    exceptions,
    fail,
    framework,
    introduce,
    signals,
    total,
    undeployed,
)
from tests.support.application_rig import add, server, url_of  # noqa: F401


def execute(database, statement, *values):
    with closing(connect(database.url, "test")) as connection:
        return connection.execute(statement, values).fetchall()


def claim(database, result):
    claimed = """
        with claimed as (
            update task set state = 'running', attempt = attempt + 1, worker = 'worker' || attempt + 1 where id = %s
            returning id, attempt)
        insert into history (task, attempt, after, rule, reason, actor)
        select id, attempt, 'running', 30, '', '' from claimed returning attempt"""
    execute(database, claimed, result.id)


def work(database, result, failed="failed"):
    """Runs the claimed task as a worker does, and records that as the leader does."""
    [row] = execute(database, "select definition, payload, attempt, worker from task where id = %s", result.id)
    function = functions.load([django_rig.__name__])[result.task.module_path.replace("django_rig.", "django_rig:")]
    call = function, row.payload, CurrentTask(result.id, row.attempt, "", row.definition)
    is_async = inspect.iscoroutinefunction(function.function)
    outcome = asyncio.run(lifecycle.call_async(*call)) if is_async else lifecycle.call(*call)
    state, output, error, log = "succeeded", outcome.result, "", ""
    if (raised := outcome.error) is not None:
        state, error, log = failed, f"{type(raised).__name__}: {raised}", lifecycle.traceback_of(raised)
        output = json.dumps({"type": type(raised).__name__, "message": str(raised), "traceback": log}).encode()
    tried = "insert into attempt values (%s, %s, now(), %s, %s, 0, 0, 0, 0, %s) returning 1"
    execute(database, tried, result.id, row.attempt, row.worker, error, f"printed\n{log}")
    end(database, result, state, error, output)
    return outcome


def end(database, result, state, error, output=None):
    ended = """update task set state = %s, error = %s, result = %s, finished_at = case when %s then now() end
        where id = %s returning 1"""
    execute(database, ended, state, error, output, state != "waiting", result.id)
    result.refresh()


def test_workers_find_each_task_once_with_the_options_of_its_backend():
    with configured():
        tables = functions.tables(functions.find([django_rig.__name__]))
    assert tables == {
        "add": {"function": "tests.support.application_rig:add"},
        "tests-django-django_rig-total": {"function": f"{django_rig.__name__}:total", "retries": 0},
        "tests-django-django_rig-fail": {"function": f"{django_rig.__name__}:fail", "retries": 2},
        "tests-django-django_rig-introduce": {"function": f"{django_rig.__name__}:introduce", **OPTIONS},
    }


def test_any_path_has_a_name_of_its_own():
    paths = ["a.tasks.run", "b.tasks.run", "_a.run", "a.größe", "a.grüße", *(f"{x}.{'y' * 200}" for x in "ab")]
    names = set(map(import_module("rmqcluster.django.calls").name_of, paths))
    assert len(names) == len(paths)
    assert all(map(NAME.fullmatch, names))


@pytest.mark.ci
def test_a_result_follows_its_task(database):
    result = total.using(queue_name="mail").enqueue(1, 2, 3, priority="mine", key=(4,))
    assert (result.status, result.attempts, result.started_at) == ("READY", 0, None)
    claim(database, result)
    result.refresh()
    assert (result.status, result.worker_ids, result.finished_at) == ("RUNNING", ["worker1"], None)
    work(database, result)
    read = total.get_result(result.id)
    assert (read.status, read.return_value, read.errors, read.attempts) == ("SUCCESSFUL", [6, "mine", [4]], [], 1)
    assert (read.args, read.kwargs, read.task.queue_name) == ([1, 2, 3], {"priority": "mine", "key": [4]}, "mail")
    assert read.enqueued_at < read.started_at == read.last_attempted_at < read.finished_at


@pytest.mark.parametrize(("priority", "level"), [(100, "high"), (1, "high"), (0, "normal"), (-1, "low")])
def test_priority_and_run_after_reach_the_scheduler(database, priority, level):
    task = total.using(priority=priority, run_after=datetime.now(UTC) + timedelta(hours=1))
    result = task.enqueue(1)
    assert execute(database, "select priority, ready_at from task where id = %s", result.id) == [
        (level, task.run_after)
    ]
    assert total.get_result(result.id).task == task


def test_without_time_zones_run_after_is_local(database):
    local = datetime(2040, 1, 1, 12)  # noqa: DTZ001
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "UTC")  # Django leaves it changed
        with override_settings(USE_TZ=False, TIME_ZONE="America/New_York"):
            result = total.get_result(total.using(run_after=local).enqueue(1).id)
    import_module("time").tzset()
    assert (result.task.run_after, result.enqueued_at.tzinfo) == (local, None)
    [row] = execute(database, "select ready_at from task where id = %s", result.id)
    assert row.ready_at == datetime(2040, 1, 1, 17, tzinfo=UTC)


@pytest.mark.parametrize(("how", "kind"), [("nested", Invoice.DoesNotExist), ("builtin", KeyError)])
def test_each_failed_try_is_an_error(database, how, kind):
    result = fail.enqueue(how)
    for count, (state, status) in enumerate([("waiting", "READY"), ("failed", "FAILED")], 1):
        claim(database, result)
        work(database, result, state)
        assert (result.status, result.attempts) == (status, count)
        assert [error.exception_class for error in result.errors] == [kind] * count
    assert result.errors[0].exception_class_path == f"{kind.__module__}.{kind.__qualname__}"
    assert all(error.traceback.startswith("Traceback") and "in fail" in error.traceback for error in result.errors)
    assert result.started_at < result.last_attempted_at


def test_a_result_that_is_not_json_is_not_tried_again(database):
    claim(database, result := fail.enqueue("result"))
    assert work(database, result).is_final
    assert result.errors[0].exception_class is DoNotRetry
    assert result.errors[0].exception_class_path == "rmqcluster.tasks.protocol.control.DoNotRetry"


@pytest.mark.parametrize(("module", "kind"), [("control", DoNotRetry), ("functions", Postpone), ("values", UnfitValue)])
def test_a_failure_that_was_stored_with_a_former_module_has_its_class(module, kind):
    error = import_module("rmqcluster.django.records").RecordedError(
        exception_class_path=f"rmqcluster.protocol.{module}.{kind.__name__}", traceback=""
    )
    assert error.exception_class is kind


@pytest.mark.parametrize("state", ["cancelled", "expired", "failed"])
def test_an_end_without_an_exception_is_a_failure(database, state):
    end(database, result := total.enqueue(1), state, "the reason")
    assert result.status == "FAILED"
    assert [(error.exception_class, error.traceback) for error in result.errors] == [(TaskFailed, "the reason")]


def test_a_workers_word_imports_nothing(database):
    raised = {"type": "Error", "message": "", "traceback": "wave.Error"}
    sys.modules.pop("wave", None)
    end(database, result := total.enqueue(1), "failed", "Error", json.dumps(raised).encode())
    assert (result.errors[0].exception_class_path, result.errors[0].exception_class) == ("wave.Error", TaskFailed)
    assert "wave" not in sys.modules


def test_an_async_task_gets_its_context_and_signals_are_sent(database):
    heard = []

    def listen(signal, task_result, **_):
        heard.append((signal, task_result.id, task_result.status))

    sent = {signals.task_enqueued: "READY", signals.task_started: "RUNNING", signals.task_finished: "SUCCESSFUL"}
    for signal in sent:
        signal.connect(listen)  # weakly, so until the test ends
    result = asyncio.run(introduce.using(priority=-7).aenqueue("hello"))
    claim(database, result)
    claim(database, result)
    work(database, result)
    assert asyncio.run(introduce.aget_result(result.id)).return_value == [
        "hello",
        result.id,
        2,
        "RUNNING",
        ["hello"],
        -7,
    ]
    assert heard == [(signal, result.id, status) for signal, status in sent.items()]


def test_the_traceback_of_an_async_task_begins_with_its_function(database):
    claim(database, result := introduce.enqueue(""))
    work(database, result)
    assert result.errors[0].exception_class is ZeroDivisionError
    assert result.errors[0].traceback.splitlines()[1].endswith("in introduce")


@pytest.mark.parametrize("args", [(), (uuid4(),), (float("nan"),)])
def test_what_a_worker_would_refuse_is_not_enqueued(database, args):
    before = database.query("select count(*) from task")
    with pytest.raises(TypeError):
        total.enqueue(*args)
    assert database.query("select count(*) from task") == before


def test_a_task_that_was_not_deployed_says_what_to_type(database):
    with pytest.raises(WrongArgument, match=f"definitions apply --app {django_rig.__name__}"):
        framework.task(undeployed).enqueue()


def test_only_the_whole_id_of_a_django_task_has_a_result(database):
    known = total.enqueue(1).id
    with Tasks(database.url) as tasks:
        others = [tasks.submit(add, 1), tasks.submit("hello")]
    for unknown in ("", "no id\0", known[:-1], uuid4().hex, *others):
        with pytest.raises(exceptions.TaskResultDoesNotExist):
            total.get_result(unknown)
    with pytest.raises(exceptions.TaskResultMismatch):
        fail.get_result(known)


def test_an_unknown_option_is_refused():
    with configured(schedule="@daily"), pytest.raises(ImproperlyConfigured, match="no option 'schedule'"):
        total.get_backend()


def test_a_process_that_has_not_imported_the_task_reads_its_result(database, tmp_path):
    (tmp_path / "mail.py").write_text(f"from {PACKAGE} import task\n@task\ndef send(to): pass\n")
    definition = {"mail-send": {"function": "mail:send"}}
    with Tasks(database.url) as tasks:
        tasks.apply(of_tables(definition))
        task_id = tasks.submit("mail-send", '{"call": {"args": ["Ada"]}}')
    program = f"""
from django.conf import settings
settings.configure(TASKS={settings.TASKS!r})
from {PACKAGE} import default_task_backend
result = default_task_backend.get_result({task_id!r})
print(result.task.module_path, *result.args)"""
    assert subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True) == "mail.send Ada\n"


@pytest.mark.ci
def test_nothing_else_imports_django():
    program = """
import sys, rmqcluster.cli.main, rmqcluster.tasks.worker.warm, rmqcluster.tasks.client
print([name for name in sys.modules if name.partition(".")[0] in ("django", "django_tasks", "asgiref")])"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "[]\n"


def test_a_backend_whose_options_would_be_ignored_is_refused(database):
    with pytest.raises(ImproperlyConfigured, match="declared for TASKS\\['patient'\\]"):
        fail.using(backend="default").enqueue("builtin")
    same = {**settings.TASKS, "twin": settings.TASKS["patient"]}
    with override_settings(TASKS=same):
        assert fail.using(backend="twin").enqueue("builtin").status == "READY"
