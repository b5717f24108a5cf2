"""Single stories in the simulated world, each of which once ended with lost or wrong messages, or in silence."""

import json
from functools import partial

import pytest

from rmqcluster.backups.storing.points.objects import LABEL, PACKS, number_of, point_name
from rmqcluster.cluster.core.points import ObstacleKind
from rmqcluster.cluster.core.risks import RiskKind
from tests.backups.sim import judge
from tests.backups.sim.schedule import LIMIT_BYTES, SHOVEL
from tests.backups.sim.world import EVERY_SECONDS, SHARE, World, utc

MINUTE = EVERY_SECONDS
UNDO = {"queues": ("orders",)}


@pytest.fixture
def world():
    with World().patched() as made:
        yield made


@pytest.fixture
def local():
    with World(limit_bytes=LIMIT_BYTES).patched() as made:
        yield made


def waiting(cluster):
    return [entry.record for entry in cluster.queues["orders"].ready]


def begin(world, count):
    """Makes the first point, of so many orders, and returns them."""
    world.shop.publish("orders", count)
    world.start()
    world.run(1)
    return waiting(world.shop)


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_local_volume_never_makes_room_with_the_point_that_is_being_restored(local, is_killed):
    orders = begin(local, 170)
    local.shop.purge("orders")
    local.run(2 * MINUTE)
    command = local.command()
    command.at_step("write", command.kill if is_killed else partial(local.run, 3 * MINUTE), skipped=11)

    outcome = local.restore(command, **UNDO)
    if is_killed:
        local.run(10 * MINUTE)
    meanwhile = local.status()[0].text
    if is_killed:
        outcome = local.restore(**UNDO)

    assert (outcome.code, waiting(local.shop)) == (0, orders)
    assert "restore --abandon" in meanwhile
    local.run(3 * MINUTE)
    assert len(local.ledger.points[-1].entries["orders"]) == 170, "the restored queue is saved again"


def test_a_host_whose_clock_is_ahead_does_not_hide_the_point_of_a_queue_that_was_declared_later(local):
    local.skews["a"] = 600
    begin(local, 1)
    local.instances[0].kill()
    local.shop.publish("mails", 5)
    local.start("b")
    local.run(2 * MINUTE)
    local.shop.delete("mails")
    local.run(MINUTE)

    outcome = local.restore(queues=("mails",))

    assert (outcome.code, len(outcome.written)) == (0, 5), outcome.said


def test_a_replaced_cluster_continues_its_restore_although_its_last_points_have_expired(world):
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


def test_a_restore_is_continued_although_its_time_would_now_choose_another_point(world):
    orders = begin(world, 30)
    world.shop.purge("orders")
    world.shop.publish("orders", 5)
    world.run(MINUTE)
    world.shop.purge("orders")
    world.run(2 * MINUTE)
    at = utc(world.ledger.points[-1].stamp)
    command = world.command()
    command.at_step("write", command.kill, skipped=1)
    world.restore(command, at=at, **UNDO)
    world.run(25 * MINUTE)

    outcome = world.restore(at=at, **UNDO)

    assert (outcome.code, waiting(world.shop)) == (0, orders), outcome.said


def test_a_rehearsal_keeps_its_point_for_as_long_as_it_runs(world):
    begin(world, 1)
    world.shop.publish("orders", 30)
    world.run(MINUTE)
    rehearsed = world.ledger.points[-1]
    world.shop.consume("orders", 31)
    command = world.command()
    command.at_step("rehearse", partial(world.run, 6 * MINUTE))

    outcome = world.restore(command, rehearse=True)

    assert (outcome.code, judge.exists(rehearsed)) == (0, True), outcome.said
    world.run(MINUTE)
    assert not judge.exists(rehearsed)


def test_a_rehearsal_needs_no_running_cluster(world):
    begin(world, 30)
    world.shop.is_reachable = False

    outcome = world.restore(rehearse=True)

    assert (outcome.code, "may expire meanwhile" in outcome.said) == (0, True)


