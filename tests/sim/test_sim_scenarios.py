"""Named schedules beside the random ones: each is one sentence of what must be survived."""

from collections.abc import Callable, Sequence
from itertools import permutations
from unittest.mock import patch

import pytest

from rmqcluster.cluster.core.model import BrokerPhase, Policy, Stage
from tests.sim import judge
from tests.sim.brokers import Cluster, Db, SimDisk
from tests.sim.kernel import Fiber, Violation
from tests.sim.process import SimProcess
from tests.sim.run import converge
from tests.sim.scenarios_rig import COLD_START_SECONDS, new_world, running_cluster
from tests.sim.world import World

WHOLE_AFTER_HANG_SECONDS = 60.0
PAST_THE_CLAIM_SECONDS = Policy().claim_seconds + 10.0
LOCAL_READS = ("volume.read", "broker.state")
SAMPLE = 7  # `make test` takes every seventh case, and the release suite all
# Neighbouring steps often differ in nothing but a fraction of a second; `make test-slow` runs those too.
STEPS = pytest.mark.parametrize(
    ("every", "stride"),
    [
        pytest.param(False, SAMPLE, id="sample"),
        pytest.param(False, 1, id="distinct", marks=pytest.mark.slow),
        pytest.param(True, 1, id="every", marks=pytest.mark.slow),
    ],
)


def founder_of_a_quiet_start() -> tuple[str, int]:
    """Who founds when nothing goes wrong, and how many port calls it makes until it is a member."""
    world = new_world()
    while not (done := [p for p in world.processes.values() if is_member(world, p.node)]):
        world.kernel.run_until(world.kernel.now + 0.05)
    return done[0].node, done[0].calls


def calls_of_a_quiet_start(seconds: float) -> list[tuple[str, int, str]]:
    """Each port call: whose it is, in which event, and its name."""
    calls, step = [], SimProcess.step

    def record(process: SimProcess, call: str) -> None:
        calls.append((process.node, process.world.kernel.events, call))
        step(process, call)

    with patch.object(SimProcess, "step", record):
        new_world().kernel.run_until(seconds)
    return calls


def places_to_die(node: str, count: int, every: bool) -> list[int]:
    """Among its first port calls. A process that dies before a local read leaves the same as one that dies after it."""
    calls = [call for whose, _, call in calls_of_a_quiet_start(COLD_START_SECONDS) if whose == node]
    return [number for number in range(1, count) if every or calls[number - 1] not in LOCAL_READS]


def is_member(world: World, node: str) -> bool:
    marker = world.disks[node].marker
    return marker is not None and marker.stage is Stage.MEMBER


def strike_at_call(node: str, call: int, strike: Callable[[World], None]) -> World:
    """A cold start in which something happens at that port call of that node's first process."""
    world = new_world()
    world.kernel.at(0.001, lambda: world.processes[node].plan(call, lambda: strike(world)))
    world.kernel.run_until(COLD_START_SECONDS)
    return world


def each(cases: Sequence[int], run: Callable[[int], None]) -> None:
    """Run every case; tell which of them failed, and how."""
    assert cases, "there is no case to run"
    failed = []
    for case in cases:
        try:
            run(case)
        except Violation as found:
            failed.append(f"{case}: {found}")

    assert not failed, "\n".join(failed)


def test_quiet_cold_start() -> None:
    """Three blank nodes started together are one provisioned cluster within seconds (L1)."""
    assert converge(running_cluster()) == 0.0


@pytest.mark.parametrize("size", [1, 3, 5])
def test_sizes(size: int) -> None:
    """One, three and five nodes form (L1)."""
    world = new_world(size=size, start_at=(0.0,) * size)
    world.kernel.run_until(COLD_START_SECONDS)

    assert judge.missing(world) == ""


def test_a_majority_is_enough() -> None:
    """Two of three found and serve; the third joins when it comes (L1)."""
    world = new_world(start_at=(0.0, 0.0, 90.0))
    world.kernel.run_until(60.0)
    served = [c for c in world.clusters if c.stamp]

    assert [len(c.members) for c in served] == [2]
    converge(world)


