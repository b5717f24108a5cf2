"""Single stories of copies, takeovers and second writers in the simulated world."""

import pytest

from rmqcluster.backups.storing.points.objects import point_name
from rmqcluster.cluster.core.points import ObstacleKind
from tests.backups.sim.schedule import SHOVEL
from tests.backups.sim.stories import MINUTE, UNDO, begin, second_batch, waiting
from tests.backups.sim.world import SHARE, utc


def test_a_replaced_cluster_continues_its_restore_long_after(world):
    begin(world, 20)
    world.shop.purge("orders")
    world.shop.publish("orders", 40)
    orders = waiting(world.shop)
    world.run(MINUTE)
    world.shop.delete("orders")
    world.run(MINUTE)
    take_over(world)
    command = world.command()
    command.at_step("write", command.kill, skipped=1)
    world.restore(command, **UNDO)
    world.run(12 * MINUTE)

    outcome = world.restore(**UNDO)

    assert (outcome.code, waiting(world.shop)) == (0, orders), outcome.said


def copy_of(world, **options):
    world.shop.rows["parameters"] = [SHOVEL]
    orders = begin(world, 20)
    copy = world.new_cluster("copy")
    outcome = world.restore(world.command(copy), **options)
    assert (outcome.code, waiting(copy)) == (0, orders)
    copy.publish("orders", 40)
    world.start("c", copy)
    world.run(3 * MINUTE)
    return copy, outcome


def test_a_copy_leaves_the_destination_to_its_source(world):
    copy, outcome = copy_of(world)

    assert {point.cluster for point in world.ledger.points} == {"shop"}
    assert (world.status()[1], world.status(copy)[0].obstacle) == ({}, ObstacleKind.FOREIGN)
    assert "--take-over" in outcome.said


def test_a_copy_starts_no_shovel_until_it_takes_over(world):
    world.writers.append("copy")
    copy, _ = copy_of(world)
    assert "parameters" not in copy.rows

    assert world.restore(world.command(copy), only="definitions", take_over=True).code == 0
    world.run(MINUTE)
    assert (copy.rows["parameters"], world.ledger.points[-1].cluster) == ([SHOVEL], "copy")


@pytest.mark.parametrize("options", [UNDO, {"add": True}], ids=["one queue", "all"])
def test_a_replaced_cluster_does_not_get_its_successor_s_messages(world, options):
    world.writers.append("copy")
    copy, _ = copy_of(world, take_over=True)
    world.shop.purge("orders")

    outcome = world.restore(**options)

    assert world.ledger.points[-1].cluster == "copy"
    assert {record for _, record in outcome.written}.isdisjoint(waiting(copy)[20:])


def test_a_takeover_holds_once(world):
    world.writers.append("copy")
    copy_of(world, take_over=True)
    world.writers.append("shop")
    assert world.restore(only="definitions", take_over=True).code == 0
    world.run(5 * MINUTE)

    assert [point.cluster for point in world.ledger.points[-4:]] == ["shop"] * 4


def take_over(world):
    copy = world.new_cluster("copy")
    world.writers.append("copy")
    world.restore(world.command(copy), take_over=True)
    world.start("c", copy)


def test_a_successor_keeps_the_last_point_of_the_cluster_that_it_has_replaced(world):
    orders = second_batch(world)
    last = world.ledger.points[-1]
    world.shop.purge("orders")
    take_over(world)
    world.run(10 * MINUTE)

    assert (world.restore(at=utc(last.stamp), **UNDO).code, waiting(world.shop)) == (0, orders)


def test_a_successor_keeps_the_point_before_a_loss_that_was_reported_late(world):
    orders = second_batch(world)
    world.shop.lag_seconds = 8 * MINUTE
    world.shop.purge("orders")
    world.run(MINUTE)
    take_over(world)
    world.run(10 * MINUTE)

    assert (world.restore(**UNDO).code, waiting(world.shop)) == (0, orders)


def test_an_older_point_does_not_stand_in_for_one_that_has_expired_before_its_loss_was_known(world):
    second_batch(world)
    world.shop.lag_seconds = 8 * MINUTE
    world.shop.purge("orders")
    world.run(11 * MINUTE)

    outcome = world.restore(**UNDO)

    assert (outcome.code, outcome.written) == (1, []), outcome.said
    assert "may have been consumed long ago" in outcome.said


@pytest.mark.parametrize("harm", ["change", "delete"])
def test_a_destination_whose_only_point_is_lost_keeps_its_writer(world, harm):
    begin(world, 20)
    world.places[SHARE].harm(point_name(1), harm, world.ledger.next())
    copy = world.new_cluster("copy")
    world.start("c", copy)
    world.run(2 * MINUTE)

    assert (world.status(copy)[0].obstacle, world.ledger.points[-1].cluster) == (ObstacleKind.FOREIGN, "shop")


def test_an_instance_that_was_overtaken_does_not_fill_the_room_a_second_time(local):
    begin(local, 1)
    local.shop.publish("orders", 170)

    def freeze():
        rival = local.start()
        local.run(1)
        rival.kill()

    local.instances[0].at_step("put packs", freeze)
    local.run(MINUTE)  # Each write is judged.

    assert [point.number for point in local.ledger.points] == [1, 2]
