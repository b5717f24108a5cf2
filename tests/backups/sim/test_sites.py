"""A standby, a takeover and a hand-over in the backups' simulation. `make sim-backups SITES=1` runs more seeds."""

from itertools import count, pairwise

import pytest

from rmqcluster.backups.deciding.terms import Tenure
from rmqcluster.backups.sites import remainders
from rmqcluster.backups.sites.board import SiteBoard
from rmqcluster.backups.sites.keeper import SiteKeeper
from rmqcluster.backups.sites.promoting import Promotion
from rmqcluster.backups.storing.points.repository import Repository
from tests.backups.sim.ledger import Violation
from tests.backups.sim.place import Connection
from tests.backups.sim.plants import Plant
from tests.backups.sim.process import KEY, parsed_record
from tests.backups.sim.sites import TwoSites, run_sites

PLANTS = {
    "a replaced site goes on": Plant(Tenure.has_replaced, "return has_had_it and", "return False and"),
    "a taken term counts as got": Plant(SiteBoard.claim, "return self.create(name, asdict(term)) or", "return True or"),
    "a site empties itself after its release": Plant(
        Tenure.is_handed_over, "if release is None or", "if release:\n        return True\n    if release is None or"
    ),
    "a remainder needs no receipt": Plant(
        SiteKeeper._return, "state.remainder)) is not None:", "state.remainder)) != 1:"
    ),
    "a remainder begins one late": Plant(remainders._as_if_read, "read_to=read_to,", "read_to=read_to + 2,"),
    "an interrupted promotion counts as done": Plant(
        Promotion.complete, "if is_restored_from(", "if self.state.serial > 2 or is_restored_from("
    ),
}


@pytest.fixture
def world():
    with TwoSites().patched() as made:
        made.work(25)
        made.run(130)
        yield made


def points(world):
    return Repository(Connection(world.place), KEY).listing().points


def test_with_a_standby_points_come_every_ten_seconds_and_it_has_each_within_five(world):
    world.shop.declare("new")
    world.shop.queues.pop("mail", None)
    world.run(25)

    assert {round(b.running_seconds - a.running_seconds) for a, b in pairwise(points(world)[-4:])} == {10}
    assert (world.spare.queues.keys(), world.waiting(world.spare)) == (world.shop.queues.keys(), {})
    assert world.true_seconds() - parsed_record(world.spare.points_record).standby.at < 15


def test_a_promotion_is_refused_while_the_other_site_runs_unless_that_is_named(world):
    before = dict(world.spare.site), dict(world.spare.parameters)

    assert "STILL RUNS" in world.type("promote", world.spare).said
    assert (world.spare.site, world.spare.parameters) == before
    assert world.type("promote", world.spare, name="shop").code == 0
    world.run(11)
    assert (world.shop.role, world.serving()) == ("replaced", [world.spare])


def test_a_lost_site_returns_closed_and_sends_on_just_what_its_last_point_lacks(world):
    saved = world.waiting(world.shop)
    world.shop.publish("orders", 7)
    world.shop.publish("young", 3)
    expected = world.waiting(world.shop)
    world.cut_power(world.shop)
    began_at = world.now

    assert world.type("promote", world.spare).code == 0

    assert (world.waiting(world.spare), world.now - began_at < 30) == (saved, True)
    world.is_told = False
    world.power_on(world.shop)
    world.run(15)
    assert (world.shop.role, world.waiting(world.shop)) == ("replaced", expected)
    assert "has got 10 messages" in world.type("standby", world.shop).said
    assert (world.waiting(world.spare), world.waiting(world.shop), world.shop.role) == (expected, {}, "standby")
    assert not [name for name in world.place.share if "remainder" in name or "received" in name]


def test_a_site_asks_after_a_start_even_if_it_has_made_only_one_point():
    with TwoSites().patched() as world:
        world.run(5)
        world.cut_power(world.shop)
        world.power_on(world.shop)

        assert (len(points(world)), world.shop.admits_applications) == (1, False)


