"""A new password and a removed application on a real demo, as its clients see them."""

import pika
import pytest

from rmqcluster.deploy.demo.state import HOST
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, newest_series, wait_until
from tests.support.drivers.traffic import counted

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(1500)]
UP = ("--demo", "up")
BLOG = {"MQ_APP2_USER": "blog", "MQ_APP2_VHOST": "blog", "MQ_APP2_PASS": "canary-second"}
NO_BLOG = dict.fromkeys(BLOG, "")


def channels(demo, password):
    """One through each member."""
    login = pika.PlainCredentials("blog", password)
    addresses = (pika.ConnectionParameters(HOST, node.amqp_port, "blog", login) for node in demo.state.nodes)
    opened = [pika.BlockingConnection(address).channel() for address in addresses]
    for channel in opened:
        channel.confirm_delivery()
    return opened


def assert_locked_out(demo, opened, password):
    for channel in opened:
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            channel.basic_publish("", "posts", b"too late")
    with pytest.raises(pika.exceptions.ProbableAuthenticationError):
        channels(demo, password)


def test_access_ends_and_the_vhost_goes_once_it_is_empty():
    with typed_demo(3, newest_series()) as demo, counted(demo.servers()):
        demo.environment |= BLOG | {"MQ_APP2_PASS": "canary-first"}
        demo.run(*UP)
        opened = channels(demo, "canary-first")
        opened[0].queue_declare("posts", durable=True, arguments={"x-queue-type": "quorum"})
        opened[0].queue_declare("drafts", durable=True, arguments={"x-queue-type": "classic"})
        opened[0].basic_publish("", "posts", b"kept")

        demo.environment |= BLOG
        assert "account blog gets another password, which closes its connections: 127.0.0.1:" in demo.run(*UP)
        assert_locked_out(demo, opened, "canary-first")

        opened = channels(demo, "canary-second")
        demo.environment |= NO_BLOG
        assert "disables it, and closes its connections: 127.0.0.1:" in demo.run(*UP, "--plan")
        assert "1 disabled" in demo.run(*UP, "--yes")
        assert_locked_out(demo, opened, "canary-second")
        assert "vhost blog" in demo.run(*UP, "--remove-leftovers", "--yes").partition("kept, since")[2]

        demo.environment |= BLOG
        demo.run(*UP)
        opened = channels(demo, "canary-second")
        assert [opened[0].basic_get("posts", auto_ack=True)[2] for _ in range(2)] == [b"kept", None]

        demo.environment |= NO_BLOG
        assert "kept, since" not in demo.run(*UP, "--remove-leftovers", "--yes")
        assert_locked_out(demo, opened, "canary-second")
        assert demo.json(*UP, "--plan")["differences"] == []
        wait_until(lambda: "leftover" not in demo.run("--demo", "status"), PATIENCE_SECONDS, "no leftover is named")


def test_a_client_that_rereads_its_password_loses_nothing_in_a_rotation():
    with typed_demo(3, newest_series()) as demo, counted(demo.servers()):
        demo.run("--demo", "rotate", "accounts")
        assert demo.json(*UP, "--plan")["steps"] == []
