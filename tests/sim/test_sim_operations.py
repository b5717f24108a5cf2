"""Named schedules around the operation record: what is replaced, held, taken out, interrupted and refused."""

from collections.abc import Callable

import pytest

from rmqcluster.cluster.core.actions import StartOperation
from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.errors import CommandFailed
from tests.sim import judge
from tests.sim.commands import SimCommands
from tests.sim.kernel import Violation
from tests.sim.operations_rig import (
    NOTICE_SECONDS,
    follower,
    forgotten_while_down_waits_for_a_rejoin,
    held,
    holder,
    is_back,
    lose_disk,
    messages,
    run,
    run_until,
    running_cluster,
)
from tests.sim.process import SimProcess
from tests.sim.run import converge
from tests.sim.world import World

DONE_SECONDS = 40.0
EVERYDAY = ("store.beat", "store.snapshot", "store.record_event", "api.facts", "broker.state", "volume.read")


def test_wiped_member_is_replaced_and_nothing_is_lost() -> None:
    """A disk lost on the same host: forgotten, joined, grown, without an operator, and no message is lost (S4, S8)."""
    world = running_cluster()
    node, before = follower(world), messages(world)
    lose_disk(world, node)
    run_until(world, lambda: is_back(world, node))
    run_until(world, lambda: judge.missing(world) == "")

    assert world.operator.asked == {}
    assert world.checker.acts.counts["forget"] == 1
    assert all(now > before[name] for name, now in messages(world).items())
    converge(world)


@pytest.mark.slow
def test_wiped_on_another_host_waits_for_a_person() -> None:
    """A blank disk on another host is held, whatever time passes, until an operator gives up the old disk (S4)."""
    world = running_cluster()
    node = follower(world)
    lose_disk(world, node, moved=True)
    run(world, 10 * NOTICE_SECONDS)

    assert f"rmqcluster replace {node}" in held(world, node)
    assert "forget" not in world.checker.acts.counts
    assert world.operator.ask(OperationKind.REPLACE, node)
    run_until(world, lambda: is_back(world, node))
    converge(world)


def interrupted_replace(world: World) -> None:
    lose_disk(world, follower(world))


def interrupted_forget(world: World) -> None:
    node = follower(world)
    world.processes[node].kill()
    run(world, NOTICE_SECONDS)
    assert world.operator.ask(OperationKind.FORGET, node)


def interrupted(begin: Callable[[World], None]) -> tuple[World, SimProcess]:
    """A world in which somebody has just begun to carry out an operation."""
    world = running_cluster()
    begin(world)
    run_until(world, lambda: holder(world).agent.memory.held is not None)
    return world, holder(world)


def steps_of(begin: Callable[[World], None]) -> list[int]:
    """Which port calls of the executor, counted from there, do more than read what is read all the time."""
    world, executor = interrupted(begin)
    first, steps, passed = executor.calls, [], executor.step

    def step(call: str) -> None:
        if call not in EVERYDAY:
            steps.append(executor.calls + 1 - first)
        passed(call)

    executor.step = step  # type: ignore[method-assign]
    run_until(world, lambda: world.state.operation is None)
    return steps


@pytest.mark.release
@pytest.mark.parametrize("begin", [interrupted_replace, interrupted_forget], ids=["replace", "forget"])
def test_executor_killed_at_each_step(begin: Callable[[World], None]) -> None:
    """Whoever carries out a replacement or a forget dies at any step of it: it ends well all the same (B10, S5)."""
    failed = []
    for step in steps_of(begin):
        world, executor = interrupted(begin)

        def kill(world: World = world, executor: SimProcess = executor) -> None:
            world.start_later(executor.node, 8.0)
            executor.kill_here()

        executor.plan(executor.calls + step, kill)
        try:
            run(world, DONE_SECONDS)
            converge(world)
        except Violation as found:
            failed.append(f"{step}: {found}")

    assert not failed, "\n".join(failed)


def test_killed_in_maintenance() -> None:
    """A drained member leads nothing; killed and started again it is in maintenance no more (S6)."""
    world = running_cluster()
    node = follower(world)
    assert world.operator.ask(OperationKind.DRAIN, node)
    run_until(world, lambda: world.processes[node].broker.drained)
    run_until(world, lambda: world.state.operation is None)
    run(world, NOTICE_SECONDS)
    assert node not in {queue.leader for queue in world.clusters[0].queues.values()}
    world.processes[node].kill()
    world.start_later(node, 5.0)
    run_until(world, lambda: is_back(world, node))
    run(world, NOTICE_SECONDS)

    assert not world.processes[node].broker.drained
    assert judge.missing(world) == ""


