"""A RabbitMQ that lacks protections is refused unless `.env` names it, and only where the cluster would lose by it."""

from dataclasses import replace

import pytest

from rmqcluster.deploy.rollout import named_version, planner
from rmqcluster.deploy.rollout.questions import Observer
from tests.deploy.rollout.rollout_world import Spec, World


def plan_of(world, variables=None, **changes):
    observed = Observer(world).observe()
    advice = named_version.env_advice(observed.deployment.version, variables or {})
    return planner.plan(replace(observed, deployment=replace(observed.deployment, naming_advice=advice, **changes)))


def undeployed(version):
    world = World(Spec(version))
    world.members.clear()
    return world


@pytest.mark.parametrize(
    ("version", "lacking"),
    [("4.0.5", "backing up"), ("4.2.9", "confirmed messages"), ("4.3.2", "confirmed messages"), ("4.5.0", "classic")],
)
def test_a_new_cluster_is_refused_with_what_it_would_lack_and_the_line_for_env(version, lacking):
    plan = plan_of(undeployed(version), is_new=True)
    [refusal] = plan.refusals

    assert lacking in refusal
    assert refusal.endswith(f"set RABBITMQ_SERIES={version[:3]} in .env")
    assert not any("OFF" in warning for warning in plan.warnings)


@pytest.mark.parametrize("version", ["4.3.3", "4.4.2", None])
def test_a_new_cluster_needs_no_name_for_a_version_that_is_not_known_to_lack_anything(version):
    assert plan_of(undeployed(version), is_new=True).refusals == ()


@pytest.mark.parametrize(
    ("variables", "is_named"),
    [
        ({"RABBITMQ_SERIES": "4.2"}, True),
        ({"RMQCLUSTER_ACCEPTED_RABBITMQ": "4.2"}, True),
        ({"RABBITMQ_SERIES": "4.4", "RABBITMQ_BASE": "rabbitmq:4.2-management"}, True),
        ({"RABBITMQ_BASE": "example.org:5000/rabbitmq:4.2.5@sha256:1a2b"}, True),
        ({"RABBITMQ_SERIES": "4.2", "RABBITMQ_BASE": "rmqcluster/standin-rabbitmq:trixie"}, True),
        ({"RABBITMQ_SERIES": "4.4"}, False),
        ({"RABBITMQ_SERIES": "4.20"}, False),
        ({"RABBITMQ_BASE": "rabbitmq:management"}, False),
        ({"RABBITMQ_BASE": "rabbitmq:4-management"}, False),
        ({"RABBITMQ_BASE": "rmqcluster/standin-rabbitmq:trixie"}, False),
    ],
)
def test_a_named_version_starts_with_a_warning(variables, is_named):
    plan = plan_of(undeployed("4.2.5"), variables, is_new=True)

    assert (not plan.refusals, any("OFF" in warning for warning in plan.warnings)) == (is_named, is_named)


@pytest.mark.parametrize("is_new", [False, None])
@pytest.mark.parametrize("version", ["4.0.5", "4.5.0"])
def test_a_cluster_that_runs_or_may_have_data_goes_on(version, is_new):
    assert plan_of(World(Spec(version)), is_new=is_new).refusals == ()
    assert plan_of(undeployed(version), is_new=is_new).refusals == ()


@pytest.mark.parametrize(
    ("old", "new", "is_refused"),
    [
        ("4.4.2", "4.5.0", True),
        ("4.4.2", "5.0.0", True),
        ("4.0.5", "4.0.9", False),
        ("4.0.5", "4.1.3", False),
        ("4.1.3", "4.2.5", False),
        ("4.2.5", "4.3.1", False),
        ("4.3.6", "4.4.2", False),
        ("4.5.0", "4.5.1", False),
    ],
)
@pytest.mark.parametrize("is_stopped", [False, True])
def test_an_upgrade_is_refused_only_if_it_loses_a_protection(old, new, is_refused, is_stopped):
    world = undeployed(old) if is_stopped else World(Spec(old))
    world.edit(version=new)
    seats = tuple(replace(seat, version=old) if seat.wanted else seat for seat in world.observe().seats)

    refusals = plan_of(world, seats=seats).refusals

    assert [f"RABBITMQ_SERIES={new[:3]}" in refusal for refusal in refusals] == [True] * is_refused
    assert plan_of(world, {"RABBITMQ_SERIES": new[:3]}, seats=seats).refusals == ()


def test_an_upgrade_that_a_member_has_made_goes_on():
    world = World(Spec("4.4.2"))
    world.edit(version="4.5.0")
    world.members["m2"].spec = world.wanted

    assert plan_of(world).refusals == ()