def test_one_of_three_waits() -> None:
    """One node alone never founds, however long it waits (S1)."""
    world = new_world(start_at=(0.0, 1000.0, 1000.0))
    world.kernel.run_until(400.0)

    assert world.clusters == []


def test_redis_late() -> None:
    """Blank nodes wait for a late Redis and then form (L1)."""
    world = new_world(redis_from=60.0)
    world.kernel.run_until(59.0)
    assert world.clusters == []
    world.kernel.run_until(60.0 + COLD_START_SECONDS)

    assert judge.missing(world) == ""


@pytest.mark.ci
@STEPS
def test_founder_killed_at_each_port_call(every: bool, stride: int) -> None:
    """A founder that dies at any step of its founding leaves something that heals (S1, L2)."""
    node, calls = founder_of_a_quiet_start()

    def killed(call: int) -> None:
        def strike(world: World) -> None:
            world.start_later(node, 8.0)
            world.processes[node].kill_here()

        converge(strike_at_call(node, call, strike))

    each(places_to_die(node, calls + 20, every)[::stride], killed)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("broker_too", "stride"),
    [(True, SAMPLE), pytest.param(True, 1, marks=pytest.mark.slow), pytest.param(False, 1, marks=pytest.mark.slow)],
)
def test_founder_paused_at_each_port_call(broker_too: bool, stride: int) -> None:
    """A founder paused at any step, who wakes after another took over, founds no second cluster (S1, S12)."""
    node, calls = founder_of_a_quiet_start()

    def paused(call: int) -> None:
        converge(
            strike_at_call(
                node, call, lambda world: world.processes[node].stop_here(PAST_THE_CLAIM_SECONDS, broker_too)
            )
        )

    each(range(1, calls + 20, stride), paused)


@pytest.mark.ci
@STEPS
def test_joiner_killed_at_each_port_call(every: bool, stride: int) -> None:
    """A joiner that dies at any step joins again, ghost or not (B11)."""
    founder, calls = founder_of_a_quiet_start()
    node = next(n for n in new_world().names if n != founder)

    def killed(call: int) -> None:
        def strike(world: World) -> None:
            world.start_later(node, 3.0)
            world.processes[node].kill_here()

        converge(strike_at_call(node, call, strike))

    each(places_to_die(node, calls + 20, every)[::stride], killed)


@pytest.mark.ci
@pytest.mark.parametrize("down_seconds", [0.0, 4.0])
@STEPS
def test_redis_emptied_at_each_step_of_the_cold_start(down_seconds: float, every: bool, stride: int) -> None:
    """Redis flushed, or restarted empty, between any two events of a cold start: one cluster (S1, C2, C3)."""
    quiet = new_world()
    quiet.kernel.run_until(12.0)
    noticing = {event for _, event, call in calls_of_a_quiet_start(12.0) if call.startswith("store.")}

    def emptied(event: int) -> None:
        world = new_world()

        def strike() -> None:
            world.state.available = down_seconds == 0.0
            world.flush()
            world.kernel.after(down_seconds, lambda: setattr(world.state, "available", True))

        world.kernel.interrupt = (event, strike)
        world.kernel.run_until(COLD_START_SECONDS)
        converge(world)

    each((range(1, quiet.kernel.events) if every else sorted(noticing))[::stride], emptied)


@pytest.mark.ci
@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
@pytest.mark.parametrize("gap_seconds", [0.0, 7.0, 40.0])
def test_all_down_and_up_in_any_order(order: tuple[int, ...], gap_seconds: float) -> None:
    """All three killed and started again one after the other, Redis empty: the old cluster, not a new one (B4)."""
    world = running_cluster()
    world.flush()
    for process in list(world.processes.values()):
        process.kill()
    for place, index in enumerate(order):
        world.start_later(world.names[index], place * gap_seconds)
    world.kernel.run_until(world.kernel.now + 2 * gap_seconds + 1.0)
    converge(world)

    assert len({d.marker.cluster_id for d in world.disks.values() if d.marker}) == 1


