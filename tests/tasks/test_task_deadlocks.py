"""Tasks that wait for tasks: when that is a deadlock, and what the waiting client and `explain` make of it."""
# ruff: noqa: F811 - fixtures

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from threading import Event

import pytest

from rmqcluster.tasks import AsyncTasks, Deadlock, StillRunning, Tasks, subtasks
from rmqcluster.tasks.deadlocks import WaitingTask, WorkerSlots, deadlocked
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import Abilities
from rmqcluster.tasks.protocol.control import RUNNING, CurrentTask
from rmqcluster.tasks.scheduling.housekeeping import Upkeep
from rmqcluster.tasks.storage.database import connect
from rmqcluster.tasks.storage.roles import ApplicationRole, provide
from tests.support.application_rig import SECONDS, filled, finish, server, tasks, url_of  # noqa: F401
from tests.support.common import wait_until

DEFINITIONS = {
    one.name: one
    for one in (
        Definition("parent", "run"),
        Definition("child", "run"),
        Definition("big", "run", tier="large"),
        Definition("single", "run", most_at_once=1),
        Definition("function", function="jobs:f"),
        Definition("shared", function="jobs:f", concurrency=2),
    )
}
WORKER = WorkerSlots("w", "small", 2, Abilities(frozenset({"jobs:f"}), words=frozenset({"concurrency"})))
IDLE = WorkerSlots("idle", "small", 1, Abilities())


def waiter(task, *unstarted, name="parent", worker="w", running=(), ends_at=100.0):
    return WaitingTask(task, name, worker, frozenset(unstarted), frozenset(running), ends_at)


def sharing(count, awaited):
    return [waiter(task, awaited, name="shared") for task in "abcd"[:count]]


def spread(slots, awaited):
    return [replace(task, slot=slot) for task, slot in zip(sharing(len(slots), awaited), slots, strict=True)]


A, B = waiter("a", "child"), waiter("b", "child")
CASES = {
    "every slot": ([A, B], [WORKER], "ab"),
    "the first timeout is first": ([A, replace(B, ends_at=1.0)], [WORKER], "ba"),
    "a slot is free, or its task works": ([A], [WORKER], ""),
    "another worker": ([A, B], [WORKER, IDLE], ""),
    "no worker is known": ([A, B], [], ""),
    "the other does not have the function": ([waiter(task, "function") for task in "ab"], [WORKER, IDLE], "ab"),
    "a worker of its tier may come": ([A, waiter("b", "big")], [WORKER], ""),
    "one awaited task runs": ([A, waiter("b", "child", running="x")], [WORKER], ""),
    "a chain": ([waiter("a", running="b"), B], [WORKER], "ab"),
    "each other": ([waiter("a", running="b"), waiter("b", running="a")], [WORKER, IDLE], "ab"),
    "a bystander": (
        [waiter("a", "function"), waiter("b", "function"), waiter("c", worker="idle", running="a", ends_at=1.0)],
        [WORKER, IDLE],
        "ab",
    ),
    "most_at_once": ([waiter("a", "single", name="single")], [WORKER], "a"),
    "two that would fit into one shared slot": (sharing(2, "child"), [WORKER], ""),
    "three in two shared slots": (sharing(3, "child"), [WORKER], "abc"),
    "two in the same shared slot": (spread("11", "child"), [WORKER], ""),
    "two in two shared slots": (spread("12", "child"), [WORKER], "ab"),
    "one has not named its slot": (spread(["1", ""], "child"), [WORKER], ""),
    "a free seat in each slot": (spread("12", "shared"), [WORKER], ""),
    "a free seat": (sharing(3, "shared"), [WORKER], ""),
    "no free seat": (sharing(4, "shared"), [WORKER], "abcd"),
}


@pytest.mark.parametrize("case", CASES)
def test_only_tasks_that_block_each_other_are_in_a_deadlock(case):
    waiting, workers, expected = CASES[case]
    assert "".join(task.id for task in deadlocked(waiting, workers, DEFINITIONS)) == expected


