"""Each kind of hold has advice that ends in HEALTHY. Those of damaged and lost disks have files of their own."""

import ast
import re
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.cluster import rules
from rmqcluster.cluster.core.model import BrokerPhase, Marker, Stage
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.remarks import HoldKind
from tests.sim.adoption_rig import hand_made
from tests.sim.advice_rig import await_hold, status
from tests.sim.brokers import Cluster, Db, SimDisk
from tests.sim.commands import SimCommands
from tests.sim.holds_rig import (
    N1,
    N2,
    N3,
    NEW,
    both_stores,
    ends,
    kill,
    mount,
    restart,
    start,
    verbs,
)
from tests.sim.operations_rig import NOTICE_SECONDS, is_back, lose_disk, run, run_until, running_cluster
from tests.sim.scenarios_rig import new_world

ON_A_REAL_CLUSTER = {HoldKind.COOKIE: "test_a_member_with_another_cookie_joins_as_advised"}


def test_every_kind_of_hold_has_a_test():
    real_tests = (Path(__file__).parents[1] / "integration" / "test_cluster_holds.py").read_text()
    sources = "".join(path.read_text() for path in Path(rules.__file__).parent.glob("*.py"))
    scenarios = "".join(path.read_text() for path in Path(__file__).parent.glob("test_sim_holds*.py"))
    simulated = {HoldKind[name] for name in re.findall(r"^@ends\(HoldKind\.(\w+)\)", scenarios, re.MULTILINE)}

    assert simulated | ON_A_REAL_CLUSTER.keys() == set(HoldKind) - {HoldKind.OTHER}
    assert all(f"def {name}(" in real_tests for name in ON_A_REAL_CLUSTER.values())
    calls = (node for node in ast.walk(ast.parse(sources)) if isinstance(node, ast.Call))
    holds = [ast.unparse(call) for call in calls if ast.unparse(call.func) == "holding"]
    assert holds
    assert [hold for hold in holds if not re.search(r"HoldKind\.(?!OTHER)|kind\)$", hold)] == [], "a hold needs a kind"


# Volumes and names that do not belong


def forget(world, node):
    kill(world, node)
    run(world, NOTICE_SECONDS)
    assert world.operator.ask(OperationKind.FORGET, node)
    run_until(world, lambda: world.state.operation is None)


def add_node(world, disk=None):
    """It is to take the place of the third."""
    world.names[2] = NEW
    world.disks[NEW] = disk or SimDisk(NEW)
    world.hosts[NEW] = f"host of {NEW}"
    start(world, NEW)


def stop(world, node):
    world.processes[node].agent.request_stop()
    world.processes[node].loop.wake()


@ends(HoldKind.FORGOTTEN)
@pytest.mark.parametrize("how", ["forgotten", "half forgotten", "retired"])
def test_a_member_that_is_no_longer_listed(heal, how):
    world = running_cluster()
    forget(world, N3)
    if how == "half forgotten":
        world.clusters[0].queues["q0"].voters.add(N3)
    if how == "retired":
        world.disks[N3].marker = replace(world.disks[N3].marker, members=(N1, N2))
    start(world, N3)

    assert heal(world) == [f"rejoin {N3}"]


@ends(HoldKind.FORGOTTEN)
def test_a_forgotten_member_whose_place_is_taken(heal):
    world = running_cluster()
    forget(world, N3)
    add_node(world)
    run(world, NOTICE_SECONDS)
    start(world, N3)

    assert heal(world, {"stop it": lambda: stop(world, N3)}) == ["stop it"]


@ends(HoldKind.NO_PLACE)
@pytest.mark.parametrize("replaces", [True, False])
def test_a_node_without_a_place(heal, replaces):
    world = running_cluster()
    if replaces:
        kill(world, N3)
    add_node(world)
    world.names[2] = NEW if replaces else N3
    by_hand = {} if replaces else {"stop it": lambda: stop(world, NEW)}

    assert heal(world, by_hand, decline=("replace",)) == [f"forget {N3}" if replaces else "stop it"]


@ends(HoldKind.JOINS_LATER)
@pytest.mark.parametrize("returns", [True, False])
def test_two_nodes_that_would_join_while_one_member_of_three_is_down(heal, returns):
    world = new_world(size=5, start_at=(0.0, 0.0, 0.0, 3 * NOTICE_SECONDS, 3 * NOTICE_SECONDS))
    run(world, 2 * NOTICE_SECONDS)
    kill(world, N3)
    run(world, NOTICE_SECONDS)

    def start_a_blank_one():
        world.wipe(N3, broker_only=False)
        start(world, N3)

    if returns:
        assert verbs(heal(world, {f"bring {N3} back": lambda: start(world, N3)})) == ["bring"]
    else:
        assert verbs(heal(world, {"start 1 more": start_a_blank_one}, decline=("replace",))) == ["forget", "start"]


@ends(HoldKind.JOINS_LATER)
def test_a_waiting_node_is_no_reason_to_forget_a_member_that_was_lost_just_now(heal):
    world = new_world(size=5, start_at=(0.0, 0.0, 0.0, 2 * NOTICE_SECONDS + 10, 2 * NOTICE_SECONDS + 10))
    run(world, 2 * NOTICE_SECONDS)
    kill(world, N3)
    await_hold(world, HoldKind.JOINS_LATER)

    assert not [line for line in status(world).to_do[0] if "forget" in line]
    assert verbs(heal(world, {f"bring {N3} back": lambda: start(world, N3)})) == ["bring"]