def test_blank_node_first_while_the_others_hold_data() -> None:
    """A wiped node up first, Redis empty, the others with data later: it founds nothing and is replaced (A12, S4)."""
    world = running_cluster()
    for process in list(world.processes.values()):
        process.kill()
    world.flush()
    world.wipe(world.names[0], broker_only=False)
    world.start(world.names[0])
    world.kernel.run_until(world.kernel.now + 60.0)
    assert world.disks[world.names[0]].db is None
    assert len(world.clusters) == 1
    converge(world)

    assert world.checker.acts.counts["forget"] == 1
    assert world.operator.asked == {}
    assert set(world.clusters[0].members) == set(world.names)


@pytest.mark.ci
@pytest.mark.parametrize("broker_only", [False, True])
def test_wiped_master_is_held(broker_only: bool) -> None:
    """The master comes back with an empty disk: it is held, another becomes master (S4)."""
    world = running_cluster()
    master = world.state.master
    assert master is not None
    world.processes[master].kill()
    world.wipe(master, broker_only)
    world.start_later(master, 5.0)
    world.kernel.run_until(world.kernel.now + 6.0)
    converge(world)

    assert world.state.master not in (None, master)


@pytest.mark.ci
@pytest.mark.parametrize("stride", [SAMPLE, pytest.param(1, marks=pytest.mark.slow)])
def test_master_dies_while_others_join(stride: int) -> None:
    """The master is killed at any quarter second while the third node joins through it (A11, E8)."""

    def killed(quarter: int) -> None:
        world = new_world(start_at=(0.0, 0.0, 15.0))
        world.kernel.run_until(15.0 + quarter / 4)
        master = world.state.master
        assert master is not None
        world.processes[master].kill()
        world.start_later(master, 3.0)
        world.kernel.run_until(60.0)
        converge(world)

    each(range(0, 40, stride), killed)


def test_second_volume_under_one_name_is_refused() -> None:
    """A second supervisor with the same name and another volume ends with code 76, the first stays (A9)."""
    world = running_cluster()
    twin = world.start_twin(world.names[1])
    world.kernel.run_until(world.kernel.now + 40.0)

    assert twin.exit_code == 76
    assert not world.processes[world.names[1]].dead
    world.twins.clear()
    converge(world)


def test_operator_keeps_the_second_volume_that_joined_a_founding() -> None:
    """Of two volumes under one name the one that a founding counts on stays, not what is left of an older founding."""
    world = new_world(start_at=(0.0, 100.0, 100.0))
    name = world.names[1]
    world.disks[name].db = Db(name, Cluster("gone", None))
    twin = world.start_twin(name)
    while twin.broker.phase is not BrokerPhase.READY:
        world.kernel.run_until(world.kernel.now + 0.05)
    assert not world.checker.committed
    world.heal()

    assert world.disks[name] is twin.disk
    converge(world)


@pytest.mark.parametrize("since", [0.0, COLD_START_SECONDS])
def test_one_blank_node_too_many_is_held(since: float) -> None:
    """Beside a founding as beside a whole cluster, one blank node more than expected stays out, with words."""
    world = new_world()
    world.kernel.run_until(since)
    world.twins.append(SimProcess(world, "rabbit@a1", SimDisk("rabbit@a1"), "a1#1"))
    world.kernel.run_until(since + COLD_START_SECONDS)
    words = [str(p.agent.snapshot.decision.held or "") for p in world.running() if p.agent.snapshot]

    assert [len(c.members) for c in world.clusters] == [3]
    assert [one.startswith("NO PLACE") for one in sorted(words)] == [False, False, False, True]


