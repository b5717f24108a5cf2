"""The advice for members that are held for a blank disk or an old copy ends in HEALTHY."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.remarks import HoldKind
from tests.sim.advice_rig import await_hold, status
from tests.sim.disks_rig import snapshot
from tests.sim.holds_rig import N1, N2, N3, both_stores, ends, give_up_messages, kill, mount, restart, start, verbs
from tests.sim.operations_rig import lose_disk, run, running_cluster

# Blank disks


@ends(HoldKind.BLANK_DISK)
@pytest.mark.parametrize("is_found", [True, False])
def test_a_blank_disk_on_another_host(heal, is_found):
    world = running_cluster()
    good = replace(world.disks[N3])
    lose_disk(world, N3, moved=True)
    by_hand = {"mount its good disk": lambda: mount(world, N3, good)} if is_found else {}

    assert verbs(heal(world, by_hand)) == ["mount" if is_found else "replace"]


@ends(HoldKind.BLANK_DISK)
@both_stores
def test_two_blank_disks(heal, version):
    world = running_cluster(version=version)
    lose_disk(world, N2)
    lose_disk(world, N3)

    assert verbs(heal(world)) == ["recover"]


@ends(HoldKind.BLANK_DISK)
def test_a_blank_disk_that_a_queue_needs_for_its_majority(heal):
    world = running_cluster()
    queues = world.clusters[0].queues
    queues["q0"].voters = {N2, N3}
    queues["q0"].declared_target = 2
    queues["q0"].leader = N2
    lose_disk(world, N3)
    await_hold(world, HoldKind.BLANK_DISK)

    assert "replace" not in " ".join(status(world).do), "it would be refused"
    assert heal(world, {"delete those queues": lambda: queues.pop("q0")}) == ["delete those queues"]


@ends(HoldKind.BLANK_DISK)
def test_a_blank_disk_under_a_name_that_only_a_queue_lists(heal):
    world = running_cluster(solo_queue=True)
    cluster = world.clusters[0]
    node = cluster.queues["solo"].leader
    lose_disk(world, node)
    del cluster.members[node]
    await_hold(world, HoldKind.BLANK_DISK)
    world.state.events.clear()  # before its hold, the node may have asked to join, which has to be refused

    assert verbs(heal(world, {"remove the obstacle": lambda: cluster.queues.pop("solo")})) == ["remove"]


@ends(HoldKind.ALL_BLANK)
def test_all_disks_are_blank(heal):
    world = running_cluster()
    for node in world.names:
        lose_disk(world, node)
    world.clusters[0].stamp = ""  # it is gone, so another one may have clients
    world.clusters[0].served = False

    assert heal(world, {"restart it": lambda: restart(world, *world.names)})[0] == "clear --identity"


@ends(HoldKind.BLANK_DISK)
def test_all_data_is_gone_but_one_volume_has_kept_its_marker(heal):
    world = running_cluster()
    lose_disk(world, N1)
    lose_disk(world, N2)
    world.processes[N3].kill()
    world.wipe(N3, broker_only=True)
    world.start_later(N3, 3.0)
    world.clusters[0].stamp = ""  # it is gone, so another one may have clients
    world.clusters[0].served = False
    by_hand = {"a new volume too": lambda: lose_disk(world, N3), "restart it": lambda: restart(world, *world.names)}

    assert heal(world, by_hand)[:2] == ["a new volume too", "clear --identity"]


# Old copies


def put_back(world, *nodes):
    snapshot(world, *nodes)
    run(world, 90.0)
    kill(world, *world.names)
    for node in nodes:
        world.put_back(node)


@ends(HoldKind.OLD_COPY)
@pytest.mark.parametrize("way", ["start", "accept", "recover"])
def test_an_old_copy_beside_an_absent_member(heal, way):
    world = running_cluster(version="4.3.6")
    put_back(world, N2)
    start(world, N1, N2)
    if way == "start":
        assert verbs(heal(world, {"start the other members": lambda: start(world, N3)})) == ["start"]
    else:
        give_up_messages(world)
        world.wipe(N3, broker_only=False)
        start(world, N3)
        assert verbs(heal(world, decline=tuple({"accept", "recover"} - {way}))) == [way]


@ends(HoldKind.ROLLBACK)
@pytest.mark.parametrize(("declined", "chosen"), [("accept", "recover"), ("recover", "accept")])
def test_two_old_copies_beside_a_newer_disk(heal, declined, chosen):
    world = running_cluster(version="4.3.6")
    put_back(world, N2, N3)
    start(world, *world.names)
    if chosen == "accept":
        give_up_messages(world)
        world.disks[N1].db.old = True  # it is the one that must not vote

    assert verbs(heal(world, decline=(declined,))) == [chosen]
