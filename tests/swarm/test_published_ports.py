"""Which ports a real engine publishes for a new stack, and for a `.env` of an earlier release."""

import re
from pathlib import Path

import pytest

from tests.support.swarm.stack import Stack
from tests.support.swarm.swarms import Swarm

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def published(swarm: Swarm) -> set[str]:
    return set(re.findall(r":(\d+)->", swarm.manager.docker("ps", "--format={{.Ports}}")))


def test_each_port_is_published_only_on_request(single: Swarm, tmp_path: Path) -> None:
    stack = Stack(single, tmp_path)
    stack.set(RMQCLUSTER_SIZE="1", TASKS="no", POSTGRES="no", PROXY="no")
    stack.make("up")
    assert published(single) == set()
    assert "PUBLISH_CONSOLES=1" in stack.succeeds("ui")

    stack.set(PUBLISH_REDIS="1")
    stack.env_file.write_text(stack.env_file.read_text().replace("PUBLISH_CONSOLES=no\n", ""))
    stack.make("up")
    assert published(single) == {"6379", "15672"}
    assert "\nPUBLISH_CONSOLES=1\n" in stack.env_file.read_text()
    assert "the running stack is up to date" in stack.make("up")