@pytest.mark.parametrize("locks", [True, False])
def test_restart_within_the_ttl(locks: bool) -> None:
    """A node that is back before its heartbeat expired is no twin, and needs nobody's reset (A9, B15)."""
    world = running_cluster(locks=locks)
    node = world.names[2]
    for _ in range(4):
        world.processes[node].kill()
        world.kernel.run_until(world.kernel.now + 0.3)
        world.start(node)
        world.kernel.run_until(world.kernel.now + 3.0)
    before = world.disks[node].db
    converge(world)

    assert world.disks[node].db is before


def test_nodes_with_data_need_no_redis() -> None:
    """Redis gone for good: all nodes with data start and serve (S3, B1)."""
    world = running_cluster()
    world.state.available = False
    for process in list(world.processes.values()):
        process.kill()
    for node in world.names:
        world.start(node)
    world.kernel.run_until(world.kernel.now + 30.0)

    assert [p.broker.phase for p in world.processes.values()] == [BrokerPhase.READY] * 3


@pytest.mark.ci
def test_one_of_three_back_from_a_power_cut_waits_for_company() -> None:
    """One node alone after a power cut keeps trying and never forms alone; with a second one it serves (B6)."""
    world = running_cluster()
    for process in list(world.processes.values()):
        process.kill()
    world.start(world.names[0])
    world.kernel.run_until(world.kernel.now + 720.0)
    assert world.processes[world.names[0]].broker.phase is not BrokerPhase.READY
    world.start(world.names[1])
    world.kernel.run_until(world.kernel.now + 60.0)

    assert world.processes[world.names[0]].broker.phase is BrokerPhase.READY


def test_two_of_three_serve_after_a_power_cut_of_all() -> None:
    """Mnesia waits for the third forever; after a minute the one with the newest disk loads the tables (B5)."""
    world = running_cluster()
    for process in list(world.processes.values()):
        process.kill()
    for node in world.names[:2]:
        world.start(node)
    world.kernel.run_until(world.kernel.now + 50.0)
    assert {world.processes[n].broker.phase for n in world.names[:2]} == {BrokerPhase.STARTING}
    world.kernel.run_until(world.kernel.now + 60.0)

    assert {world.processes[n].broker.phase for n in world.names[:2]} == {BrokerPhase.READY}


def test_the_last_of_those_that_died_one_after_the_other_loads_its_tables_at_once() -> None:
    """Mnesia notes each end as it happens: only members that died at the same instant wait for all (B5)."""
    world = running_cluster()
    for node in world.names:
        world.processes[node].kill()
        world.kernel.run_until(world.kernel.now + 0.3)
    for node in world.names[1:]:
        world.start(node)
    world.kernel.run_until(world.kernel.now + 20.0)

    assert {world.processes[n].broker.phase for n in world.names[1:]} == {BrokerPhase.READY}


def test_a_member_that_stood_still_until_a_power_cut_may_load_the_tables() -> None:
    """Nothing was committed without it: the others still took it for running, and waited for it (B5, S8)."""
    world = running_cluster()
    first, _, lost = world.names
    world.processes[first].stop_for(100.0, broker_too=True)
    world.kernel.run_until(world.kernel.now + 40.0)
    for node in world.names:
        world.processes[node].kill()
    for node in world.names:
        if node != lost:
            world.start(node)
    world.kernel.run_until(world.kernel.now + 120.0)

    assert world.processes[first].broker.phase is BrokerPhase.READY


def test_a_member_whose_application_was_stopped_is_restarted() -> None:
    """An operator typed `stop_app`: within a minute that member serves again, and the others never stopped."""
    world = running_cluster()
    brokers = [world.processes[n].broker for n in world.names]
    runs = [one.run for one in brokers]
    brokers[0].strike("stop_app")
    world.kernel.run_until(world.kernel.now + 60.0)

    assert brokers[0].phase is BrokerPhase.READY
    assert [one.run for one in brokers[1:]] == runs[1:]