def test_a_restore_that_is_given_up_no_longer_keeps_its_point(world):
    begin(world, 1)
    world.shop.publish("orders", 30)
    world.run(MINUTE)
    command = world.command()
    command.at_step("write", command.kill, skipped=1)
    world.restore(command, add=True, **UNDO)
    world.run(6 * MINUTE)
    source = world.ledger.points[1]
    assert judge.source_of(world, world.restore(plan=True, **UNDO)) is source

    assert world.restore(abandon=True).code == 0
    world.run(MINUTE)
    assert not judge.exists(source)


def test_a_restore_that_begins_while_its_point_is_being_removed_still_gets_it(world):
    begin(world, 1)
    world.shop.publish("orders", 30)
    world.run(MINUTE)
    orders, source = waiting(world.shop), world.ledger.points[1]
    world.shop.consume("orders", 31)
    command = world.command()
    command.at_step("write", command.kill)
    world.instances[0].at_step(f"delete {point_name(2)}", partial(world.restore, command, **UNDO))
    world.run(6 * MINUTE)

    assert command.is_dead
    assert (judge.exists(source), world.restore(**UNDO).code, waiting(world.shop)) == (True, 0, orders)


@pytest.mark.parametrize("later_minutes", [0, 10])
def test_consumed_messages_do_not_stand_in_for_those_purged_just_after_a_point(world, later_minutes):
    begin(world, 20)
    world.shop.consume("orders", 20)
    world.run(MINUTE + 10)
    world.shop.publish("orders", 20)
    world.shop.purge("orders")
    world.run(later_minutes * MINUTE)

    outcome = world.restore(**UNDO)

    assert (outcome.code, outcome.written) == (1, [])
    assert "may have been consumed long ago" in outcome.said


@pytest.mark.parametrize("skew_seconds", [120.5, -120.5, 90_000])
@pytest.mark.parametrize("is_named", [False, True])
def test_no_clock_decides_which_point_is_kept_and_restored(world, skew_seconds, is_named):
    world.skews["a"] = skew_seconds
    begin(world, 20)
    world.run(2 * MINUTE)
    world.shop.consume("orders", 20)
    world.shop.publish("orders", 20)
    world.run(MINUTE + 40)
    orders, purged_at = waiting(world.shop), world.shop.clock()
    world.shop.purge("orders")
    world.shop.publish("orders", 15)
    world.run(10 * MINUTE)
    world.shop.consume("orders", 15)

    outcome = world.restore(at=utc(purged_at) if is_named else None, **UNDO)

    assert (outcome.code, waiting(world.shop)) == (0, orders)
    assert "up to" not in outcome.said


@pytest.mark.parametrize(("step", "number"), [("list one", 1), ("mark", 2)])
def test_a_purge_during_a_cut_is_placed_by_the_log(world, step, number):
    begin(world, 20)
    world.shop.publish("orders", 5)
    world.instances[0].at_step(step, partial(world.shop.purge, "orders"))
    world.run(10 * MINUTE)

    assert judge.source_of(world, world.restore(**UNDO)).number == number


def test_a_clock_that_is_behind_does_not_make_a_loss_of_consumed_messages(world):
    world.skews["a"] = -90_000
    orders = begin(world, 5)
    world.shop.purge("orders")
    world.shop.publish("orders", 30)
    world.run(2 * MINUTE)
    world.shop.consume("orders", 30)

    assert (world.restore(**UNDO).code, waiting(world.shop)) == (0, orders)


def test_the_plan_says_how_many_may_have_been_consumed_between_point_and_purge(world):
    begin(world, 20)
    world.shop.consume("orders", 8)
    world.shop.purge("orders")

    assert "up to 9 of its messages may have been consumed" in world.restore(plan=True, **UNDO).said