@pytest.mark.parametrize(("all_restart", "told"), [(False, "StartOver"), (True, "refused")])
def test_an_older_copy_of_redis_asks_in_vain(all_restart: bool, told: str) -> None:
    """What was done is not done again, whether or not anybody is left who knows that Redis went back (S12)."""
    world = running_cluster()
    assert world.operator.ask(OperationKind.REBALANCE)
    asked, saved = world.state.operation, world.state.copy()
    run_until(world, lambda: world.state.operation is None)
    for name in world.names if all_restart else ():
        world.processes[name].kill()
        world.start_later(name, 15.0)
    world.restore(saved, 0.0)
    run(world, NOTICE_SECONDS)

    assert asked is not None
    assert [e.kind for e in world.state.events if e.operation == asked.id and e.kind != "operation"] == [told]
    converge(world)


def test_a_flush_does_not_end_what_may_still_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """A command that did not answer holds its record for as long as it runs, also when Redis is emptied (S5)."""

    def no_answer(commands: SimCommands, _seen: object) -> None:
        world.checker.acts.begin(commands._process, "rebalance", "")
        raise CommandFailed("no answer in time", timed_out=True)

    world = running_cluster()
    monkeypatch.setattr(SimCommands, "rebalance", no_answer)
    assert world.operator.ask(OperationKind.REBALANCE)
    asked = world.state.operation
    run(world, 400.0)
    world.flush()
    run(world, NOTICE_SECONDS)

    found = world.state.operation
    assert asked is not None
    assert found is not None
    assert found.id == asked.id
    assert not world.operator.ask(OperationKind.DRAIN, follower(world))

    world.checker.acts.under_way.clear()
    run_until(world, lambda: world.state.operation is None, 10.0)


def test_second_operator_is_refused() -> None:
    """Two people at once: one is served, the other is told to wait, and nothing of his happens (S5)."""
    world = running_cluster()
    one, other = world.names[:2]

    assert world.operator.ask(OperationKind.DRAIN, one)
    assert not world.operator.ask(OperationKind.DRAIN, other)
    run_until(world, lambda: world.state.operation is None)
    assert [b.name for b in world.brokers() if b.drained] == [one]
    assert not world.operator.ask(OperationKind.DRAIN, other)
    converge(world)


def test_pause_stops_what_happens_by_itself() -> None:
    """While paused no wiped member is replaced; resumed, it is (S4)."""
    world = running_cluster()
    node = follower(world)
    world.operator.pause(1e6)
    lose_disk(world, node)
    run(world, 3 * NOTICE_SECONDS)
    assert "forget" not in world.checker.acts.counts
    assert world.state.operation is None
    world.operator.resume()
    run_until(world, lambda: is_back(world, node))
    converge(world)


def test_forgotten_while_down_waits_for_a_rejoin() -> None:
    forgotten_while_down_waits_for_a_rejoin()


@pytest.mark.parametrize(("why", "seconds"), [("uneven leaders", 35.0), ("", 75.0)], ids=["monitor", "operator"])
def test_a_request_that_no_member_can_begin_is_withdrawn(why: str, seconds: float) -> None:
    """All members die before one has claimed the request. Its record would keep `recover` out until its deadline."""
    world = running_cluster()
    survivor = follower(world)
    acts_before = dict(world.checker.acts.counts)
    for process in world.processes.values():
        process.kill()
    request = StartOperation(OperationKind.REBALANCE, "", 300.0, "a test", "", why=why)
    assert world.operator._store.apply(request)
    world.start(survivor)

    run_until(world, lambda: world.state.operation is None, seconds)
    assert world.checker.acts.counts == acts_before


def test_a_broker_that_shuts_down_keeps_other_operations_out_of_an_emptied_redis(monkeypatch) -> None:
    world = running_cluster(heartbeat_seconds=1.0)
    process = world.processes[world.names[0]]
    monkeypatch.setattr(process.broker, "_gone", lambda: None)  # its shutdown takes long
    process.agent.request_stop()
    process.loop.wake()
    run_until(world, lambda: process.broker.phase is BrokerPhase.STOPPING)
    run(world, 0.5)

    world.flush()
    run(world, 3.0)

    assert process.broker.phase is BrokerPhase.STOPPING
    assert (world.state.operation.kind, world.state.operation.subject) == (OperationKind.STOP, process.node)