def test_a_minority_pauses_and_comes_back() -> None:
    """Cut off, one member stops RabbitMQ and keeps its machine; it serves again when it sees the others (D1)."""
    world = running_cluster()
    alone = world.processes[world.names[0]].broker
    world._cut(frozenset({alone.name}))
    world.kernel.run_until(world.kernel.now + 40.0)
    assert alone.phase is BrokerPhase.STARTING
    world._cut(frozenset())
    converge(world)


def test_stop_of_one_member_moves_the_labels() -> None:
    """A member stopped by SIGTERM leaves at once, and the master moves if it was the one (section 6, E8)."""
    world = running_cluster()
    master = world.state.master
    assert master is not None
    world.processes[master].agent.request_stop()
    world.kernel.run_until(world.kernel.now + 12.0)

    assert world.processes[master].exit_code == 0
    assert master not in world.state.members
    assert world.state.master in world.state.members


def test_master_moves_within_the_ttl() -> None:
    """The master dies with its supervisor: the label moves within TTL and two seconds more (L3)."""
    world = running_cluster()
    master = world.state.master
    assert master is not None
    world.processes[master].kill()
    died_at = world.kernel.now
    while world.state.master == master:
        world.kernel.run_until(world.kernel.now + 0.1)

    assert world.kernel.now - died_at <= world.policy.ttl_seconds + 2.0


@pytest.mark.ci
@pytest.mark.parametrize("minutes", [5, pytest.param(60, marks=pytest.mark.slow)])
def test_redis_back_after_an_hour_judges_nobody(minutes: int) -> None:
    """Redis returns empty after up to an hour: all members register again, nobody is removed or restarted (C1, E7)."""
    world = running_cluster()
    brokers = {n: p.broker.ready_at for n, p in world.processes.items()}
    world.state.available = False
    world.kernel.run_until(world.kernel.now + 60.0 * minutes)
    world.flush()
    world.state.available = True
    world.kernel.run_until(world.kernel.now + 30.0)

    assert judge.missing(world) == ""
    assert brokers == {n: p.broker.ready_at for n, p in world.processes.items()}


@pytest.mark.parametrize("size", [2, 3])
def test_a_member_that_hung_is_reunited_with_the_others(size: int) -> None:
    """Mnesia stays apart after a hang, though the connections are back: the smaller side boots again (L2)."""
    world = running_cluster(size=size, start_at=(0.0,) * size)
    world.processes[world.names[0]].stop_for(40.0, broker_too=True)
    world.kernel.run_until(world.kernel.now + 41.0)

    assert converge(world) < WHOLE_AFTER_HANG_SECONDS


def test_a_pause_that_is_ended_early_holds_up_no_boot_and_no_long_act() -> None:
    """No fault of a schedule outlasts the healing, whatever was under way when it struck."""
    world = running_cluster()
    world.processes["rabbit@n1"].kill()
    process = world.start("rabbit@n1")
    assert process is not None
    while process.broker.phase is not BrokerPhase.STARTING:
        world.kernel.run_until(world.kernel.now + 0.1)
    done: list[float] = []
    Fiber(world.kernel, lambda: done.append(world.kernel.now), process.may_run)
    process.stop_for(100.0, broker_too=True)
    world.kernel.run_until(world.kernel.now + 5.0)
    assert not done

    process.go_on()
    world.kernel.run_until(world.kernel.now + 20.0)
    assert done
    assert process.broker.phase is BrokerPhase.READY


@pytest.mark.parametrize(("seconds", "is_survived"), [(20.0, True), (PAST_THE_CLAIM_SECONDS, False)])
def test_a_founding_outlasts_a_stall_of_redis_as_long_as_its_claim(seconds, is_survived):
    world = new_world()

    def founded():
        return {broker.state().cluster_id for broker in world.brokers()} - {None}

    while not founded():
        world.kernel.run_until(world.kernel.now + 0.1)
    first = founded()
    world.state.available = False
    world.kernel.run_until(world.kernel.now + seconds)
    world.state.available = True
    world.kernel.run_until(world.kernel.now + COLD_START_SECONDS)

    assert (founded() == first) is is_survived
    converge(world)
