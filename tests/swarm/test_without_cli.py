"""stack.yml, with the commands of docs/swarm.md as they are written there."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.common import wait_until
from tests.support.swarm import compose, engine_suite
from tests.support.swarm.checkouts import add_env_of_a_stack, clone_as_on_windows
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import Images
from tests.support.swarm.swarms import Swarm
from tests.swarm.documented_shell import LIST_QUEUES, STEP_SECONDS, Application, Shell, assert_replicated, blocks

pytestmark = [
    pytest.mark.timeout(1800),
    pytest.mark.skipif(bool(engine_suite.SUITE), reason="the engine of a Debian suite is tested on one host only"),
]


@pytest.fixture
def swarm(images_to_build_on: Images) -> Iterator[Swarm]:
    with Swarm(3, images_to_build_on) as hosts:
        yield hosts


def await_replacement(shell: Shell, host: Host, old_container: str) -> None:
    healthy = ("ps", "--quiet", "--filter=name=mq_rabbitmq", "--filter=health=healthy")
    wait_until(lambda: host.docker(*healthy) not in ("", old_container), STEP_SECONDS, "the member runs again")
    shell.type("member rmqcluster wait --whole --timeout 600")
    assert_replicated(shell.type(f"member {LIST_QUEUES}"))


def test_the_shipped_stack_file(swarm: Swarm, images: Images, tmp_path: Path) -> None:
    checkout = clone_as_on_windows(tmp_path)
    add_env_of_a_stack(checkout)
    variables = compose.client_variables(images)
    variables |= {f"HOST{number}": host.name for number, host in enumerate(swarm.hosts, 1)}
    for host in swarm.hosts:
        Shell(host, checkout, variables).type(*blocks("Build the image"), "docker tag rmqcluster:1 rmqcluster:2")
    shell = Shell(swarm.manager, checkout, variables)
    shell.type(*blocks("Deploy the plain stack"))
    application = Application(shell, "mq_default")

    shell.type(*blocks("Update one member at a time"))
    for number in (1, 2, 3):
        tasks = shell.type(f"docker service ps --format '{{{{.Image}}}}' mq_rabbitmq{number}")
        assert tasks.split() == ["rmqcluster:2", "rmqcluster:1"], "each member is restarted once"
        host, container = swarm.container(f"mq_rabbitmq{number}")
        assert host.docker("inspect", "--format={{.Config.Image}}", container) == "rmqcluster:2"
    assert_replicated(shell.type(f"member {LIST_QUEUES}"))

    host, container = swarm.container("mq_rabbitmq2")
    host.docker("kill", container)
    application.goes_on()
    await_replacement(shell, host, container)

    host, container = swarm.container("mq_rabbitmq3")
    shell.type("docker service rm mq_rabbitmq3")
    wait_until(lambda: host.run("docker", "volume", "rm", "mq_rabbitmq3").returncode == 0, STEP_SECONDS, "a wipe")
    application.goes_on()
    shell.type("docker stack deploy -c stack.yml mq")
    await_replacement(shell, host, container)
    application.has_lost_nothing()
