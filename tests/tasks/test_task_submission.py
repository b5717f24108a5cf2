"""The options of a submission, and code that changes while tasks wait. PostgreSQL is real."""

import asyncio
import json
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from functools import partial
from itertools import repeat
from uuid import UUID

import psycopg
import pytest

from rmqcluster.tasks import AsyncTasks, ConfigurationError, OperationRefused, Tasks, WrongArgument, task
from rmqcluster.tasks.calls import LATER_OPTIONS, call_of_map
from rmqcluster.tasks.definition import of_tables
from rmqcluster.tasks.protocol import functions, lifecycle, values
from rmqcluster.tasks.protocol.control import CurrentTask
from rmqcluster.tasks.scheduling.housekeeping import Upkeep
from rmqcluster.tasks.storage.database import connect
from rmqcluster.tasks.storage.selection import TaskFilter
from rmqcluster.tasks.testing import FakeTasks
from tests.support.application_rig import SECONDS, add, filled, finish, server, tasks, typed, url_of  # noqa: F401

# ruff: noqa: F811


@dataclass
class Size:
    width: int


def version(parameters, module="shop.jobs", function="resize", options="name='resize'", returns="object"):
    """One version of a function, which returns its arguments."""
    scope = {"__name__": module, "task": task, "Size": Size}
    exec(f"@task({options})\ndef {function}({parameters}) -> {returns}: return repr(locals())", scope)
    return scope[function]


def deployed(tasks, function):
    tasks.apply(of_tables(functions.tables([function])))
    return function


def run(tasks, task_id, function):
    outcome = lifecycle.call(function, tasks.look(task_id)["task"]["payload"], CurrentTask(task_id, 1, "", "resize"))
    return outcome.error or json.loads(outcome.result)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("parameters", "args", "kwargs", "expected"),
    [
        ("x, y, c=0", (1, 2), {"c": 3}, {"x": 1, "y": 2, "c": 3}),
        ("x: Size, b=0", (Size(4),), {}, {"x": Size(4), "b": 0}),
        ("x, **rest", (1,), {"c": 3}, {"x": 1, "rest": {"c": 3}}),
        ("b, a", (1, 2), {}, {"b": 2, "a": 1}),
        ("a, new=0, b=0", (1, 2), {}, {"a": 1, "new": 0, "b": 2}),
    ],
)
def test_arguments_by_position_follow_their_parameters(tasks, filled, parameters, args, kwargs, expected):
    old = deployed(tasks, version("a: Size | int, b=0, c=0"))
    submitted = [tasks.submit(old, *args, **kwargs), *tasks.map(partial(old, *args[:-1], **kwargs), args[-1:])]
    finish(filled, submitted[:1], "failed")
    submitted += [tasks.retry(submitted[0]), tasks.retry(submitted[0])]
    assert [run(tasks, task_id, version(parameters)) for task_id in submitted] == [repr(expected)] * 4


@pytest.mark.parametrize(
    ("parameters", "args", "kwargs"),
    [
        ("a, b=0, z=0", (1,), {"c": 3}),
        ("x, b=0", (), {"a": 1}),
        ("b, c=0", (1, 2), {}),
        ("new=0, a=0, y=0", (1, 2), {}),
        ("a, *, y=0", (1, 2), {}),
    ],
)
def test_no_argument_goes_to_a_parameter_that_was_guessed(tasks, parameters, args, kwargs):
    submitted = tasks.submit(deployed(tasks, version("a, b=0, c=0")), *args, **kwargs)
    assert "does not fit" in str(run(tasks, submitted, version(parameters)))


def test_a_payload_stays_as_earlier_releases_wrote_it_and_an_id_stays_a_uuid(tasks):
    for submitted in (tasks.submit(add, 1, 2), tasks.submit(add, a=1, b=2)):
        assert tasks.look(submitted)["task"]["payload"] == b'{"a":1,"b":2}'
        assert UUID(submitted).version in (7, 8)


