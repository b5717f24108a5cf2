from collections.abc import Iterator

import pytest

from rmqcluster.deploy.swarm.facts import BROKERS
from tests.support.swarm.images import Images
from tests.support.swarm.stack import Stack
from tests.support.swarm.swarms import Swarm


@pytest.fixture(scope="package")
def first_logs() -> dict[str, str]:
    """Each member's log after the first `up`. `stack` fills it, before any test causes a fault."""
    return {}


@pytest.fixture(scope="package")
def stack(images: Images, first_logs: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    with Swarm(1, images) as swarm:
        stack = Stack(swarm, tmp_path_factory.mktemp("stack"))
        stack.set(PUBLISH_CONSOLES="1")
        said = stack.make("up")
        assert "HEALTHY" in said, said
        for name in BROKERS:
            logged = swarm.manager.run("docker", "logs", stack.container(name, swarm.manager))
            first_logs[name] = logged.stdout + logged.stderr
        yield stack
