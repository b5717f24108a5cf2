"""With nonsense for the text of every difference, the guards and the planner decide the same."""

import pytest

from rmqcluster.deploy.swarm.compose.stack_label import ServiceChange
from rmqcluster.errors import OperationRefused
from tests.deploy.swarm.deploy.rollout_rig import Operator, swarm  # noqa: F401
from tests.deploy.swarm.deploy.workers_rig import with_secrets
from tests.deploy.swarm.stack_places import made

TASKS = {"TASKS": "1", "WORKER_SECRETS": "keys"}


@pytest.fixture
def operator(swarm, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setattr(ServiceChange, "__str__", lambda _: "xyzzy")
    running = Operator(swarm, with_secrets(made(tmp_path), api_key="canary"))
    running.up(**TASKS)
    return running


@pytest.mark.ci
def test_the_same_is_refused(operator):
    for variables, words in (
        ({"RMQCLUSTER_PREFIX": "b"}, "xyzzy: members that differ in this"),
        ({"NETWORK": "other"}, "xyzzy: members that differ in this"),
        ({"REDIS_HOST": "elsewhere"}, "xyzzy: members that differ in this"),
        ({"WORKER_SECRETS": ""}, "has task secrets"),
        ({"POSTGRES_USER": "other", "POSTGRES_PASS": "new"}, "differs from PostgreSQL's volume"),
    ):
        with pytest.raises(OperationRefused, match=words):
            operator.up(**TASKS | variables)
        assert operator.swarm.changes == []


@pytest.mark.ci
def test_the_same_is_deployed(operator):
    assert operator.up(**TASKS) == []
    assert operator.up(**TASKS, POSTGRES_PASS="new")[:2] == ["teach postgres", "deploy postgres"]