def test_a_key_finds_its_task_after_a_renaming(tasks):
    first = tasks.submit(deployed(tasks, version("a, b=0")), 1, key="k")
    assert tasks.submit(version("x, b=0"), 1, key="k") == first
    with pytest.raises(OperationRefused, match="another payload"):
        tasks.submit(version("x, b=0"), True, key="k")


def test_a_function_with_a_fixed_name_may_move(tasks, filled):
    deployed(tasks, version("a"))
    tasks.submit(version("a", "shop.images"), 1)  # the web process is updated first
    deployed(tasks, version("a", "shop.images"))
    deployed(tasks, version("a", "shop.media", "scale"))
    old = version("a", returns="Size")  # as in the old process, the only one of that name
    submitted = tasks.submit(old, 1)
    finish(filled, [submitted], result=values.result_of(old, Size(3)))
    assert tasks.result(submitted, SECONDS) == Size(3)
    for stranger in (version("a", "other.jobs", "shrink"), version("a", "other.jobs", options="")):
        with pytest.raises(WrongArgument, match=r"defined to run shop\.media:scale"):
            tasks.submit(stranger, 1)


def test_a_timedelta_counts_from_the_submission(tasks, filled):
    times = {"not_before": timedelta(minutes=5), "deadline": timedelta(days=200)}

    async def submit_async():
        async with AsyncTasks(filled.url) as client:
            return await client.submit(add, 1, **times)

    with psycopg.connect(filled.url) as connection:
        connection.execute("set timezone = 'Europe/Berlin'")  # begins the transaction
        before = tasks.now()
        ids = [tasks.submit(add, 1, connection=connection, **times)]
    ids += [tasks.submit("hello", **times), *tasks.map(add, [1], **times), asyncio.run(submit_async())]
    for row in (tasks.look(task_id)["task"] for task_id in ids):
        assert before <= row["ready_at"] - times["not_before"] == row["deadline"] - times["deadline"] <= tasks.now()


@pytest.mark.parametrize("given", ["2100-01-01T00:00Z", date(2100, 1, 1), datetime.max.replace(tzinfo=UTC)])
def test_other_forms_of_a_time_can_be_read_back(tasks, given):
    assert tasks.look(tasks.submit(add, 1, deadline=given))["task"]["deadline"].year >= 2099


@pytest.mark.parametrize(
    "options",
    [
        *({name: wrong} for name in ("not_before", "deadline") for wrong in (60, True, "soon", "", [], timedelta.max)),
        *({name: wrong} for name in ("key", "unique_key") for wrong in (7, "", "\0", "\ud800", "k" * 1001)),
        *({"priority": 3}, {"on_commit": "no"}, {"key": "a", "unique_key": "b"}),
        *({"on_commit": True, other: "x"} for other in ("key", "unique_key", "connection")),
    ],
)
def test_a_wrong_option_is_refused_before_any_statement(options):
    with pytest.raises(ConfigurationError):
        FakeTasks().submit(add, 1, **options)


def test_no_argument_is_dropped_in_silence():
    fake, anything = FakeTasks(), version("a, **rest")
    for option in ("priority", "unique_key"):
        with pytest.raises(TypeError, match=f"{option}= is both"):
            fake.submit(anything, 1, **{option: "high"})
    fake.submit(anything.with_options(priority="high"), 1)
    fake.submit(partial(anything, unique_key="mine"), 1)
    fake.submit(anything.with_options(priority="low", unique_key="k"), 1, priority="mine")
    fake.submit(version("unique_key, on_commit"), unique_key=1, on_commit=2)
    assert [(recorded.arguments, recorded.priority, recorded.unique_key) for recorded in fake.submitted] == [
        ({"a": 1}, "high", None),
        ({"a": 1, "unique_key": "mine"}, None, None),
        ({"a": 1, "priority": "mine"}, "low", "k"),
        ({"unique_key": 1, "on_commit": 2}, None, None),
    ]
    with pytest.raises(ConfigurationError, match="have 1 to 3 items"):
        fake.map(add, [1, 2, 3], [1])
    with warnings.catch_warnings(action="error"):
        assert len(fake.map(add, [1, 2, 3], repeat(1))) == 3
    with pytest.warns(RuntimeWarning, match="expire without running"):
        fake.submit(add, 1, not_before=timedelta(2), deadline=timedelta(1))
    with pytest.raises(TypeError, match="no option 'countdown'"):
        fake.submit(add.with_options(countdown=3), 1)
    with pytest.raises(TypeError, match="a key belongs to one task"):
        fake.map(add.with_options(key="k"), [1, 2])


