"""`FakeTasks` and `FakeAsyncTasks`, as an application's tests use them."""

# ruff: noqa: F811 - fixtures
import asyncio
import inspect
from datetime import UTC, datetime
from decimal import Decimal

import pytest

from rmqcluster.tasks import (
    AsyncTasks,
    ConfigurationError,
    DoNotRetry,
    OperationRefused,
    Postpone,
    StillRunning,
    TaskFailed,
    Tasks,
    WrongArgument,
    current_task,
    task,
)
from rmqcluster.tasks.testing import FakeAsyncTasks, FakeTasks
from tests.tasks.invoices import (
    ID,
    Invoice,
    bill,
    zone,  # noqa: F401 - a fixture
)


@task
async def who():
    await asyncio.sleep(0)
    return current_task().id, current_task().key


@task(retries=2)
def fail(how):
    if how == "result":
        return object()
    raise {"plain": KeyError, "final": DoNotRetry, "later": Postpone}[how]("no")


@pytest.mark.parametrize(("double", "real"), [(FakeTasks, Tasks), (FakeAsyncTasks, AsyncTasks)])
def test_the_signatures_are_those_of_the_real_client(double, real):
    def shape(method):
        parameters = inspect.signature(method).parameters.values()
        return inspect.iscoroutinefunction(method), [(p.name, p.kind, p.default) for p in parameters]

    names = ["__init__", *(name for name in vars(real) if not name.startswith("_"))]
    assert [shape(getattr(double, name)) for name in names] == [shape(getattr(real, name)) for name in names]


def test_tasks_are_recorded_and_run_on_request():
    with FakeTasks() as tasks:
        first = tasks.submit(bill, ID, items=("a", "b"), key="k", priority="high", connection=object())
        [recorded] = tasks.submitted
        assert (recorded.id, recorded.function, recorded.key, recorded.priority) == (first, bill, "k", "high")
        assert recorded.arguments == {"order": ID, "items": ("a", "b")}
        assert tasks.outcome(first).state == "waiting"
        second, cancelled = tasks.submit(who, key="x"), tasks.submit(who)
        tasks.cancel(cancelled)
        assert tasks.run() == [Invoice(ID, Decimal(2)), (second, "x")]
        assert (tasks.run(), tasks.result(first, 1).total, recorded.attempts) == ([], 2, 1)
        assert tasks.wait(cancelled, 1).state == "cancelled"
        again = tasks.retry(cancelled)
        assert list(tasks.as_completed([again, again], 1)) == [(again, (again, ""))]
    assert current_task() is None


def test_a_task_that_a_task_submits_runs_too():
    tasks = FakeTasks()
    tasks.submit(task(lambda: bool(tasks.submit(bill, ID))))
    assert tasks.run() == [True, Invoice(ID, Decimal(0))]


def test_it_refuses_what_the_real_client_refuses():
    tasks = FakeTasks()
    first = tasks.submit(bill, ID, key="k")
    assert tasks.submit(bill, ID, key="k") == first
    for call, error, words in (
        (lambda: tasks.submit(bill, 8, key="k"), OperationRefused, "another payload"),
        (lambda: tasks.submit(bill), TypeError, "missing a required argument"),
        (lambda: tasks.map(bill, [ID, object()]), TypeError, "cannot be sent"),
        (lambda: tasks.map(bill, [ID, bytes(2**20)]), ConfigurationError, "the payload has"),
        (lambda: tasks.submit(bill, ID, priority="urgent"), ConfigurationError, "no priority"),
        (lambda: tasks.result("f" * 32, 1), WrongArgument, "no task begins"),
        (lambda: tasks.retry(first), OperationRefused, "is waiting"),
        (lambda: tasks.rows("select 1"), OperationRefused, "FakeTasks has no database"),
    ):
        with pytest.raises(error, match=words):
            call()
    assert len(tasks.submitted) == 1


@pytest.mark.parametrize(
    ("how", "kind", "attempts"),
    [("plain", "KeyError", 3), ("final", "DoNotRetry", 1), ("result", "TypeError", 1), ("later", "Postpone", 103)],
)
def test_a_failure_is_retried_as_its_definition_says(how, kind, attempts):
    tasks = FakeTasks()
    failed = tasks.submit(fail, how)
    with pytest.raises(TaskFailed) as raised:
        tasks.run()
    assert (raised.value.type, tasks.submitted[0].attempts) == (kind, attempts)
    assert tasks.gather([failed], 1, return_exceptions=True) == [raised.value]
    assert tasks.outcome(failed).error.startswith(f"{kind}: ")


def test_a_name_runs_once_its_function_is_registered():
    tasks = FakeTasks()
    named = tasks.submit("bill", "[7]")
    assert tasks.run() == []
    with pytest.raises(StillRunning, match="register"):
        tasks.result(named, 1)
    tasks.register(bill)
    assert (tasks.submitted[0].arguments, tasks.result(named, 1)) == ({"order": 7}, Invoice(7, Decimal(0)))


def test_with_asyncio():
    async def main():
        async with FakeAsyncTasks() as tasks:
            ids = [*await tasks.map(bill, [ID]), await tasks.submit(who)]
            assert await tasks.gather(ids, 1) == [Invoice(ID, Decimal(0)), (ids[1], "")]
            assert [done async for done, _ in tasks.as_completed(ids, 1)] == ids
            failed = await tasks.submit(fail, "final")
            assert [error.task for error in await tasks.run(return_exceptions=True)] == [failed]
            assert (await tasks.wait(await tasks.retry(failed), 1)).state == "failed"
            with pytest.raises(OperationRefused, match="has no database"):
                await tasks.look(failed)
        blocking = FakeTasks()
        assert blocking.result(blocking.submit(who, key="k"), 1)[1] == "k"

    asyncio.run(main())


@pytest.mark.parametrize("option", ["not_before", "deadline"])
def test_a_naive_time_is_refused_where_the_local_zone_is_not_utc(zone, option):
    tasks, aware = FakeTasks(), datetime(2030, 1, 1, tzinfo=UTC)
    naive = {option: aware.replace(tzinfo=None)}
    zone("UTC0")
    tasks.submit(who, **naive)
    zone("EST5")
    tasks.submit(who, **{option: aware})
    tasks.submit(who, **{option: datetime.max})  # noqa: DTZ901
    with pytest.raises(ConfigurationError, match=f"{option}= has no time zone"):
        tasks.map(bill, [ID], **naive)
    assert len(tasks.submitted) == 3
