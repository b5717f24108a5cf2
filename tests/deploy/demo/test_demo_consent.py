"""What a script that gives no `--yes` can and cannot do to a real demo."""

import json
import subprocess
from contextlib import contextmanager

import pytest

from rmqcluster.deploy.demo import node, rabbitmq
from rmqcluster.errors import ExitCode
from tests.deploy.demo.login_rig import connect
from tests.support.clusters.typed_demo import COMMAND_SECONDS, typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.release, pytest.mark.timeout(2 * COMMAND_SECONDS)]
UP = ("--demo", "up")


@pytest.fixture(scope="module")
def demo():
    with typed_demo(3) as running:
        yield running


@contextmanager
def channel_of(demo):
    with connect(demo.state, demo.state.nodes[1].amqp_port) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


def waiting(demo, queue):
    with channel_of(demo) as channel:
        return channel.queue_declare(queue, passive=True).method.message_count


def rabbitmqctl(demo, *arguments):
    argv = [rabbitmq.of_demo(demo.state).path("rabbitmqctl"), *arguments]
    subprocess.run(argv, env=node.environment(demo.state, demo.state.nodes[0]), timeout=COMMAND_SECONDS, check=True)


def test_no_stop_drops_transient_messages_unasked_and_purge_takes_one_queue(demo):
    with channel_of(demo) as channel:
        for queue in ("cache", "other"):
            channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "classic"})
            for _ in range(100):
                channel.basic_publish("", queue, b"transient")
    brokers = demo.brokers()
    loss = "app1 cache loses its transient messages, as in any restart: 100"

    with demo.edited("rabbitmq.conf", lambda text: f"{text}\nchannel_max = 999\n"):
        for command in ("up", "restart", "down"):
            output = demo.run("--demo", command, code=1)
            assert loss in output
            assert "--yes" in output
    assert (demo.brokers(), waiting(demo, "cache")) == (brokers, 100)

    demo.run("--demo", "purge", "cache", "--yes")
    assert (waiting(demo, "cache"), waiting(demo, "other")) == (0, 100)
    demo.run("--demo", "purge", "--vhost", "app1", "--yes")
    assert "discards messages" not in demo.run("--demo", "restart", "--plan")


def test_up_fails_until_the_drift_is_corrected(demo):
    rabbitmqctl(demo, "delete_user", "worker1")

    assert "up --yes" in demo.run(*UP, code=ExitCode.DEGRADED)
    demo.run(*UP, "--yes")
    assert "drift" not in demo.run(*UP)


def test_an_edit_during_a_disk_alarm_is_applied_and_up_ends(demo):
    def with_exchange(text):
        definitions = json.loads(text)
        definitions["exchanges"].append({"vhost": "/fog", "name": "audit", "type": "fanout", "durable": True})
        return json.dumps(definitions)

    rabbitmqctl(demo, "set_disk_free_limit", "900000GB")
    wait_until(lambda: demo.json("--demo", "survey")["alarms"], PATIENCE_SECONDS, "the alarm")

    with demo.edited("definitions.json", with_exchange):
        output = demo.run(*UP, code=ExitCode.DEGRADED)
        assert "apply the definitions" not in demo.run(*UP, "--plan")

    assert "disk alarm" in output
    assert "no progress" not in output
