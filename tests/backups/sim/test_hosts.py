"""Single stories of hosts that copy each other's local points."""

import zlib

import pytest

from rmqcluster.backups.storing.points import checking, objects
from rmqcluster.backups.storing.points.objects import PACKS, point_name
from rmqcluster.cluster.core.risks import RiskKind
from tests.backups.sim import judge
from tests.backups.sim.host_judge import has_whole, is_whole, objects_of
from tests.backups.sim.judge import ROOMY_BYTES
from tests.backups.sim.schedule import LIMIT_BYTES
from tests.backups.sim.world import EVERY_SECONDS, World

MINUTE = EVERY_SECONDS


@pytest.fixture
def world():
    with World(limit_bytes=LIMIT_BYTES).patched() as made:
        yield made


def begin(world, count, **limits_bytes):
    """Has the host a make a point of so many orders, which b copies. Returns them."""
    world.join(**{"a": ROOMY_BYTES, "b": ROOMY_BYTES} | limits_bytes)
    world.shop.publish("orders", count)
    world.start("a")
    world.start("b")
    world.run(25)
    return [("orders", entry.record) for entry in world.shop.queues["orders"].ready]


def change_a_byte(world, host):
    place = world.places[host]
    largest = max((name for name in place.share if name.startswith(PACKS)), key=lambda name: len(place.share[name]))
    place.harm(largest, "change", world.ledger.next())


