"""Which runs of `up` the history hears of."""

from dataclasses import replace
from unittest.mock import Mock

import click
import pytest

from rmqcluster.cli import rollout
from rmqcluster.cli.named_cluster import TARGET_KEY
from rmqcluster.deploy.rollout import planner
from rmqcluster.deploy.rollout.questions import Observer
from tests.deploy.rollout.rollout_world import World


@pytest.mark.parametrize(("is_unfinished", "reported"), [(False, []), (True, [("up", "done", True)])])
def test_an_up_without_steps_is_recorded_only_to_end_an_unfinished_rollout(is_unfinished, reported):
    world, target = World(), Mock()
    observed = Observer(world).observe()
    plan = planner.plan(replace(observed, survey=replace(observed.survey, has_unfinished_rollout=is_unfinished)))
    assert not plan.steps

    with click.Context(click.Command("up"), click.Context(click.Group(), info_name="rmqcluster"), "up") as context:
        context.meta[TARGET_KEY] = target
        rollout.follow(world, plan, "rmqcluster up", "the members")

    reports = [call.args[0] for call in target.ask.call_args_list]
    assert [(report.command, report.outcome, report.is_rollout) for report in reports] == reported