@pytest.mark.parametrize("name", LATER_OPTIONS)
@pytest.mark.parametrize("parameters", ["a, {}", "a, {}=0", "a, *, {}", "a, **rest", "a, {}=0, **rest"])
def test_a_keyword_overrides_a_partial_though_a_later_option_has_its_name(name, parameters):
    fake, fixed = FakeTasks(), partial(version(parameters.format(name)), **{name: "a"})
    fake.submit(fixed, 1, **{name: "b"})
    fake.submit(partial(fixed, 1), **{name: None})
    fake.submit(fixed, 1)
    fake.map(fixed, [1])
    assert [(recorded.arguments, recorded.unique_key) for recorded in fake.submitted] == [
        ({"a": 1, name: value}, None) for value in ("b", None, "a", "a")
    ]


def test_a_keyword_of_map_is_never_an_argument():
    def mapped(function):
        call = call_of_map("ada", function, [[1]], {"on_commit": True})
        return call.on_commit, *map(json.loads, call.payloads)

    assert mapped(partial(version("a, on_commit"), on_commit=2)) == (True, {"a": 1, "on_commit": 2})
    assert mapped(version("a, **rest")) == (True, {"a": 1})
    with pytest.raises(TypeError, match="on_commit= is both"):
        mapped(version("a, on_commit=0"))


@pytest.mark.parametrize("state", ["succeeded", "failed", "cancelled", "expired"])
def test_a_unique_key_is_free_once_its_task_has_ended(tasks, filled, typed, state):
    first = tasks.submit("hello", "Ada", unique_key="k")
    assert typed("submit", "hello", "--payload", "Ada", "--unique-key", "k")[1].strip() == first
    with pytest.raises(OperationRefused, match=f"wait until task {first} has ended"):
        tasks.submit("hello", "Bob", unique_key="k")
    assert first not in (tasks.submit("hello", "Ada", key="k"), tasks.submit(add, 1, unique_key="k"))
    finish(filled, [first], state)
    assert first != tasks.submit("hello", "Bob", unique_key="k") == tasks.submit("hello", "Bob", unique_key="k")


def test_a_retry_keeps_to_its_unique_key(tasks, filled):
    finish(filled, [failed := tasks.submit(add, 1, unique_key="k")], "failed")
    assert tasks.retry(failed) == tasks.submit(add, 1, unique_key="k") == tasks.retry(failed)


def test_a_bulk_retry_starts_one_task_for_each_unique_key(tasks, filled, typed):
    for number, key in enumerate(["a", "a", "b", None]):
        finish(filled, [tasks.submit(add, number, unique_key=key)], "failed")
    said = typed("retry", "--name", "add", "--yes")[1].splitlines()
    assert (said[0], said[-1]) == ("3 tasks to retry", "3 tasks retried")
    assert "left out: 1 task whose unique key" in said[2]
    assert ["--limit shows more" in typed("list", "--limit", limit)[2] for limit in "67"] == [True, False]
    waiting = tasks.rows("select id from task where state = 'waiting' order by payload")
    assert [tasks.look(row["id"])["task"]["unique_key"] for row in waiting] == ["a", "b", None]


