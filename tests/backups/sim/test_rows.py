"""Single stories in the simulated world, each of which once ended with lost or wrong messages."""

from functools import partial

import pytest

from rmqcluster.backups.storing.points.objects import point_name
from tests.backups.sim import judge
from tests.backups.sim.stories import MINUTE, UNDO, begin, second_batch, waiting
from tests.backups.sim.world import utc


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


def test_a_restore_is_continued_although_its_time_now_names_only_a_loss(world):
    orders = begin(world, 30)
    world.shop.purge("orders")
    world.run(MINUTE - 1)
    world.shop.publish("orders", 1)
    world.shop.delete("orders")
    world.run(1)
    at, command = utc(world.ledger.points[-1].stamp), world.command()
    command.at_step("write", command.kill, 1)
    assert world.restore(command, at=at, **UNDO).code is None
    world.run(10 * MINUTE)

    assert (world.restore(at=at, **UNDO).code, waiting(world.shop)) == (0, orders)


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


@pytest.mark.parametrize("loss", ["purge", "delete"])
def test_a_consumed_batch_comes_back_only_on_request_if_the_next_one_was_lost(world, loss):
    consumed = begin(world, 20)
    world.shop.consume("orders", 20)
    world.shop.publish("orders", 12)
    getattr(world.shop, loss)("orders")

    refused = world.restore(**UNDO)

    assert (refused.code, refused.written) == (1, [])
    assert "with 12 messages, all of which may have come after the last backup" in refused.said
    assert (world.restore(at=utc(world.ledger.points[0].stamp), **UNDO).code, waiting(world.shop)) == (0, consumed)


def test_the_plan_says_how_many_of_the_purged_may_have_come_after_the_point(world):
    begin(world, 20)
    world.shop.consume("orders", 8)
    world.shop.publish("orders", 4)
    world.shop.purge("orders")

    assert "up to 5 of those messages may have come after it" in world.restore(plan=True, **UNDO).said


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


def test_a_queue_that_is_declared_again_during_a_cut_keeps_its_last_point_without_a_report(world):
    orders = second_batch(world)
    world.shop.lag_seconds = 60 * MINUTE

    def declare_again():
        world.shop.delete("orders")
        world.shop.publish("orders", 5)

    world.instances[0].at_step("list one", declare_again)
    world.run(10 * MINUTE)

    assert [record for _, record in world.restore(**UNDO).written] == orders


def test_a_clock_that_is_ahead_does_not_make_an_old_disappearance_the_latest_loss(world):
    world.skews["a"] = 90_000
    begin(world, 5)
    world.shop.consume("orders", 5)
    world.shop.delete("orders")
    world.run(MINUTE)
    world.shop.publish("orders", 20)
    orders = waiting(world.shop)
    world.run(MINUTE)
    world.shop.purge("orders")

    assert (world.restore(**UNDO).code, waiting(world.shop)) == (0, orders)


def test_the_plan_for_a_vhost_counts_the_consumed_messages_of_every_queue(world):
    world.shop.publish("mails", 7)
    begin(world, 20)
    world.shop.purge("orders")
    world.shop.consume("mails", 7)

    assert "up to 7 of its messages, in / mails, may have been consumed" in world.restore(plan=True, vhost="/").said
