"""Every plan, killed at every point, ends where it would have ended. The world asserts the promises on the way."""

import random
from collections import Counter
from contextlib import suppress
from itertools import count, product

import pytest

from rmqcluster.deploy.rollout.loop import request_restart
from rmqcluster.deploy.rollout.model import SIZES
from rmqcluster.errors import NotRunning, OperationRefused, PlatformUnavailable
from tests.deploy.rollout.rollout_world import BROKEN, Killed, Spec, World
from tests.support.common import slow_after

pytestmark = pytest.mark.ci

EDITS = {"size": {}, "config": {"config": "b"}, "upgrade": {"version": "4.2.5"}}


def edited(old, new, edit, seed):
    world = World(Spec(size=old), seed, pending=["khepri_db", "rabbitmq_4.1.0"])
    world.edit(size=new, **EDITS[edit])
    world.services["worker"], world.wanted_services = 1, {"redis": 2, "app": 1}
    return world


def is_killed(world, run):
    try:
        run()
    except Killed:
        return True
    world.kill_at = 0
    return False


def up_again(world):
    """As an operator would: a plan that was made while nobody answered may lack a step that needs consent."""
    world.kill_at = 0
    for _ in range(3):
        with suppress(OperationRefused):
            return world.up()
        world.sleep(5)
    return world.up()


def marks_of(old, new, edit):
    if (old, new, edit) in ((3, 3, "upgrade"), (3, 5, "size"), (1, 3, "size"), (3, 1, "config")):
        return []
    return [pytest.mark.slow]


CHANGES = [pytest.param(*change, marks=marks_of(*change)) for change in product(SIZES, SIZES, EDITS)]


@pytest.mark.parametrize(("old", "new", "edit"), CHANGES)
def test_a_change_that_is_killed_at_any_point_continues(old, new, edit):
    for point in count(1):
        world = edited(old, new, edit, seed=point)
        world.kill_at = point
        if not is_killed(world, world.up):
            break
        if point % 2:
            world.flush_redis()
        up_again(world)

        world.assert_arrived()
        assert max(Counter(world.restarted).values(), default=0) <= 1, point
    world.assert_arrived()
    assert point > 6


def test_a_restart_that_is_killed_at_any_point_restarts_each_member_once():
    for point in count(3):
        world = World(seed=point)
        world.as_deployed, world.kill_at = True, point
        request_restart(world)
        if not is_killed(world, world.up):
            break
        is_unfinished = len(world.restarted) < 3
        if is_unfinished:
            request_restart(world)
        up_again(world)

        assert world.restarted == ["m2", "m3", "m1"], point
        world.assert_arrived()
    assert point > 20


@pytest.mark.parametrize("edit", [{"size": 5}, {"size": 1}, {"config": "b"}])
def test_a_change_that_is_killed_at_any_point_can_be_taken_back(edit):
    for point in count(1):
        world = World(seed=point)
        world.edit(**edit)
        world.kill_at = point
        if not is_killed(world, world.up):
            break
        world.wanted = Spec()
        up_again(world)

        world.assert_arrived()
    assert point > 6


def test_a_bad_configuration_reaches_one_member_wherever_the_command_is_killed():
    for point in count(1):
        world = World(seed=point)
        world.edit(config=BROKEN)
        world.kill_at = point
        try:
            world.up()
        except NotRunning:
            break
        except Killed:
            with pytest.raises(NotRunning, match="m2 failed: broker configuration"):
                up_again(world)

        assert set(world.restarted) == {"m2"}
        assert world.members["m2"].spec == Spec(), point
    assert point > 8


@pytest.mark.parametrize("seed", slow_after(5, range(20)))
def test_a_life_of_changes_with_kills_and_a_platform_that_stumbles(seed):
    chance, world = random.Random(seed), World(Spec("3.13.7"), seed)
    versions = ["4.1.3", "4.2.5"]
    for _ in range(6):
        world.edit(size=chance.choice(SIZES), config=chance.choice("ab"))
        if versions and chance.random() < 0.4:
            world.edit(version=versions.pop(0))
            world.pending = {"some_flag"}
        world.flaky = 0.05
        for _ in range(3):
            world.kill_at = world.points + chance.randint(1, 25)
            with suppress(Killed, OperationRefused, PlatformUnavailable):
                world.up()
            world.sleep(5)
        up_again(world)

        world.assert_arrived()