@pytest.mark.parametrize(
    ("later_argument", "later_state", "left_out", "rounds"),
    [
        (1, None, {"submitted_again": 1}, [[1], []]),
        (1, "failed", {"submitted_again": 1}, [[1], []]),
        (1, "succeeded", {"submitted_again": 1}, [[]]),
        (2, None, {"key_in_use": 1}, [[2], [1], []]),
        (2, "failed", {"key_in_use": 1}, [[1], [2], []]),
        (2, "succeeded", {}, [[1], []]),
    ],
)
def test_repeated_bulk_retries_run_each_call_once(tasks, filled, later_argument, later_state, left_out, rounds):
    finish(filled, [first := tasks.submit(add, 1, unique_key="k")], "failed")
    later = tasks.submit(add, later_argument, unique_key="k")
    if later_state:
        finish(filled, [later], later_state)
    assert tasks.select_to_retry(TaskFilter(["add"])).left_out == left_out
    for arguments in rounds:
        selected = tasks.select_to_retry(TaskFilter(["add"]))
        assert tasks.retry_selected(selected) == len(selected.ids)
        waiting = tasks.rows("select id, payload from task where state = 'waiting'")
        assert [json.loads(row["payload"])["a"] for row in waiting] == arguments
        finish(filled, [row["id"] for row in waiting])
    assert tasks.outcome(tasks.retry(first)).state == "waiting"


def test_a_bulk_retry_takes_a_task_whose_key_was_freed_but_not_taken(tasks, filled):
    finish(filled, [tasks.submit(add, 1, unique_key="k")], "failed")
    tasks.submit("hello", unique_key="k")
    filled.query("update task_unique_key set is_held = false")  # as a submission that failed halfway leaves it
    assert tasks.retry_selected(tasks.select_to_retry(TaskFilter(["add"]))) == 1


def test_a_cancellation_that_no_scheduler_has_carried_out_is_explained(tasks, filled):
    filled.query("update scheduler set until = now() + interval '1 hour'")
    tasks.cancel(submitted := tasks.submit(add, 1, not_before=timedelta(1)))
    assert "it was cancelled" in tasks.explain(submitted)


def test_the_double_frees_a_unique_key_too():
    fake = FakeTasks()
    assert (first := fake.submit(add, 1, unique_key="k")) == fake.submit(add, 1, unique_key="k")
    fake.run()
    assert fake.submit(add, 1, unique_key="k") != first


def test_applications_that_race_for_a_unique_key_get_one_task(tasks, filled):
    filled.query("create role racer login password 'racer'")
    tasks.grant("racer")
    with Tasks(url_of(filled, "racer", "racer"), connections=8) as client, ThreadPoolExecutor(8) as threads:
        for _ in range(10):
            [winner] = set(threads.map(lambda _: client.submit(add, 1, unique_key="k"), range(8)))
            finish(filled, [winner])
    assert tasks.rows("select count(*) from task") == [{"count": 10}]


def test_a_unique_key_goes_with_a_rollback_and_with_its_task(tasks, filled):
    with psycopg.connect(filled.url) as connection:
        tasks.submit(add, 1, unique_key="k", connection=connection)
        connection.rollback()
    waiting, ended = tasks.submit(add, 2, unique_key="k"), tasks.submit(add, 2, unique_key="other")
    finish(filled, [ended])
    with closing(connect(filled.url, "test")) as connection:
        Upkeep(connection, 0).tick(None)
    assert tasks.rows("select task from task_unique_key") == [{"task": waiting}]


def test_only_a_unique_key_needs_a_newer_scheduler(tasks, filled):
    filled.query("alter table task_unique_key rename to absent")
    try:
        tasks.submit(add, 1)
        with pytest.raises(OperationRefused, match="update them first"):
            tasks.submit(add, 1, unique_key="k")
    finally:
        filled.query("alter table absent rename to task_unique_key")