@pytest.mark.parametrize(("minutes", "why"), [(1, "could not save it"), (10, "no backup that was found has")])
def test_an_old_point_does_not_stand_in_for_a_backlog_that_was_too_large(local, minutes, why):
    old = begin(local, 17)
    local.shop.consume("orders", 17)
    local.shop.publish("orders", 400)
    local.run(5 * MINUTE)
    local.shop.purge("orders")
    local.run(minutes * MINUTE)

    outcome = local.restore(**UNDO)

    assert (outcome.code, outcome.written, why in outcome.said) == (1, [], True)
    time = outcome.said.partition("--at ")[2].split()[0]
    assert (local.restore(at=time, **UNDO).code, waiting(local.shop)) == (0, old)


def test_a_queue_that_is_declared_again_during_a_cut_is_another_queue(world):
    orders = begin(world, 20)

    def declare_again():
        world.shop.delete("orders")
        world.shop.publish("orders", 30)

    world.instances[0].at_step("list one", declare_again)
    world.run(10 * MINUTE)

    assert [record for _, record in world.restore(**UNDO).written] == orders


def test_a_queue_that_was_emptied_and_deleted_does_not_hide_a_smaller_purge(world):
    begin(world, 20)
    world.shop.consume("orders", 20)
    world.shop.delete("orders")
    world.shop.publish("orders", 5)
    world.run(MINUTE)
    orders = waiting(world.shop)
    world.shop.purge("orders")

    assert (world.restore(**UNDO).code, waiting(world.shop)) == (0, orders)


def test_a_clock_that_is_ahead_does_not_part_a_purge_from_the_deletion_of_its_empty_queue(world):
    world.skews["a"] = 90_000
    orders = begin(world, 5)
    world.shop.purge("orders")
    world.shop.delete("orders")
    world.run(2 * MINUTE)

    assert (world.restore(**UNDO).code, waiting(world.shop)) == (0, orders)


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


@pytest.mark.parametrize("step", ["swap", "put points"])
def test_no_points_begin_again_where_a_share_was_mounted(world, step):
    begin(world, 20)
    place = world.places[SHARE]
    world.instances[0].at_step(step, partial(setattr, place, "is_mounted", False))
    world.run(6 * MINUTE)

    assert (LABEL in place.mount_point, "mount it" in world.status()[1][RiskKind.POINTS].text) == (False, True)
    place.is_mounted = True
    world.run(2 * MINUTE)
    assert (world.status()[0].last_point.number > 1, world.status()[1]) == (True, {})


def test_an_emptied_destination_begins_again_once_the_service_was_removed(world):
    begin(world, 20)
    world.instances[0].kill()
    world.places[SHARE].share.clear()
    world.shop.points_record = ""
    world.start()
    world.run(1)

    assert (world.status()[0].last_point.number, world.status()[1]) == (1, {})


def test_an_emptied_local_volume_gets_points_again_with_a_warning(local):
    begin(local, 20)
    local.instances[0].kill()
    local.places["a"].share.clear()
    local.start()
    local.run(1)

    assert "1 restore point had vanished" in local.status()[1][RiskKind.POINT_GAPS].text


def test_a_lost_pack_is_named_by_the_list_the_plan_and_the_status(world):
    begin(world, 20)
    world.shop.purge("orders")
    world.run(6 * MINUTE)
    assert (world.list_points().code, world.restore(plan=True, **UNDO).code, world.status()[1]) == (0, 0, {})
    share = world.places[SHARE].share
    del share[
        max(
            (name for name in share if name.startswith(PACKS) and number_of(name) == 1),
            key=lambda name: len(share[name]),
        )
    ]
    world.run(MINUTE)

    listed, planned = world.list_points(), world.restore(plan=True, **UNDO)

    assert (listed.code, planned.code, "DAMAGED, and lacks data of / orders" in planned.said) == (1, 1, True)
    assert [row["number"] for row in json.loads(listed.said)["points"] if row["damaged"]] == [1]
    assert "1 restore point had vanished or been damaged" in world.status()[1][RiskKind.POINT_GAPS].text


