"""Async tasks that share a slot: what stays their own, and what befalls all of them."""

import json
import os
import signal
from contextlib import chdir, closing

import pytest

from rmqcluster.base.process.procfs import identify
from rmqcluster.tasks import task
from rmqcluster.tasks.protocol.lifecycle import overdue
from rmqcluster.tasks.protocol.messages import Limits
from rmqcluster.tasks.worker.watch import CLEANUP_SECONDS
from tests.support.common import PATIENCE_SECONDS, doubling, wait_until
from tests.support.shared_slot_rig import Sharers
from tests.support.slot_rig import MIB, project

pytestmark = pytest.mark.ci


@pytest.fixture(scope="module")
def one_slot():
    with project() as place, closing((sharers := Sharers(place)).slots):
        yield sharers


@pytest.fixture
def sharers(one_slot, request):
    one_slot.definition = request.node.name
    return one_slot


def test_a_hundred_run_at_once_in_one_loop_each_with_its_own_result_and_log(sharers):
    tickets = [sharers.start(others=100) for _ in range(100)]
    results = sharers.results(*tickets)
    values = [json.loads(result.output) for result in results]
    assert [value["attempt"] for value in values] == [ticket.attempt for ticket in tickets]
    assert len({(value["pid"], value["loop"], value["starts"]) for value in [*values, sharers.value()]}) == 1
    assert values[0]["starts"] == 1
    for ticket, result in zip(tickets, results, strict=True):
        assert result.log == f"before {ticket.attempt}\nWARNING shop: after {ticket.attempt}\nthread {ticket.attempt}\n"


def test_large_payloads_do_not_block_the_worker_or_the_slot(sharers):
    tickets = [sharers.start(others=10, text="x" * 1_000_000) for _ in range(10)]
    assert [json.loads(result.output)["size"] for result in sharers.results(*tickets)] == [1_000_000] * 10


def test_an_exception_is_one_tasks_outcome(sharers):
    tickets = [sharers.start(what, others=6) for what in ("raise", "exit", "postpone", "final", "later", "meet")]
    results = sharers.results(*tickets)
    assert [(result.error, result.again, result.is_final, result.retry_seconds) for result in results] == [
        ("ValueError: no", False, False, None),
        ("SystemExit: 2", False, False, None),
        ("Postpone", True, False, None),
        ("DoNotRetry: never", False, True, None),
        ("RetryIn: asked for another try in 7 s", False, False, 7),
        ("", False, False, None),
    ]
    assert results[0].raised
    assert {result.is_shared_failure for result in results} == {False}
    assert "Traceback" in results[0].log


def test_a_cancelled_task_cleans_up_and_the_others_go_on(sharers):
    record, cancelled, other = sharers.begin("hang", "wait")
    sharers.slots.end(cancelled)
    [result] = sharers.results(cancelled)
    assert (result.error, record.read_text().count("finally")) == ("ended by an order", 1)
    assert result.log.startswith(f"before {cancelled.attempt}\n")
    record.write_text("go ")
    assert sharers.results(other)[0].error == ""


def test_a_task_may_be_cancelled_before_it_has_begun(sharers):
    sharers.slots.end(ticket := sharers.start("hang"))
    assert sharers.results(ticket)[0].error == "ended by an order"


def test_each_task_has_its_own_wall_time(sharers):
    record, *_ = sharers.begin()
    for seconds in doubling(0.3):
        limits = Limits(wall_seconds=seconds)
        record.write_text("")
        [before] = sharers.results(sharers.start(limits=limits))
        [hung] = sharers.results(sharers.start("hang", limits, record=str(record)))
        [after] = sharers.results(sharers.start(limits=limits))
        if "begun" in record.read_text() and overdue(seconds) not in (before.error, after.error):
            break
    assert (hung.error, record.read_text().split()) == (f"ran for longer than {seconds:g} s", ["begun", "finally"])
    assert "TimeLimitExceeded" in hung.log
    assert json.loads(before.output)["pid"] == json.loads(after.output)["pid"]


def test_processor_time_counts_while_a_task_runs(sharers):
    limits = Limits(cpu_seconds=0.2)
    pid = sharers.value(limits=limits)["pid"]
    assert (
        sharers.results(sharers.start("spin", limits))[0].error == "its process used more than 0.2 s of processor time"
    )
    assert sharers.value(limits=limits)["pid"] == pid


def test_a_blocked_loop_ends_the_process_and_costs_only_those_that_had_begun_a_try(sharers):
    record, other = sharers.begin("hang")
    blocker = sharers.start("block", record=str(record))
    wait_until(lambda: record.read_text().count("begun") == 2, PATIENCE_SECONDS, "the blocker")
    late = sharers.start()
    sharers.slots.end(blocker)
    results = sharers.results(blocker, other, late)
    assert [result.again for result in results] == [False, False, True]
    assert results[0].error == "ended by an order"
    assert "task call did not end in time" in results[1].error
    assert results[1].is_shared_failure
    assert sharers.value()["starts"] == 1


