"""Settings that stop publishers, rolled out on a real demo."""

import subprocess

import pytest

from rmqcluster.deploy.demo import node, rabbitmq
from rmqcluster.errors import NotRunning
from tests.deploy.demo.login_rig import connect
from tests.support.clusters.typed_demo import COMMAND_SECONDS, typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(2 * COMMAND_SECONDS)]
UP = ("--demo", "up", "--yes")


@pytest.fixture(scope="module")
def demo():
    with typed_demo(3) as running:
        yield running


def assert_all_deliver(state):
    body = bytes(8000)
    for member in state.nodes:
        with connect(state, member.amqp_port) as connection, connection.channel() as channel:
            channel.confirm_delivery()
            queue = channel.queue_declare("", exclusive=True).method.queue
            channel.basic_publish("", queue, body)
            assert connection.channel().basic_get(queue, auto_ack=True)[2] == body


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        ("vm_memory_high_watermark.absolute", "10MB", "a memory alarm"),
        ("max_message_size", "128", "could not publish"),
        ("channel_max", "1", "could not open two channels"),
        ("disk_free_limit.absolute", "900000GB", "a disk alarm"),
    ],
)
def test_up_takes_the_setting_back_at_the_first_member(demo, key, value, reason):
    brokers = demo.brokers()
    with demo.edited("rabbitmq.conf", lambda text: f"{text}\n{key} = {value}\n"):
        failure = demo.run(*UP, code=NotRunning.exit_code).partition("rmqcluster: ")[2]
    for expected in (reason, key, "was rolled back, and serves again"):
        assert expected in failure
    assert sum(before == now for before, now in zip(brokers, demo.brokers(), strict=True)) == 2
    assert_all_deliver(demo.state)


def test_neither_an_alarm_nor_a_replica_that_it_withholds_blocks_the_change_that_ends_it(demo):
    state = demo.state
    first, *_, last = state.nodes
    with connect(state, first.amqp_port) as connection:
        connection.channel().queue_declare("short", durable=True, arguments={"x-queue-type": "quorum"})
    argv = [rabbitmq.of_demo(state).path("rabbitmqctl"), "set_vm_memory_high_watermark", "absolute", "10MB"]
    for member in state.nodes:
        subprocess.run(argv, env=node.environment(state, member), timeout=COMMAND_SECONDS, check=True)
    wait_until(lambda: len(demo.json("--demo", "survey")["alarms"]) == 3, PATIENCE_SECONDS, "the alarms")
    argv = [rabbitmq.of_demo(state).path("rabbitmq-queues"), "delete_member", "-p", "app1", "short", last.name]
    subprocess.run(argv, env=node.environment(state, first), timeout=COMMAND_SECONDS, check=True)
    wait_until(lambda: demo.json("--demo", "survey")["alarm_withholds_replicas"], COMMAND_SECONDS, "an inspection")

    with demo.edited("rabbitmq.conf", lambda text: f"{text}\nvm_memory_high_watermark.absolute = 1GB\n"):
        output = demo.run(*UP)

    assert output.count("not tested with a message") == 2
    assert_all_deliver(state)
