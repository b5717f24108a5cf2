"""A shovel runs on exactly one member. Two of it would each forward every message of their exchange."""

import pytest

from tests.support.clusters.typed_demo import lived_in_demo
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.lived_in import PERSISTENT, QUORUM, VHOST

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(900)]
URI = f"amqp:///{VHOST}"
SHOVEL = {"src-uri": URI, "src-exchange": "news", "src-exchange-key": "#", "dest-uri": URI, "dest-queue": "copies"}


def assert_forwards_once(home):
    def subscriptions():
        return home.api("GET", f"exchanges/{VHOST}/news/bindings/source")

    wait_until(subscriptions, PATIENCE_SECONDS, "the shovel runs")
    with home.channel() as channel:
        channel.confirm_delivery()
        sent = [b"%d" % number for number in range(50)]
        for body in sent:
            channel.basic_publish("news", "key", body, PERSISTENT, mandatory=True)
        deliveries = channel.consume("copies", auto_ack=True, inactivity_timeout=PATIENCE_SECONDS)
        assert [next(deliveries)[2] for _ in sent] == sent
    assert len(subscriptions()) == 1


def test_a_member_that_returns_to_a_new_cluster_starts_no_second_shovel():
    with lived_in_demo(3) as demo:
        with demo.home.channel() as channel:
            channel.exchange_declare("news", "topic", durable=True)
            channel.queue_declare("copies", durable=True, arguments=QUORUM)
        demo.home.api("PUT", f"parameters/shovel/{VHOST}/news", {"value": SHOVEL})  # on the first member
        assert_forwards_once(demo.home)

        demo.run("--demo", "kill", "2")
        demo.run("--demo", "start", "2")

        assert_forwards_once(demo.home)
