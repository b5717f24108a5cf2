"""The plan says what a move of Redis costs."""

# ruff: noqa: F811 - fixtures
import pytest

from rmqcluster.deploy.rollout.files import REDIS_STARTS_EMPTY
from tests.deploy.swarm.deploy.rollout_rig import operator, swarm  # noqa: F401 - fixtures

pytestmark = pytest.mark.ci


@pytest.mark.parametrize(
    ("edit", "is_said"), [({"REDIS_PLACEMENT": "node.hostname == manager2"}, True), ({"REDIS_MEMORY": "2G"}, False)]
)
def test_only_a_new_placement_ends_a_pause(operator, edit, is_said):
    assert operator.up(**edit) == ["deploy redis"]

    assert (REDIS_STARTS_EMPTY in "\n".join(operator.said)) is is_said