@pytest.fixture
def family(tasks, filled, monkeypatch):
    """Two parents that hold the two slots, an older task that waits, and a child of each."""
    monkeypatch.setattr(subtasks, "REPEAT_SECONDS", 0.05)
    monkeypatch.setattr(subtasks, "CONFIRM_SECONDS", 0.3)
    tasks.apply([DEFINITIONS["parent"], DEFINITIONS["child"]])
    parents = tasks.map("parent", ["", ""])
    filled.query("update task set state = 'running', attempt = 1, worker = 'w'")
    filled.query("update scheduler set until = now() + interval '1 hour'")
    filled.query("insert into worker values ('w', 'w', 'worker1', 'small', 2, 2, '', now() + interval '1 hour')")
    tasks.submit("parent")
    return parents, tasks.map("child", ["", ""])


def wait_in(parent, client, child, timeout):
    RUNNING.set(CurrentTask(parent, 1, "", "parent"))
    return client.result(child, timeout)


@pytest.mark.ci
def test_the_wait_with_the_first_timeout_gives_way_and_the_other_goes_on(family, tasks, filled, monkeypatch):
    parents, children = family
    provide(filled.url, ApplicationRole("waiter", "p"), Event())
    filled.query("revoke all on task_wait from waiter")  # as an earlier release has left the role
    with Tasks(url_of(filled, "waiter", "p")) as client, ThreadPoolExecutor() as pool:
        assert "waits for its turn" in client.explain(children[0])
        provide(filled.url, None, Event())
        monkeypatch.setattr(subtasks, "CONFIRM_SECONDS", SECONDS)
        patient = pool.submit(wait_in, parents[0], client, children[0], None)
        try:
            wait_until(lambda: f"waits for the task {children[0]}" in client.explain(parents[0]), SECONDS, "the wait")
            first = pool.submit(wait_in, parents[1], client, children[1], SECONDS)
            wait_until(lambda: "waits: deadlock: tasks of parent" in client.explain(children[0]), SECONDS, "explain")
            assert "deadlock" in client.explain(parents[0])
            with closing(connect(filled.url, "leader")) as connection:
                Upkeep(connection, 30).tick(None)
            line = tasks.rows("select definition from task where state = 'waiting' order by ready_at")
            assert [row["definition"] for row in line] == ["child", "child", "parent"]
            monkeypatch.setattr(subtasks, "CONFIRM_SECONDS", 0.3)
            with pytest.raises(Deadlock, match=r"^tasks of parent wait for tasks of child") as raised:
                first.result()
        finally:
            finish(filled, children)
        assert (raised.value.tasks, patient.result()) == ([children[1]], b"")


def test_tasks_that_would_fit_into_one_shared_slot_but_hold_two_are_in_a_deadlock(family, tasks, filled, monkeypatch):
    parents, children = family
    tasks.apply([replace(DEFINITIONS["shared"], name="parent")])
    with ThreadPoolExecutor() as pool:
        first = pool.submit(wait_in, parents[0], tasks, children[0], SECONDS / 2)
        wait_until(lambda: "waits for the task" in tasks.explain(parents[0]), SECONDS, "the wait")
        monkeypatch.setattr(subtasks, "SLOT_ID", "another", raising=False)
        other = pool.submit(wait_in, parents[1], tasks, children[1], SECONDS)
        error = first.exception()
        finish(filled, children)
        assert (type(error), other.result()) == (Deadlock, b"")


def test_a_wait_that_could_end_lasts_until_its_timeout(family, tasks):
    parents, children = family
    with ThreadPoolExecutor() as pool:
        error = pool.submit(wait_in, parents[0], tasks, children[0], 0.8).exception()
    assert (type(error), "waits for its turn" in str(error)) == (StillRunning, True)


def test_the_waits_of_an_async_executable_count_together(family, filled, monkeypatch):
    parents, children = family
    filled.query("update worker set slots = 1")
    monkeypatch.setenv("RMQCLUSTER_TASK_ID", parents[0])
    monkeypatch.setenv("RMQCLUSTER_TASK_ATTEMPT", "1")

    async def main():
        async with AsyncTasks(filled.url) as client:
            return await asyncio.gather(*(client.result(one, SECONDS) for one in children), return_exceptions=True)

    assert [type(error) for error in asyncio.run(main())] == [Deadlock, Deadlock]