def test_the_status_warns_of_a_standby_that_has_no_room_for_the_point_before_a_purge(world):
    begin(world, 80, b=LIMIT_BYTES // 2)
    assert RiskKind.POINT_ROOM not in world.status()[1]

    world.shop.purge("orders")
    world.shop.publish("orders", 80)
    world.run(2 * MINUTE)

    assert "the local volume of host b is full" in world.status()[1][RiskKind.POINT_ROOM].text


def test_the_status_names_a_standby_that_has_no_room_for_any_point(world):
    begin(world, 150, b=LIMIT_BYTES // 2)

    said, risks = world.status()
    assert "only on host a" in said.text
    assert "the local volume of host b is full" in risks[RiskKind.POINT_ROOM].text


@pytest.mark.parametrize("skew_seconds", [0, 3600])
def test_the_status_stops_counting_on_a_host_that_no_longer_copies(world, skew_seconds):
    world.skews["a"] = skew_seconds
    begin(world, 5)
    world.wipe("b")
    world.skews["a"] = 0

    world.run(5 * MINUTE)

    said, risks = world.status()
    assert ("only on host a" in said.text, RiskKind.POINT_COPIES in risks) == (True, True)


@pytest.mark.parametrize("is_lost", [False, True])
def test_between_rare_points_a_copy_counts_for_as_long_as_its_host_reports_it(world, monkeypatch, is_lost):
    monkeypatch.setattr("tests.backups.sim.world.EVERY_SECONDS", 60 * MINUTE)
    begin(world, 5)
    if is_lost:
        world.wipe("b")

    world.run(7 * MINUTE)

    said, risks = world.status()
    assert (said.last_point.also_on, list(risks)) == ((None, [RiskKind.POINT_COPIES]) if is_lost else ("b", []))


@pytest.mark.parametrize("host", "ab")
def test_a_restore_takes_a_changed_pack_from_the_other_host(world, host):
    orders = begin(world, 30)
    world.shop.purge("orders")
    change_a_byte(world, host)

    outcome = world.restore(queues=("orders",))

    assert (outcome.code, outcome.written) == (0, orders)


def test_a_standby_copies_a_pack_again_whose_bytes_have_changed(world, monkeypatch):
    monkeypatch.setattr(checking, "RECHECK_POINTS", 1)
    begin(world, 30)
    change_a_byte(world, "b")

    world.run(MINUTE)

    assert is_whole(world.ledger.points[-1], world.places["b"])


def test_points_that_were_set_aside_are_named_and_give_way_before_the_bound_is_passed(world):
    begin(world, 150, b=LIMIT_BYTES)
    world.shop.consume("orders", 150)
    world.network.blocked.add("b")
    world.wipe("a")
    world.start("a")
    world.run(2 * MINUTE)
    assert "host b has earlier ones that are not copied" in world.status()[0].text
    assert "host b has earlier restore points" in world.status()[1][RiskKind.POINT_COPIES].text

    world.stop("a")
    world.run(MINUTE)
    world.shop.publish("orders", 150)
    world.run(MINUTE)

    assert len(world.ledger.points[-1].entries["orders"]) == 150
    assert world.places["b"].size() <= LIMIT_BYTES
    assert RiskKind.POINT_ROOM in world.status()[1]


@pytest.mark.parametrize("lost_host", "ab")
def test_the_point_that_a_failover_has_left_behind_is_copied_and_outlasts_any_host(world, lost_host):
    orders = begin(world, 5, c=ROOMY_BYTES)
    world.network.blocked.update("ab")
    world.shop.publish("orders", 5)
    orders += [("orders", entry.record) for entry in world.shop.queues["orders"].ready][5:]
    world.run(MINUTE)
    left_behind = world.ledger.points[-1]
    world.stop("a")
    world.shop.purge("orders")
    world.run(2 * MINUTE)
    world.network.blocked.clear()
    world.start("a")
    world.start("c")
    world.run(3 * MINUTE)
    assert world.status()[1] == {}
    assert [has_whole(left_behind, place) for place in world.places.values()] == [True] * 3

    world.wipe(lost_host)
    outcome = world.restore(queues=("orders",))

    assert (outcome.code, outcome.written) == (0, orders)


def fork_after_a_purge(world, lag_seconds):
    """Has only the host a know of the points around a purge, while b goes on. Returns the purged orders."""
    begin(world, 5)
    world.network.blocked.update("ab")
    world.shop.publish("orders", 5)
    orders = [("orders", entry.record) for entry in world.shop.queues["orders"].ready]
    world.run(MINUTE)
    world.shop.lag_seconds = lag_seconds
    world.shop.purge("orders")
    world.run(MINUTE)
    world.stop("a")
    world.run(2 * MINUTE)
    world.network.blocked.clear()
    return orders


def test_a_point_that_is_set_aside_before_its_loss_is_reported_does_not_expire(world):
    orders = fork_after_a_purge(world, lag_seconds=MINUTE)
    world.start("a")
    world.run(10 * MINUTE)

    assert world.restore(queues=("orders",)).written == orders


def test_a_restore_does_not_take_another_point_for_its_own_that_has_just_been_set_aside(world):
    orders = fork_after_a_purge(world, lag_seconds=0)

    def set_aside():
        world.start("a")
        world.run(25)

    command = world.command()
    command.at_step("declare", set_aside)

    assert "has just been removed" in world.restore(command, queues=("orders",)).said
    assert world.restore(queues=("orders",)).written == orders


@pytest.mark.parametrize("host", "ab")
def test_a_point_that_was_set_aside_is_copied_again_to_a_host_that_has_lost_its_pack(world, host):
    fork_after_a_purge(world, lag_seconds=0)
    before_purge = judge.saved_before(world, world.ledger.losses[-1])
    world.start("a")
    world.run(3 * MINUTE)
    place = world.places[host]
    pack = max(name for name in objects_of(before_purge) if name.startswith(PACKS))
    place.harm(place.folders(before_purge)[0] + pack, "cut", world.ledger.next())
    world.run(3 * MINUTE)

    assert has_whole(before_purge, place)


def test_a_standby_copies_a_point_that_has_the_number_and_size_of_one_that_was_deleted(world, monkeypatch):
    monkeypatch.setattr(objects, "compressed", lambda data: zlib.compress(data, 0))
    begin(world, 5)
    world.run(3 * MINUTE)
    place, name = world.places["a"], point_name(4)
    size = len(place.share[name])
    place.harm(name, "delete", world.ledger.next())
    world.run(MINUTE)

    assert (len(place.share[name]), is_whole(world.ledger.points[-1], world.places["b"])) == (size, True)


def test_a_clock_that_was_set_back_does_not_put_a_gap_before_an_older_point_of_another_host(world):
    begin(world, 5, b=LIMIT_BYTES)
    world.network.blocked.update("ab")
    world.run(MINUTE)
    world.skews["b"] = -40_000
    world.stop("a")
    world.run(2 * MINUTE)
    world.shop.consume("orders", 5)
    world.shop.publish("orders", 400)
    world.run(3 * MINUTE)
    world.shop.purge("orders")
    world.run(MINUTE)

    assert "could not save it" in world.restore(queues=("orders",)).said


def test_hosts_that_take_turns_do_not_put_off_the_warning_of_uncopied_points(world):
    begin(world, 5)
    world.network.blocked.update("ab")

    for host in "abab":
        world.stop(host)
        world.run(2 * MINUTE)
        world.start(host)

    assert "are only on host" in world.status()[1][RiskKind.POINT_COPIES].text
