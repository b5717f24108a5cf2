"""Single stories in the simulated world, in which points stop coming or are lost, and the status has to say so."""

import json
from functools import partial

import pytest

from rmqcluster.backups.storing.points.objects import LABEL, PACKS, number_of
from rmqcluster.cluster.core.risks import RiskKind
from tests.backups.sim.stories import MINUTE, UNDO, begin
from tests.backups.sim.world import SHARE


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


def test_a_record_that_arrives_late_does_not_make_its_point_younger(world):
    def freeze():
        for _ in range(20):
            world.run(5)

    begin(world, 20)
    instance = world.instances[0]
    instance.at_step("put points", lambda: instance.at_step("swap", freeze))
    world.run(MINUTE)

    assert world.status()[0].last_point.age_seconds >= 90
