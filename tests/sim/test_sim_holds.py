"""Each kind of hold is provoked, and its DO lines are followed until the cluster is HEALTHY.

The commands come from the status. A scenario only supplies what is no command of ours, such as mounting a volume.
"""

import ast
import re
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from rmqcluster.cluster import rules
from rmqcluster.cluster.control import plans
from rmqcluster.cluster.core.model import BrokerPhase, Marker, Stage
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.rules.damage import CHECK_SECONDS
from tests.sim import judge
from tests.sim.adoption_rig import hand_made
from tests.sim.advice_rig import await_hold, follow, status
from tests.sim.brokers import Cluster, Db, SimDisk
from tests.sim.commands import SimCommands
from tests.sim.disks_rig import snapshot
from tests.sim.operations_rig import NOTICE_SECONDS, held, is_back, lose_disk, messages, run, run_until, running_cluster
from tests.sim.scenarios_rig import new_world

N1, N2, N3, NEW = "rabbit@n1", "rabbit@n2", "rabbit@n3", "rabbit@n4"
ON_A_REAL_CLUSTER = {HoldKind.COOKIE: "test_a_member_with_another_cookie_joins_as_advised"}
SIMULATED: set[HoldKind] = set()
both_stores = pytest.mark.parametrize("version", ["3.10.8", "4.3.6"])


def ends(kind):
    """Declares the kind of hold that a test has to meet, and hands it the function that follows the advice."""
    SIMULATED.add(kind)
    return lambda test: pytest.mark.ci(pytest.mark.parametrize("heal", [partial(_heal, kind)], ids=[kind])(test))


def _heal(kind, world, by_hand=None, decline=()):
    await_hold(world, kind)
    return follow(world, by_hand, decline)


def test_every_kind_of_hold_has_a_test():
    real_tests = (Path(__file__).parents[1] / "integration" / "test_cluster_holds.py").read_text()
    sources = "".join(path.read_text() for path in Path(rules.__file__).parent.glob("*.py"))

    assert SIMULATED | ON_A_REAL_CLUSTER.keys() == set(HoldKind) - {HoldKind.OTHER}
    assert all(f"def {name}(" in real_tests for name in ON_A_REAL_CLUSTER.values())
    calls = (node for node in ast.walk(ast.parse(sources)) if isinstance(node, ast.Call))
    holds = [ast.unparse(call) for call in calls if ast.unparse(call.func) == "holding"]
    assert holds
    assert [hold for hold in holds if not re.search(r"HoldKind\.(?!OTHER)|kind\)$", hold)] == [], "a hold needs a kind"


def kill(world, *nodes):
    for node in nodes:
        world.processes[node].kill()


def start(world, *nodes):
    for node in nodes:
        world.start(node)


def restart(world, *nodes):
    kill(world, *nodes)
    start(world, *nodes)


def mount(world, node, disk):
    kill(world, node)
    world.disks[node] = disk
    start(world, node)


def give_up_messages(world):
    """The operator agrees to lose what is on the disks that are given up."""
    for queue in world.clusters[0].queues.values():
        queue.destroyed = True


def verbs(steps):
    return [step.split()[0] for step in steps]


# Damaged files


def damage(world, queues_of):
    """Each of these members loses segments of the given queues or, if there are none, its write-ahead log."""
    kill(world, *queues_of)
    for node, queues in queues_of.items():
        world.disks[node].db.shortened = True
        world.disks[node].db.broken = frozenset(queues)
    start(world, *queues_of)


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