@pytest.mark.parametrize(
    ("what", "words"), [("crash", "exit code 3"), ("grow", f"used more than {64 * MIB} bytes of memory")]
)
def test_what_ends_the_process_fails_all_its_tasks(sharers, what, words):
    tickets = [sharers.start(one, Limits(64 * MIB), others=2) for one in ("hang", what)]
    for ticket, result in zip(tickets, sharers.results(*tickets), strict=True):
        assert (result.error, result.again) == (f"the process of 2 tasks has ended: {words}", False)
        assert result.log.startswith(f"before {ticket.attempt}\n")
        assert ("last words" in result.log) == (what == "crash")
        assert result.is_shared_failure
    assert sharers.value(limits=Limits(64 * MIB))["starts"] == 1


@pytest.mark.parametrize(
    ("what", "limits", "is_shared"),
    [
        ("stall", Limits(wall_seconds=0.5), True),
        ("spin", Limits(cpu_seconds=0.2), True),
        pytest.param("hang", Limits(wall_seconds=10), False, marks=pytest.mark.slow),  # long, for a busy machine
    ],
)
@pytest.mark.proves("T4")
def test_a_limit_is_a_shared_failure_if_another_task_may_have_used_it_up(sharers, what, limits, is_shared):
    neighbour, _ = sharers.results(*(sharers.start(act, limits, others=2) for act in ("hang", what)))
    assert (bool(neighbour.error), neighbour.is_shared_failure) == (True, is_shared)


def test_a_crash_is_a_tasks_own_failure_only_if_its_process_has_had_no_other(sharers):
    assert sharers.results(sharers.start("crash"))[0].is_shared_failure is False
    sharers.value()
    assert sharers.results(sharers.start("crash"))[0].is_shared_failure


def test_a_secret_is_masked_and_read_for_each_task(sharers):
    assert sharers.results(sharers.start(secrets=("token",)))[0].again
    for value in ("first-value", "second-value"):
        (sharers.place / "secrets" / "token").write_text(value)
        [result] = sharers.results(sharers.start("leak", secrets=("token",)))
        assert (result.error, "-value" in result.log, "***\n" in result.log) == ("ValueError: ***", False, True)


def test_other_tasks_get_the_slot_but_never_the_process(sharers):
    pids = [sharers.value()["pid"], sharers.value(function="plain", concurrency=1), sharers.value()["pid"]]
    sharers.definition = "other"
    assert len({*pids, sharers.value()["pid"]}) == 4
    assert not any(identify(pid) for pid in pids)


def test_a_function_that_is_missing_or_not_async_does_not_run(sharers):
    [missing] = sharers.results(sharers.start(function="missing"))
    assert (missing.error, missing.again) == ("this worker has no function shared_jobs:missing", True)
    [plain] = sharers.results(sharers.start(function="plain"))
    assert (plain.is_final, "is no async function" in plain.error) == (True, True)
    with pytest.raises(TypeError, match="only an async function can share a slot"):
        task(concurrency=2)(lambda: None)


def test_a_slot_that_is_killed_is_replaced_and_each_task_has_one_result(sharers, monkeypatch):
    monkeypatch.chdir(sharers.place)  # where its successor looks for the module
    pid = sharers.value()["pid"]
    _, *tickets = sharers.begin("hang", "hang")
    os.kill(sharers.slots._running[tickets[0]].process.pid, signal.SIGKILL)
    assert {(result.error, result.again, result.is_shared_failure) for result in sharers.results(*tickets)} == {
        ("the process that ran it has ended", False, True)
    }
    wait_until(lambda: not identify(pid), PATIENCE_SECONDS, "the end of their process")
    assert [result.error for result in sharers.results(*(sharers.start(others=3) for _ in range(3)))] == [""] * 3


def test_the_tasks_of_a_slot_know_it_by_an_id_that_no_other_slot_has(sharers):
    with project() as place, closing((other := Sharers(place)).slots):
        assert sharers.value()["slot"] == sharers.value()["slot"] != other.value()["slot"]


def test_a_slow_import_after_the_loss_of_a_slot_does_not_count_against_the_next_task():
    for seconds in doubling(1):
        with project() as place, closing((sharers := Sharers(place)).slots):
            _, ticket = sharers.begin("hang")
            with (place / "shared_jobs.py").open("a") as module:
                module.write(f"time.sleep({seconds + CLEANUP_SECONDS + 0.2})\n")
            with chdir(place):
                os.kill(sharers.slots._running[ticket].process.pid, signal.SIGKILL)
                sharers.results(ticket)
            [result] = sharers.results(sharers.start(limits=Limits(wall_seconds=seconds)))
        if result.error != overdue(seconds):
            break
    assert not result.error
    assert json.loads(result.output)["starts"] == 1


def test_closing_ends_the_tasks_in_order():
    with project() as place, closing((sharers := Sharers(place)).slots):
        record, *tickets = sharers.begin("hang", "hang")
        sharers.slots.close()
        assert [result.error for result in sharers.results(*tickets)] == ["ended by an order"] * 2
        assert record.read_text().count("finally") == 2