def test_a_service_that_dies_with_its_clock_ahead_is_missed(world):
    world.skews["a"] = 90_000
    begin(world, 20)
    world.run(10 * MINUTE)
    assert world.status()[1] == {}
    world.instances[0].kill()
    world.run(10 * MINUTE)

    said, risks = world.status()

    assert 10 * MINUTE <= said.last_point.age_seconds <= 11 * MINUTE
    assert "has been silent" in risks[RiskKind.POINTS].text


def test_a_classic_queue_that_does_not_answer_has_an_unknown_number_of_messages(world):
    world.shop.classic_messages = None
    begin(world, 1)

    assert "it lacks an unknown number of messages of 1 classic queue" in world.status()[0].text


def test_a_service_whose_clock_is_behind_is_missed_only_once_it_has_died(world):
    world.skews["a"] = -40_000
    begin(world, 20)
    world.run(10 * MINUTE)
    assert (world.status()[0].last_point.age_seconds < 30, world.status()[1]) == (True, {})
    world.instances[0].kill()
    world.run(MINUTE)
    world.run(9 * MINUTE)

    said, risks = world.status()

    assert 10 * MINUTE <= said.last_point.age_seconds <= 11 * MINUTE
    assert "has been silent" in risks[RiskKind.POINTS].text


def test_a_point_gets_no_younger_when_its_service_returns_with_a_corrected_clock(world):
    world.skews["a"] = 90_000
    begin(world, 20)
    world.instances[0].kill()
    world.run(60 * MINUTE)
    world.skews["a"] = 0
    world.places[SHARE].is_away = True
    world.start()
    world.run(1)

    said, risks = world.status()

    assert said.last_point.age_seconds >= 60 * MINUTE
    assert "the destination fails" in risks[RiskKind.POINTS].text


def take_over(world):
    copy = world.new_cluster("copy")
    world.writers.append("copy")
    world.restore(world.command(copy), take_over=True)
    world.start("c", copy)


def second_batch(world):
    """Makes a second point, whose orders are all others than those of the first, and returns them."""
    begin(world, 20)
    world.shop.consume("orders", 20)
    world.shop.publish("orders", 30)
    world.run(MINUTE)
    return waiting(world.shop)


def test_a_successor_keeps_the_last_point_of_the_cluster_that_it_has_replaced(world):
    orders = second_batch(world)
    last = world.ledger.points[-1]
    world.shop.purge("orders")
    take_over(world)
    world.run(10 * MINUTE)

    assert (world.restore(at=utc(last.stamp), **UNDO).code, waiting(world.shop)) == (0, orders)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_an_older_point_does_not_stand_in_for_one_that_has_expired_before_its_loss_was_known(world, is_replaced):
    second_batch(world)
    world.shop.lag_seconds = 8 * MINUTE
    world.shop.purge("orders")
    world.run(MINUTE)
    if is_replaced:
        take_over(world)
    world.run(10 * MINUTE)

    outcome = world.restore(**UNDO)

    assert (outcome.code, outcome.written) == (1, []), outcome.said
    assert "may have been consumed long ago" in outcome.said


def test_a_queue_that_is_declared_again_during_a_cut_keeps_its_last_point_without_a_report(world):
    orders = second_batch(world)
    world.shop.lag_seconds = 60 * MINUTE

    def declare_again():
        world.shop.delete("orders")
        world.shop.publish("orders", 5)

    world.instances[0].at_step("list one", declare_again)
    world.run(10 * MINUTE)

    assert [record for _, record in world.restore(**UNDO).written] == orders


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


def test_a_record_that_arrives_late_does_not_make_its_point_younger(world):
    def freeze():
        for _ in range(20):
            world.run(5)

    begin(world, 20)
    instance = world.instances[0]
    instance.at_step("put points", lambda: instance.at_step("swap", freeze))
    world.run(MINUTE)

    assert world.status()[0].last_point.age_seconds >= 90
