"""`down` keeps a real demo's data, and `clean` removes it."""

import signal

import pika
import pytest

from rmqcluster.deploy.demo import proc
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import broker_of

pytestmark = [pytest.mark.broker, pytest.mark.slow]


def test_a_message_outlasts_down_but_not_clean():
    with typed_demo(1) as demo:
        with demo.connection(1) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare("kept", durable=True, arguments={"x-queue-type": "quorum"})
            channel.basic_publish("", "kept", b"still here", pika.BasicProperties(delivery_mode=2))
        assert demo.json("--demo", "check")["problems"] == []
        assert f"server rmq1 127.0.0.1:{demo.state.node(1).amqp_port} track" in demo.run("--demo", "haproxy")

        demo.run("--demo", "down", code=1)
        assert demo.state.node(1).is_up
        proc.send([broker_of(demo.state, 1)], signal.SIGSTOP)
        assert "its broker was killed before it had shut down" in demo.run("--demo", "down", "--yes")
        assert proc.marked(demo.state.marker()) == []
        assert not demo.state.redis.is_up

        demo.run("--demo", "up")
        with demo.connection(1) as connection:
            assert connection.channel().basic_get("kept")[2] == b"still here"

        assert "confirm with --name" in demo.run("--demo", "clean", "--yes", code=1)
        assert demo.state.node(1).is_up
        demo.run("--demo", "clean", "--name", "demo")
        assert not demo.directory.exists()