@pytest.mark.ci
@both_stores
@pytest.mark.parametrize("is_half_forgotten", [False, True])
def test_a_rejoin_as_the_fourth_waits_while_one_member_of_three_is_down(version, is_half_forgotten):
    world = running_cluster(version=version)
    forget(world, N3)
    add_node(world)
    run(world, 2 * NOTICE_SECONDS)
    kill(world, N2)
    world.policy = replace(world.policy, size=4)  # for the members that start from now on
    start(world, N3)
    await_hold(world, HoldKind.FORGOTTEN)
    run(world, NOTICE_SECONDS)

    assert world.operator.ask(OperationKind.REJOIN, N3)
    await_hold(world, HoldKind.JOINS_LATER)

    assert world.state.operation is None
    if is_half_forgotten:
        world.clusters[0].queues["q0"].voters.add(N3)
    start(world, N2)
    run_until(world, lambda: is_back(world, N3))


@ends(HoldKind.RENAMED)
@pytest.mark.parametrize("keeps_the_new_name", [True, False])
def test_a_volume_under_another_name(heal, keeps_the_new_name):
    world = running_cluster()
    kill(world, N3)
    add_node(world, SimDisk(NEW, beside=world.disks[N3]))

    def restore_the_name():
        stop(world, NEW)
        world.names[2] = N3
        start(world, N3)

    if keeps_the_new_name:
        assert heal(world) == [f"forget {N3}", f"rejoin {NEW}"]
    else:
        assert verbs(heal(world, {f"start it as {N3}": restore_the_name})) == ["start"]


@ends(HoldKind.FOREIGN)
@pytest.mark.parametrize("is_found", [True, False])
def test_a_volume_of_another_cluster(heal, is_found):
    world = running_cluster()
    good = world.disks[N3]
    other = Cluster("another uid", "f" * 32)
    other.members[N3] = Db(N3, other)
    marker = Marker("f" * 32, Stage.MEMBER, 1, members=tuple(world.names))
    mount(world, N3, SimDisk(N3, other.members[N3], marker, generation=1))
    by_hand = {"mount the volume": lambda: mount(world, N3, good)} if is_found else {}

    assert verbs(heal(world, by_hand)) == ["mount" if is_found else "replace"]


@ends(HoldKind.FOREIGN)
def test_a_sound_disk_returns_after_a_recovery_beside_a_blank_one(heal):
    """Its list of members must not keep the blank one out."""
    world = running_cluster(version="4.3.6")
    kill(world, N2, N3)
    run(world, 90.0)
    assert world.operator.ask(OperationKind.RECOVER, N1)
    run_until(world, lambda: world.checker.recovered, 200.0)
    world.wipe(N3, broker_only=False)
    start(world, N2)
    await_hold(world, HoldKind.FOREIGN)
    start(world, N3)
    run_until(world, lambda: N3 in world.state.members)

    assert heal(world) == [f"replace {N2}"]


# Versions, foundings, joins and adoptions


@ends(HoldKind.VERSION)
def test_an_unsupported_version(heal):
    world = running_cluster(version="4.3.6")
    mount(world, N3, replace(world.disks[N3], version="4.1.3"))

    def go_back():
        mount(world, N3, replace(world.disks[N3], version=None))

    assert verbs(heal(world, {"start it with RabbitMQ 4.3": go_back})) == ["start"]


@ends(HoldKind.SPOILED_FOUNDING)
def test_a_founding_that_holds_strange_things(heal, monkeypatch):
    monkeypatch.setattr(SimCommands, "strange_contents", lambda _: ("user intruder",))
    world = new_world()

    def remove_the_cause():
        monkeypatch.undo()
        restart(world, *(member.node for member in status(world).members if member.held))

    assert verbs(heal(world, {"find what creates that": remove_the_cause})) == ["find"]


@ends(HoldKind.UNPROVEN_JOIN)
def test_a_joiner_whose_peers_died_before_they_confirmed_it(heal):
    world = new_world(version="4.3.6", start_at=(0.0, 0.0, 40.0))
    run(world, 41.0)
    while world.processes[N3].broker.phase is not BrokerPhase.READY:
        run(world, 0.005)
    kill(world, N1, N2)
    world.flush()

    assert verbs(heal(world, {"start the members that are missing": lambda: start(world, N1, N2)})) == ["start"]


@ends(HoldKind.NOT_ADOPTED)
@pytest.mark.parametrize("is_found", [True, False])
def test_a_blank_disk_before_the_adoption(heal, is_found):
    world, cluster = hand_made(1)
    for node in world.names:
        restart(world, node)
        run(world, 40.0)
    good = replace(world.disks[N3])
    lose_disk(world, N3)

    def forget_by_hand():
        del cluster.members[N3]
        world.changed()

    by_hand = {f"forget_cluster_node {N3}": forget_by_hand}
    if is_found:
        by_hand = {"mount its volume": lambda: mount(world, N3, good)}

    assert verbs(heal(world, by_hand)) == (["mount"] if is_found else ["forget_cluster_node", "adopt"])
