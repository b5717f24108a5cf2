"""Damaged files and stalled disks: a member is rebuilt or stopped only on evidence, and if the others can spare it."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.control import guards
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.operate.losses import losses
from tests.sim import judge
from tests.sim.operations_rig import follower, held, holder, is_back, lose_disk, run, run_until, running_cluster
from tests.sim.run import converge


def damage(world, *nodes):
    for node in nodes:
        world.disks[node].db.damaged = True
        world.processes[node].broker.crash("killed")
    run(world, 30.0)


def test_it_keeps_its_data_until_the_operator_replaces_it():
    world = running_cluster()
    node = follower(world)
    assert not world.operator.ask(OperationKind.REPLACE, node)
    damage(world, node)
    run(world, 90.0)
    assert world.disks[node].db.is_member

    assert world.operator.ask(OperationKind.REPLACE, node)
    converge(world)

    assert world.checker.acts.aside == [node]


def test_no_member_is_replaced_while_a_majority_cannot_boot():
    world = running_cluster()
    damage(world, *world.names[:2])

    assert not any(world.operator.ask(OperationKind.REPLACE, node) for node in world.names)


def test_a_boot_that_succeeds_after_the_request_keeps_the_member():
    world = running_cluster()
    node = follower(world)
    damage(world, node)
    run_until(world, lambda: world.processes[node].broker.phase == "starting")
    data = world.disks[node].db
    data.damaged = False

    assert world.operator.ask(OperationKind.REPLACE, node)
    converge(world)

    assert world.disks[node].db is data


@pytest.mark.ci
@pytest.mark.parametrize("victim", ["subject", "holder", "redis"])
@pytest.mark.parametrize("moment", ["requested", "forgotten", "moved aside"])
def test_an_interrupted_replacement_can_be_finished(victim, moment):
    world = running_cluster()
    node = follower(world)
    damage(world, node)
    data = world.disks[node].db
    reached = {
        "requested": lambda: True,
        "forgotten": lambda: not data.is_member,
        "moved aside": lambda: world.checker.acts.aside,
    }
    assert world.operator.ask(OperationKind.REPLACE, node)
    run_until(world, reached[moment])
    if victim == "redis":
        world.flush()
    else:
        process = world.processes[node] if victim == "subject" else holder(world)
        process.kill()
        world.start_later(process.node, 3.0)
    run(world, 90.0)
    if data.is_member:
        assert world.operator.ask(OperationKind.REPLACE, node)
    elif "rejoin" in held(world, node):
        assert world.operator.ask(OperationKind.REJOIN, node)
    converge(world)

    assert world.checker.acts.aside == [node]


def restart_damaged(world, node, kind="kill_shortened"):
    world.processes[node].kill()
    world.damage(node, kind)
    world.start_later(node, 1.0)


@pytest.mark.parametrize("kind", ["kill_shortened", "kill_damaged"])
def test_it_is_rebuilt_by_itself_once_and_then_held(kind):
    world = running_cluster()
    node = follower(world)
    restart_damaged(world, node, kind)
    run_until(world, lambda: world.checker.acts.aside and not judge.missing(world))

    restart_damaged(world, node, kind)
    run(world, 60.0)
    assert "is suspect" in held(world, node)
    assert world.checker.acts.aside == [node]

    assert world.operator.ask(OperationKind.REPLACE, node)
    run_until(world, lambda: len(world.checker.acts.aside) == 2 and not judge.missing(world))


def kill_during_rebuild(world, node, moment):
    """Damage files so that only a boot notices, and kill the supervisor at this moment of the automatic rebuild."""
    data = world.disks[node].db
    restart_damaged(world, node, "kill_damaged")
    run_until(world, lambda: world.state.operation is not None and world.state.operation.subject == node)
    if moment == "forgotten":
        run_until(world, lambda: not data.is_member)
    world.processes[node].kill()
    assert world.disks[node].db is data


@pytest.mark.parametrize(
    ("moment", "down_seconds", "meanwhile"),
    [
        ("requested", 1.0, "nothing"),
        ("requested", 20.0, "nothing"),
        ("forgotten", 20.0, "nothing"),
        ("forgotten", 20.0, "the lease moves"),
        ("forgotten", 20.0, "Redis is emptied"),
    ],
)
def test_a_rebuild_continues_after_a_restart_of_its_supervisor(moment, down_seconds, meanwhile):
    world = running_cluster()
    node = follower(world)
    kill_during_rebuild(world, node, moment)
    if meanwhile == "the lease moves":
        holder(world).stop_for(25.0, broker_too=False)
    elif meanwhile == "Redis is emptied":
        world.flush()
    world.start_later(node, down_seconds)

    run_until(world, lambda: world.checker.acts.aside and not judge.missing(world))

    assert world.checker.acts.aside == [node]
    assert world.disks[node].was_rebuilt
    assert not world.disks[node].marker.damage


def test_a_member_whose_good_disk_returns_too_late_can_rejoin_at_once():
    world = running_cluster()
    node = follower(world)
    good_disk = replace(world.disks[node])
    lose_disk(world, node)
    run_until(world, lambda: not good_disk.db.is_member)
    world.processes[node].kill()
    world.disks[node] = good_disk
    world.start_later(node, 20.0)
    run(world, 60.0)
    assert f"rejoin {node}" in held(world, node)
    assert not world.checker.acts.aside

    assert world.operator.ask(OperationKind.REJOIN, node)
    run_until(world, lambda: world.checker.acts.aside and not judge.missing(world))


def test_a_rebuild_that_runs_out_of_room_blocks_nothing_and_continues_later():
    world = running_cluster()
    node = follower(world)
    kill_during_rebuild(world, node, "forgotten")
    world.disks[node].has_room = False
    world.start_later(node, 20.0)
    run(world, 60.0)
    assert world.state.operation is None
    assert not world.checker.acts.aside

    world.disks[node].has_room = True
    world.processes[node].agent.file_watch.step()
    run_until(world, lambda: world.checker.acts.aside and not judge.missing(world))


def test_files_that_were_repaired_in_time_boot_and_no_longer_count_as_damaged():
    world = running_cluster()
    node = follower(world)
    world.operator.pause(600)
    restart_damaged(world, node, "kill_damaged")
    run_until(world, lambda: world.disks[node].marker.damage)
    world.processes[node].kill()
    world.disks[node].db.damaged = False

    world.start(node)
    run_until(world, lambda: is_back(world, node))
    converge(world)

    assert not world.checker.acts.aside
    assert not world.disks[node].marker.damage


@pytest.mark.parametrize("obstacle", ["no room", "pause"])
def test_a_rebuild_waits_until_its_obstacle_is_gone(obstacle):
    world = running_cluster()
    node = follower(world)
    world.disks[node].has_room = obstacle != "no room"
    if obstacle == "pause":
        world.operator.pause(600)
    restart_damaged(world, node)
    run(world, 60.0)
    assert world.disks[node].db.is_member
    assert not world.checker.acts.aside

    world.disks[node].has_room = True
    world.processes[node].agent.file_watch.step()
    world.operator.resume()
    run_until(world, lambda: world.checker.acts.aside)


def test_the_only_copy_of_a_queue_is_not_given_up():
    world = running_cluster(classic_queue=True)
    node = world.clusters[0].queues["plain"].leader
    restart_damaged(world, node)
    run(world, 90.0)

    assert "only its disk holds / plain" in held(world, node)
    view = holder(world).agent.snapshot.observation.store
    assert losses(None, view, frozenset({node})).dying == ("/ plain",)
    assert not world.checker.acts.aside


def test_a_hold_outlasts_other_operations_and_is_in_the_history_once():
    world = running_cluster(classic_queue=True)
    node = world.clusters[0].queues["plain"].leader
    restart_damaged(world, node)
    run(world, 90.0)

    assert world.operator.ask(OperationKind.REBALANCE)
    waits = []
    for _ in range(200):
        run(world, 0.1)
        view = holder(world).agent.snapshot.observation.store
        assert guards.accept(view, node) is None
        waits.append(guards.accept_must_wait(view, node))

    assert (any(waits), waits[-1]) == (True, False)
    [event] = [event for event in world.state.events if event.kind == "held"]
    assert "only its disk holds / plain" in event.text

    del world.clusters[0].queues["plain"]
    run_until(world, lambda: world.checker.acts.aside)


def test_a_damaged_majority_is_held():
    world = running_cluster()
    for node in world.names[:2]:
        restart_damaged(world, node)
    run(world, 90.0)

    assert all(f"recover --from {world.names[2]}" in held(world, node) for node in world.names[:2])
    assert not world.checker.acts.aside


@pytest.mark.parametrize("kind", ["kill_shortened", "kill_damaged"])
def test_a_cluster_of_one_boots_when_the_operator_accepts_its_files(kind):
    world = running_cluster(size=1, start_at=(0.0,))
    [node] = world.names
    data = world.disks[node].db
    restart_damaged(world, node, kind)
    run(world, 40.0)
    assert f"accept {node}" in held(world, node)
    data.damaged = False

    assert world.operator.ask(OperationKind.ACCEPT, node)
    converge(world)

    assert world.disks[node].db is data


def test_files_that_another_version_cannot_read_are_not_damaged():
    world = running_cluster()
    node = follower(world)
    restart_damaged(world, node, "kill_damaged")
    world.disks[node].marker = replace(world.disks[node].marker, version="3.10.7")
    run(world, 90.0)

    assert len(world.processes[node].agent.broker_exits()) > 3
    assert not world.checker.acts.aside


def test_a_member_whose_disk_hangs_gives_way_and_returns():
    world = running_cluster()
    stalled = holder(world)
    world.stall(stalled.node, 100.0)
    run(world, 30.0)
    assert stalled.broker.phase == "down"
    assert holder(world) is not stalled
    run(world, 60.0)
    assert stalled.broker.phase == "down"

    converge(world)

    assert not world.checker.acts.aside


@pytest.mark.parametrize("reason", ["it is brief", "all stall", "a member is down", "pause", "no Redis"])
def test_no_broker_is_stopped_for_its_disk_if(reason):
    world = running_cluster()
    node, second, third = world.names
    if reason == "all stall":
        world.stall(second, 58.0)
        world.stall(third, 58.0)
    elif reason == "a member is down":
        world.processes[second].kill()
        run(world, 20.0)
    elif reason == "pause":
        world.operator.pause(600)
    elif reason == "no Redis":
        world.state.available = False
    world.stall(node, 18.0 if reason == "it is brief" else 60.0)
    run(world, 80.0)

    assert world.processes[node].agent.memory.broker_stops == 0
