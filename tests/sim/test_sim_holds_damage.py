"""The advice for members that are held for damaged files ends in HEALTHY."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.control import plans
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.rules.damage import CHECK_SECONDS
from tests.sim import judge
from tests.sim.advice_rig import status
from tests.sim.brokers import SimDisk
from tests.sim.holds_rig import N1, N2, N3, both_stores, damage, ends, kill, mount, restart, start, verbs
from tests.sim.operations_rig import NOTICE_SECONDS, held, lose_disk, messages, run, run_until, running_cluster
from tests.sim.scenarios_rig import new_world


@ends(HoldKind.DAMAGED)
@both_stores
@pytest.mark.parametrize("obstacle", ["", "it is suspect", "it has the only copy of a queue"])
def test_after_one_of_two_damaged_members_is_accepted_a_queue_needs_the_other(heal, version, obstacle):
    world = running_cluster(version=version, classic_queue=True)
    cluster = world.clusters[0]
    cluster.queues["plain"].leader = N3 if "only copy" in obstacle else N1
    cluster.queues["plain"].voters = {cluster.queues["plain"].leader}
    world.disks[N3].was_rebuilt = "suspect" in obstacle
    confirmed = messages(world)
    damage(world, {N2: ["q0"], N3: ["q1", "q2"]})
    run(world, NOTICE_SECONDS)
    assert "recover --from" in plans.accept(world.processes[N1].agent.snapshot.observation.store, N2, ()).follows[-1]
    assert world.operator.ask(OperationKind.ACCEPT, N2)

    assert heal(world) == [f"accept {N3}"]
    assert all(messages(world)[name] > count for name, count in confirmed.items())
    assert not any(disk.db.broken for disk in world.disks.values())


def five_members_and_two_of_a_queue():
    world = running_cluster(size=5, start_at=(0.0,) * 5, version="4.3.6")
    queue = world.clusters[0].queues["q0"]
    return world, *sorted(queue.voters - {queue.leader})


@ends(HoldKind.DAMAGED)
def test_a_damaged_member_is_needed_by_a_queue_that_it_shares_with_a_wiped_one(heal):
    world, damaged, wiped = five_members_and_two_of_a_queue()
    confirmed = messages(world)
    world.disks[damaged].was_rebuilt = True
    damage(world, {damaged: []})
    run(world, NOTICE_SECONDS)
    lose_disk(world, wiped)
    run(world, NOTICE_SECONDS)

    assert f"mount the good disk of {wiped} again" in held(world, damaged).partition("accept")[0]
    assert heal(world) == [f"accept {damaged}"]
    assert all(messages(world)[name] > count for name, count in confirmed.items())


@ends(HoldKind.DAMAGED)
@pytest.mark.parametrize("are_suspect", [False, True])
def test_of_two_damaged_members_of_one_queue_one_is_accepted_and_the_other_rebuilt(heal, are_suspect):
    world, first, second = five_members_and_two_of_a_queue()
    for node in (first, second):
        world.disks[node].was_rebuilt = are_suspect
    confirmed = messages(world)
    damage(world, {first: [], second: []})
    run(world, NOTICE_SECONDS)

    assert f"follow the advice for {first} first" in held(world, second)
    assert heal(world) == [f"accept {first}", *[f"replace {second}"] * are_suspect]
    assert world.checker.acts.aside == [second]
    assert all(messages(world)[name] > count for name, count in confirmed.items())


@ends(HoldKind.BLANK_DISK)
@both_stores
def test_only_the_disk_of_an_unfinished_join_is_left(heal, version):
    world = new_world(version=version, start_at=(0.0, 0.0, NOTICE_SECONDS))
    run_until(world, lambda: world.disks[N3].db is not None)
    kill(world, N1, N2, N3)
    for node in (N1, N2):
        world.wipe(node, broker_only=True)
    start(world, N1, N2, N3)

    def give_new_volumes():
        kill(world, N1, N2, N3)
        for node in world.names:
            world.wipe(node, broker_only=False)
        start(world, N1, N2, N3)

    assert heal(world, {f"give {N1}, {N2}, {N3} a new volume": give_new_volumes})[1:] == ["clear --identity"]


@ends(HoldKind.BLANK_DISK)
def test_two_wiped_members_of_one_queue_do_not_wait_for_each_other(heal):
    world, first, second = five_members_and_two_of_a_queue()
    good_disk = replace(world.disks[first])
    lose_disk(world, first)
    lose_disk(world, second)

    assert heal(world, {"mount its good disk": lambda: mount(world, first, good_disk)}) == ["mount its good disk"]


@ends(HoldKind.DAMAGED)
def test_the_advice_says_that_the_sound_member_is_behind(heal):
    world = running_cluster(version="4.3.6")
    kill(world, N1)
    run(world, NOTICE_SECONDS)
    damage(world, {N2: ["q0"], N3: ["q1"]})
    start(world, N1)
    run(world, NOTICE_SECONDS)

    assert "LACKS what was confirmed since" in " ".join(status(world).do)
    assert verbs(heal(world)) == ["recover", "replace", "replace"]


@ends(HoldKind.DAMAGED)
@both_stores
@pytest.mark.parametrize("is_suspect", [False, True])
def test_two_damaged_members_are_rebuilt_from_the_sound_one(heal, version, is_suspect):
    world = running_cluster(version=version)
    world.disks[N3].was_rebuilt = is_suspect
    damage(world, {N2: ["q0"], N3: ["q1"]})

    assert heal(world) == [f"recover --from {N1} --accept-data-loss", f"replace {N2}", f"replace {N3}"]
    assert world.checker.acts.aside == [N2, N3]


@pytest.mark.slow
def test_blank_nodes_are_held_if_the_only_disk_that_is_left_is_damaged():
    world = running_cluster(version="4.3.6")
    lose_disk(world, N1)
    lose_disk(world, N2)
    damage(world, {N3: ["q0"]})
    run(world, world.policy.master_wait_seconds + NOTICE_SECONDS)

    assert [world.processes[node].agent.snapshot.decision.rule for node in (N1, N2)] == [460, 460]
    assert judge.missing(world) == ""


@ends(HoldKind.DAMAGED)
def test_if_all_have_lost_their_logs_one_is_accepted_and_the_others_are_rebuilt(heal):
    world = running_cluster(version="4.3.6")
    damage(world, {N1: [], N2: [], N3: []})

    assert verbs(heal(world)) == ["accept", "recover", "replace", "replace"]


@ends(HoldKind.DAMAGED)
@pytest.mark.parametrize("returns", [True, False])
def test_a_damaged_member_beside_an_absent_one(heal, returns):
    world = running_cluster(version="4.3.6")
    kill(world, N3)
    damage(world, {N2: ["q0"]})

    def start_it():
        world.disks[N3] = world.disks[N3] if returns else SimDisk(N3)
        start(world, N3)

    assert verbs(heal(world, {f"start {N3}": start_it})) == (["start"] if returns else ["start", "recover", "replace"])


@ends(HoldKind.DAMAGED)
def test_a_suspect_member_is_replaced(heal):
    world = running_cluster()
    world.disks[N3].was_rebuilt = True
    damage(world, {N3: []})

    assert heal(world) == [f"replace {N3}"]


@ends(HoldKind.DAMAGED)
def test_a_member_without_room_is_rebuilt_once_it_has_some(heal):
    world = running_cluster()
    world.disks[N3].has_room = False
    damage(world, {N3: []})

    def make_room():
        world.disks[N3].has_room = True
        world.processes[N3].agent.file_watch.step()

    assert heal(world, {"Free space": make_room}) == ["Free space"]


@ends(HoldKind.DAMAGED)
def test_a_damaged_member_with_the_only_copy_of_a_queue_is_replaced(heal):
    world = running_cluster(solo_queue=True)
    node = world.clusters[0].queues["solo"].leader
    damage(world, {node: []})

    assert heal(world) == [f"replace {node}"]


@ends(HoldKind.DAMAGED)
@pytest.mark.parametrize(("size", "expected"), [(1, ["accept"]), (2, ["recover", "replace"])])
def test_damage_in_a_small_cluster(heal, size, expected):
    world = running_cluster(size=size, start_at=(0.0,) * size, version="4.3.6")
    damage(world, {N1: []})

    assert verbs(heal(world)) == expected


@ends(HoldKind.UNCHECKED)
def test_a_check_that_hangs(heal, monkeypatch):
    monkeypatch.setattr("tests.sim.checkers.START_PATIENCE_SECONDS", 2 * CHECK_SECONDS)
    world = running_cluster()
    restart(world, N3)
    watch = world.processes[N3].agent.file_watch
    watch.wake = lambda: None
    run(world, CHECK_SECONDS)

    assert heal(world, {"repair its storage": watch.step}) == ["repair its storage"]
