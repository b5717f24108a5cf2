"""A first `up` on a slow host: Redis stalls, a founder is lost, and a join takes minutes."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from rmqcluster.cluster.core.model import Policy
from tests.support.common import wait_until
from tests.support.swarm.stack import BROKERS, NAME, REDIS, WHOLE_SECONDS, Stack
from tests.support.swarm.swarms import Swarm

pytestmark = pytest.mark.timeout(900)

FOUNDS = "the founding claim is mine"


@pytest.fixture
def stack(images, tmp_path):
    with Swarm(1, images) as swarm:
        yield Stack(swarm, tmp_path, TASKS="no", POSTGRES="no", PROXY="0")


@pytest.fixture
def up(stack):
    """The output of a `make up` that is under way, and has begun a founding."""
    with ThreadPoolExecutor() as pool:
        output = pool.submit(stack.make, "up")
        wait_until(lambda: founders(stack) or output.done(), WHOLE_SECONDS, "a founding begins")
        yield output


def containers(stack, *services):
    return stack.swarm.manager.docker("ps", "--quiet", *(f"--filter=name={NAME}_{name}.1" for name in services)).split()


def log(stack, container):
    return stack.swarm.manager.docker("logs", container)


def founders(stack):
    """A container for each founding that it has begun."""
    return [member for member in containers(stack, *BROKERS) for _ in range(log(stack, member).count(FOUNDS))]


def broker_pid(stack, container):
    """In the container's own numbering; empty while it has no broker."""
    search = "grep -las 'bea[m].smp.*-s.rabbit.boot' /proc/[0-9]*/cmdline | cut -d/ -f3"
    return stack.swarm.manager.docker("exec", container, "sh", "-c", search).strip()


def test_a_founding_survives_the_stalls_of_redis(stack, up):
    [redis] = containers(stack, REDIS)
    for seconds in (2, 5, 2):
        stack.swarm.manager.docker("pause", redis)
        time.sleep(seconds)
        stack.swarm.manager.docker("unpause", redis)
        time.sleep(2)

    assert "the founding has begun" not in up.result()
    assert len(founders(stack)) == 1


def test_up_says_that_a_founding_starts_over(stack, up):
    stack.swarm.manager.docker("kill", *founders(stack))

    assert "the founding has begun 2 times" in up.result()


def test_a_join_that_makes_progress_may_take_longer_than_the_wait(stack, up):
    joiner = min(set(containers(stack, *BROKERS)) - set(founders(stack)))
    broker = wait_until(lambda: broker_pid(stack, joiner), WHOLE_SECONDS, "a join begins")

    def stall():
        seconds = 0.55 * Policy().master_wait_seconds
        script = f"kill -STOP {broker} && sleep {seconds:.0f} && kill -CONT {broker}"
        stalled = stack.swarm.manager.run("docker", "exec", joiner, "sh", "-c", script, seconds=WHOLE_SECONDS)
        assert stalled.returncode == 0, stalled.stderr + log(stack, joiner)

    stall()
    wait_until(lambda: "Starting RabbitMQ" in log(stack, joiner), WHOLE_SECONDS, "its boot makes progress")
    stall()

    assert "did not join" not in log(stack, joiner)
    up.result()
    assert broker_pid(stack, joiner) == broker
