"""What a newcomer meets on a Swarm of one host, with a `.env` that was written by hand."""

import json
import re
import stat
import subprocess

import pika
import pytest

from rmqcluster.base.config.policy import MONITOR_USER
from tests.support.common import wait_until
from tests.support.swarm.stack import POSTGRES, SERVE_SECONDS, SERVICES, Stack
from tests.support.swarm.swarms import Swarm

BY_HAND = """\
PG_USER=fog
PG_PASS=a-password-of-my-own
MQ_ADMIN_USER=admin
MQ_APP1_USER=app1
MQ_NODE4_WORKER=worker4
MQ_NODE4_PASS=the-fourth-workers-password
PUBLISH=1
"""
BROKER_MEMORY_BYTES = 2 * 2**30

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def stack(single: Swarm, tmp_path_factory: pytest.TempPathFactory) -> Stack:
    directory = tmp_path_factory.mktemp("stack")
    (directory / "stack.env").write_text(BY_HAND)
    found = Stack(single, directory, TASKS="no")
    found.make("up")
    return found


def connect(stack: Stack, user: str, password: str) -> pika.BlockingConnection:
    url = f"amqp://{user}:{stack.secrets()[password]}@{stack.swarm.manager.address}/%2Ffog"
    return pika.BlockingConnection(pika.URLParameters(url))


def test_what_is_missing_in_the_env_file_is_added(stack: Stack) -> None:
    """The older names of PostgreSQL's account hold, and only its owner can read the file."""
    assert "RABBITMQ_ERLANG_COOKIE" in stack.secrets()
    assert stat.S_IMODE(stack.env_file.stat().st_mode) == 0o600
    assert "user:fog" in stack.make("postgres-cli", said="select 'user:' || current_user;\n")


def test_a_misspelt_setting_gets_the_nearest_name(stack: Stack) -> None:
    """It is not ignored in silence."""
    done = stack.run_make("up", RMQCLUSTER_TTL="5")
    assert "RMQCLUSTER_TTL_SECONDS" in done.stdout + done.stderr


def test_the_printed_url_connects(stack: Stack) -> None:
    """Pasted into a shell as it is."""
    line = re.findall(r"export AMQP_URL=.*", stack.make("up"))[-1]
    url = subprocess.check_output(["sh", "-c", f'{line}; printf %s "$AMQP_URL"'], text=True, timeout=10)
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        assert connection.channel().is_open


def test_the_watermark_is_below_the_containers_limit(stack: Stack) -> None:
    """Else the kernel kills the broker before it blocks a publisher."""
    host = stack.swarm.manager
    said = host.docker("exec", stack.container("rabbitmq1", host), "rabbitmqctl", "status", "--formatter", "json")
    assert json.loads(said)["vm_memory_high_watermark_limit"] == pytest.approx(0.6 * BROKER_MEMORY_BYTES, rel=0.01)


def test_the_supervisors_own_logins_are_not_logged(stack: Stack) -> None:
    """They ask the brokers every second."""
    assert f"'{MONITOR_USER}' authenticated" not in stack.make("logs", NAME="rabbitmq1")


@pytest.mark.parametrize("name", SERVICES)
def test_every_container_is_locked_down(stack: Stack, name: str) -> None:
    """Its image cannot be written to, and it starts without capabilities."""
    host = stack.swarm.manager
    [found] = json.loads(host.docker("inspect", stack.container(name, host)))
    assert (found["HostConfig"]["ReadonlyRootfs"], found["HostConfig"]["CapDrop"]) == (True, ["ALL"])


def test_a_task_that_is_always_rejected_ends_in_the_dead_letter_queue(stack: Stack) -> None:
    """After four deliveries, here to a worker beyond the three of the example."""
    with connect(stack, "admin", "MQ_ADMIN_PASS") as admin, connect(stack, "worker4", "MQ_NODE4_PASS") as worker:
        channel, working = admin.channel(), worker.channel()
        channel.basic_publish("tasks.direct", "normal", b"poison")
        for _ in range(4):
            delivery = wait_until(lambda: working.basic_get("tasks.normal")[0], SERVE_SECONDS, "it is delivered")
            working.basic_reject(delivery.delivery_tag, requeue=True)
        assert wait_until(lambda: channel.basic_get("dlq", auto_ack=True)[2], SERVE_SECONDS, "it is dead") == b"poison"


def test_an_account_that_is_no_longer_configured_is_reported_and_pruned(stack: Stack) -> None:
    """It stays until the operator agrees; PostgreSQL is not restarted for it."""
    postgres = stack.container(POSTGRES, stack.swarm.manager)
    stack.env_file.write_text(re.sub(r"(?m)^MQ_NODE4_.*\n", "", stack.env_file.read_text()))
    stack.make("up")
    wait_until(lambda: "worker4" in stack.ask("status").stdout, SERVE_SECONDS, "the status names it")
    assert "worker4" in stack.ask("doctor").stdout
    wait_until(lambda: stack.ask("provision", "--prune", "--yes").returncode == 0, SERVE_SECONDS, "it is pruned")
    wait_until(lambda: "worker4" not in stack.make("rabbitmq"), SERVE_SECONDS, "it is gone")
    assert stack.container(POSTGRES, stack.swarm.manager) == postgres
