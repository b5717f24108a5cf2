"""What an operator reads when the engine answers with an error."""

import pytest
from docker.errors import APIError

from rmqcluster.deploy.swarm.engine.client import docker_errors
from rmqcluster.deploy.swarm.facts import EngineUnavailable


@pytest.mark.parametrize(
    ("explanation", "is_election"),
    [
        ("rpc error: code = DeadlineExceeded desc = context deadline exceeded", True),
        ("rpc error: code = InvalidArgument desc = port '5672' is not valid", False),
    ],
)
def test_a_request_that_swarm_left_unanswered_is_worth_another_try(explanation, is_election):
    with pytest.raises(EngineUnavailable) as raised, docker_errors():
        raise APIError("500", explanation=explanation)

    assert explanation in str(raised.value)
    assert ("try again when `docker node ls`" in str(raised.value)) is is_election


def test_an_engine_outside_a_swarm_may_run_the_cluster_with_compose():
    explanation = (
        'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to connect this node'
    )
    with pytest.raises(EngineUnavailable, match="exec rabbitmq1 rmqcluster"), docker_errors():
        raise APIError("503", explanation=explanation)
