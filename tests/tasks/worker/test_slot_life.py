"""An application's life in a slot: hooks, retries, the time limit, and the end of its processes."""

import json
import shutil
from contextlib import closing
from datetime import timedelta

import pytest

from rmqcluster.tasks import RetryIn, current_task, on_task_failure, on_task_start
from rmqcluster.tasks.protocol.messages import Limits
from rmqcluster.tasks.worker.home import IDLE_SECONDS
from tests.support.common import PATIENCE_SECONDS, doubling, wait_until
from tests.support.jobs import JOBS_DIRECTORY
from tests.support.slot_rig import Caller, project

TOKEN = "canary-of-the-env-file"


def started(place, **options):
    shutil.copyfile(JOBS_DIRECTORY / "life_jobs.py", place / "jobs.py")
    return Caller(place, environment={"RECORD": str(place / "record"), "TOKEN": TOKEN}, **options)


@pytest.fixture(scope="module")
def caller():
    with project() as place, closing((found := started(place)).slots):
        yield found


@pytest.fixture
def notes(caller):
    """What is noted from now on, in a slot without a process for tasks."""
    caller.run(caller.script("true"))
    record = caller.record()
    return lambda: [line for line in record.read_text().splitlines() if not line.startswith("exit")]


@pytest.mark.ci
@pytest.mark.parametrize("name", ["plain", "later"])
def test_hooks_surround_each_task(caller, notes, name):
    """The process stays, although its hook has left an asyncio task and the loop has a thread."""
    first, second = caller.value(name, key="k"), caller.value(name)
    assert first["pid"] == second["pid"]
    attempt = second["task"]["attempt"] - 1
    assert first["task"] == {"id": "call", "attempt": attempt, "key": "k", "name": "job", "try_number": 1}
    assert caller.run(name, ["final"]).error == "DoNotRetry: no"
    failure = ["logged task job failed: DoNotRetry", "failure DoNotRetry"]
    assert notes() == ["process", *["start job", "end"] * 2, "start job", *failure, "end"]
    assert caller.value(name, failures=2)["task"]["try_number"] == 3


def test_only_a_hook_before_the_function_fails_the_task(caller, notes):
    assert caller.run("plain", key="bad start").error == "OSError: in a hook"
    ended = caller.run("plain", key="bad end")
    assert (ended.error, "task_end failed after the task" in ended.log) == ("", True)


@pytest.mark.parametrize(
    ("payload", "is_final", "retry_seconds"),
    [
        (["final"], True, None),
        (["later"], False, 90),
        (["stop"], False, None),
        (["set"], True, None),
        ({"unknown": 1}, True, None),
        (b"no JSON", True, None),
    ],
    ids=str,
)
def test_what_a_failure_says_about_retries(caller, notes, payload, is_final, retry_seconds):
    result = caller.run("plain", payload)
    assert (result.raised, result.again, result.is_final, result.retry_seconds) == (
        True,
        False,
        is_final,
        retry_seconds,
    )
    assert json.loads(result.output).keys() == {"type", "message", "traceback"}


def test_postponing_is_no_failure(caller, notes):
    assert caller.run("plain", ["postpone"]).again
    assert notes() == ["process", "start job", "end"]


def test_a_failure_is_in_the_log_once_and_masked(caller, notes):
    """The application's own handler writes there, too."""
    result = caller.run("plain", ["tell"])
    assert (result.error, result.log.count("Traceback"), result.log[:4]) == ("ValueError: ***", 1, "***\n")
    assert TOKEN not in f"{result.log}{result.output}"


def run_past_limit(caller, name, how):
    """The result of a function that had gone to sleep when its time ran out."""
    for seconds in doubling(0.4):
        caller.record()
        result = caller.run(name, [how], Limits(wall_seconds=seconds))
        if result.log.startswith("asleep"):
            break
    assert result.error == f"ran for longer than {seconds:g} s"
    return result


@pytest.mark.parametrize(("name", "how"), [("hang", "obeys"), ("wait", "waits"), ("wait", "blocks")])
def test_the_time_limit_is_an_exception_first(caller, notes, name, how):
    result = run_past_limit(caller, name, how)
    assert not result.is_final
    assert (notes()[2], notes()[-2:]) == ("interrupted", ["failure TimeLimitExceeded", "end"])
    assert "sleep(600)" in result.log


@pytest.mark.slow
def test_a_function_that_goes_on_is_killed(caller, notes):
    result = run_past_limit(caller, "hang", "stubborn")
    assert (result.exit_code < 0, notes()[-1]) == (True, "interrupted")


def test_a_function_that_handles_sigterm_gets_that(caller, notes):
    run_past_limit(caller, "hang", "handles")
    assert notes()[-1] == "SIGTERM"


@pytest.mark.parametrize(("name", "how", "last"), [("plain", "thread", "thread"), ("later", "stray", "finally")])
def test_what_a_task_leaves_is_ended_in_order(caller, notes, name, how, last):
    """What the imports own stays for the next process."""
    pid = caller.value(name, [how])["pid"]
    assert (caller.place / "record").read_text().splitlines()[-2:] == [last, f"exit {pid}"]
    assert caller.value(name)["scratch"]


@pytest.mark.parametrize("how", ["stuck", "crash at exit"])
def test_the_end_of_its_process_cannot_fail_a_task(caller, notes, how):
    """The wait for the thread is longer than the time limit."""
    limits = Limits(wall_seconds=0.7)
    wait_until(lambda: not caller.run("plain", limits=limits).error, PATIENCE_SECONDS, "its process has started")
    assert caller.value("plain", [how], limits)["pid"]


@pytest.mark.ci
def test_idle_processes_end_in_order():
    """Parked or not; after their time, and when the worker stops."""
    with project() as place:
        with closing((caller := started(place, idle_seconds=0.5)).slots):
            record = caller.record()
            pids = [caller.value("plain", definition=name)["pid"] for name in "ab"]
            wait_until(
                lambda: all(f"exit {pid}" in record.read_text() for pid in pids),
                0.9 * IDLE_SECONDS,
                "they have ended, and not by the default limit",
            )
            pids = [caller.value("plain", definition=name)["pid"] for name in "ab"]
        assert all(f"exit {pid}" in record.read_text() for pid in pids)


def test_mistakes_are_refused_where_they_are_made():
    assert (current_task(), RetryIn(timedelta(minutes=1)).seconds) == (None, 60)
    for seconds in (-1, float("nan"), float("inf"), "5"):
        with pytest.raises((TypeError, ValueError), match="RetryIn takes"):
            RetryIn(seconds)
    with pytest.raises(TypeError, match=r"@on_task_failure needs a function like `def <lambda>\(task, error\)`"):
        on_task_failure(lambda error: None)
    with pytest.raises(TypeError, match="@on_task_start needs"):
        on_task_start("text")
