from collections.abc import Iterator

import pytest

from tests.support.swarm.images import Images
from tests.support.swarm.stack import Stack
from tests.support.swarm.swarms import Swarm


@pytest.fixture(scope="package")
def stack(images: Images, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    with Swarm(1, images) as swarm:
        stack = Stack(swarm, tmp_path_factory.mktemp("stack"))
        said = stack.make("up")
        assert "rabbitmq1: healthy" in said, said
        yield stack