def test_a_site_that_a_cold_restore_has_replaced_closes_and_sends_on_what_came_after_that_point(world):
    world.stop("spare")
    world.spare.site = {}
    world.is_told = True
    assert world.restore(world.command(world.spare), take_over=True).code == 0
    world.shop.publish("orders", 7)
    expected = world.waiting(world.shop)
    world.run(30)
    world.start("spare", world.spare)
    world.run(70)

    assert world.serving() == [world.spare]
    assert world.type("standby", world.shop).code == 0
    assert world.waiting(world.spare) == expected


def test_a_copy_and_a_site_whose_destination_is_away_go_on_serving(world):
    world.stop("spare")
    copy = world.new_cluster("copy")
    copy.site = {}
    assert world.restore(world.command(copy)).code == 0
    world.start("copy", copy)
    world.run(70)
    assert copy.admits_applications

    world.place.is_away = True
    world.cut_power(world.shop)
    world.power_on(world.shop)
    assert not world.shop.admits_applications
    world.run(1)
    assert world.shop.admits_applications
    assert "cannot tell whether another has taken over" in world.status()[0].text


def test_messages_that_cannot_be_sent_on_are_given_up_only_by_name(world):
    world.shop.classic_messages = 4
    world.type("promote", world.spare, name="shop")
    world.run(15)

    assert "LOST are 4 messages of the classic queue" in world.type("standby", world.shop).said
    assert (world.shop.role, bool(world.waiting(world.shop))) == ("replaced", True)
    assert world.type("standby", world.shop, name="spare").code == 0


def test_five_hand_overs_lose_and_repeat_nothing(world):
    for _ in range(5):
        world.work(20, 5)
        (serving,) = world.serving()
        expected = world.waiting(serving)

        assert world.hand_over(serving).code == 0

        assert (world.serving(), world.waiting(world.other(serving))) == ([world.other(serving)], expected)
        world.run(20)


@pytest.mark.parametrize("is_early", [True, False])
def test_a_hand_over_that_would_lose_messages_leaves_the_site_serving(world, is_early):
    world.shop.classic_messages = 4
    world.run(11 if is_early else 0)

    outcome = world.hand_over(world.shop)

    assert (outcome.code, world.serving()) == (1, [world.shop])
    assert "4 messages of 1 classic queue" in outcome.said


@pytest.mark.parametrize(("stopped", "reason"), [("shop", "has made no last point"), ("spare", "has not taken")])
def test_a_hand_over_that_nobody_completes_is_taken_back(world, stopped, reason):
    world.stop(stopped)

    assert reason in world.type("hand_over", world.shop).said
    assert world.serving() == [world.shop]


@pytest.mark.parametrize("stride", [9, pytest.param(1, marks=pytest.mark.slow)])
def test_a_promotion_that_is_killed_at_any_step_is_completed_by_the_next(stride):
    for steps in count(0, stride):
        with TwoSites().patched() as world:
            world.work(25)
            world.run(75)
            world.cut_power(world.shop)
            process = world.command(world.spare)
            process.at_step("", process.kill, steps)
            if world.type("promote", process).code is not None:
                return
            assert world.type("promote", world.spare).code == 0
            (name,) = world.waiting(world.shop)
            restored = world.waiting(world.spare)[name]
            assert (list(dict.fromkeys(restored)), len(restored) <= 35) == (world.waiting(world.shop)[name], True)


@pytest.mark.parametrize("seed", range(4))
def test_a_seed_keeps_the_promises(seed):
    run_sites(seed)


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_bug_is_found(name):
    def fails(seed):
        try:
            run_sites(seed)
        except Violation:
            return True
        return False

    with PLANTS[name].planted():
        seed = next(filter(fails, range(300)), None)
    assert seed is not None
    assert not fails(seed), "that seed fails without the bug too"
