"""A member that `.env` places on a host, as after a move, loses that host: the steps of docs/dead-host.md."""

import re

import pytest

from rmqcluster.deploy.swarm.project import environment
from tests.support import second_year
from tests.support.common import wait_until
from tests.support.redeclared import NEW, assert_holds, fill
from tests.support.swarm.images import PROJECT
from tests.support.swarm.swarms import STATE_SECONDS, Swarm
from tests.swarm.typed import Terminal

pytestmark = [pytest.mark.release, pytest.mark.timeout(1800)]

STEPS = re.findall(r"```sh\n(.*?)```", (PROJECT / "docs/dead-host.md").read_text(), re.S)[0]
SETTINGS = {"PUBLISH": "1", "PROXY": "0", "TLS": "0"}


def test_a_member_that_has_moved_is_placed_again_after_its_host_has_died(images, tmp_path):
    with Swarm(4, images) as swarm:
        first, old, _, dying = swarm.hosts
        terminal = Terminal(first, tmp_path)
        dotenv = tmp_path / ".env"
        terminal.type("rmqcluster init --no-tasks")
        environment.set_values(dotenv, SETTINGS | {"RABBITMQ2_PLACEMENT": f"node.hostname == {dying.name}"})
        terminal.type("rmqcluster up")
        password = environment.read(dotenv, {})["MQ_ADMIN_PASS"]
        with second_year.channel((first.address, 5672), password) as on:
            fill(on, "kept", NEW, "quorum")

        dying.lose()
        wait_until(lambda: swarm.states().get(dying.name) == "Down", STATE_SECONDS, "Swarm misses the host")
        assert "set RABBITMQ2_PLACEMENT in .env" in terminal.type("rmqcluster status || true")
        assert "RABBITMQ2_PLACEMENT" in terminal.type("rmqcluster up --yes", code=78)

        environment.set_values(dotenv, {"RABBITMQ2_PLACEMENT": f"node.hostname == {old.name}"})
        for step in STEPS.splitlines():
            terminal.type(step, answer="y\n", code=69 if "exits with 69" in step else 0)

        assert swarm.host_of("fog_rabbitmq2") is old
        assert "up to date" in terminal.type("rmqcluster up --plan")
        with second_year.channel((old.address, 5673), password) as on:
            assert_holds(on, "kept", NEW, "quorum")
