"""A version that no serving member confirms: nothing passes silently, and nothing blocks a repair."""

from dataclasses import replace

import pytest

from rmqcluster.deploy.rollout import planner
from rmqcluster.deploy.rollout.model import Consent
from rmqcluster.deploy.rollout.questions import Observer
from tests.deploy.rollout.rollout_world import Spec, World


def all_down(deployed, wanted):
    world = World(Spec(deployed))
    world.had_outage = True
    for one in world.members.values():
        one.state, one.crashes = "failed", True
    world.edit(version=wanted)
    return world


def test_members_that_are_down_get_an_older_patch_release_only_with_consent():
    world = all_down("4.2.5", "4.2.4")
    plan = world.plan()

    assert (plan.refusals, [step.consent for step in plan.steps]) == ((), [Consent.DOWNGRADE])
    world.up()
    world.assert_arrived()


def test_a_series_that_never_booted_is_withdrawn_with_a_warning_alone():
    plan = all_down("4.3.6", "4.1.3").plan()

    assert (plan.refusals, [step.consent for step in plan.steps]) == ((), [None])
    assert "no member tells its version" in plan.warnings[0]


def silent_about_versions(world, **of_seats):
    found = Observer(world).observe()
    members = {node: replace(one, version=None) for node, one in found.survey.members.items()}
    seats = tuple(replace(one, **of_seats) for one in found.deployment.seats)
    deployment, survey = replace(found.deployment, seats=seats), replace(found.survey, members=members)
    return planner.plan(replace(found, deployment=deployment, survey=survey))


def test_a_member_that_tells_no_version_is_judged_by_what_is_deployed():
    world = World(Spec("4.2.5"))
    world.edit(version="4.2.4")

    assert "no downgrade" in silent_about_versions(world).refusals[0]
    assert "no member tells its version" in silent_about_versions(world, version=None).warnings[0]


@pytest.mark.parametrize(("differences", "warns"), [(("image differs",), True), ((), False)])
def test_an_unknown_new_version_is_pointed_out_if_a_member_gets_it(differences, warns):
    found = Observer(World()).observe()
    seats = tuple(replace(one, differences=differences) for one in found.deployment.seats)
    plan = planner.plan(replace(found, deployment=replace(found.deployment, seats=seats, version=None)))

    assert ["does not tell its version" in one for one in plan.warnings] == [True] * warns


@pytest.mark.parametrize(("version", "warns"), [("4.3.7", False), ("4.5.0", True)])
def test_the_plan_for_a_newer_series_says_which_protections_are_off(version, warns):
    world = World(Spec("4.3.6"))
    world.edit(version=version)

    for plan in (world.plan(), all_down("4.3.6", version).plan()):
        assert any("OFF: removing a lost member's temporary queues" in warning for warning in plan.warnings) is warns
