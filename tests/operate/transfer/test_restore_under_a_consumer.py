"""A running consumer gets the messages that `restore` brings back, although it has acknowledged them before."""

import pytest

from rmqcluster.cli.main import run
from rmqcluster.client import Consumer, Publisher
from tests.operate.transfer.transfer_rig import QUORUM
from tests.support.common import PATIENCE_SECONDS

pytestmark = pytest.mark.ci


def test_messages_that_were_acknowledged_by_mistake_come_again(place):
    if place.is_older("4.2"):
        pytest.skip("messages are saved only from 4.2 on")
    place.queue("orders", QUORUM)
    with Publisher(place.servers) as publisher:
        futures = [publisher.publish("", "orders", str(number)) for number in range(200)]
    sent = sorted(future.result().message_id for future in futures)
    assert run(["backup", "b.zip", "--messages", "--vhost", place.vhost, "--only", "definitions"]) == 0

    with Consumer("orders", place.servers) as consumer:

        def take():
            delivery = consumer.get(PATIENCE_SECONDS)
            delivery.ack()
            return delivery.message_id

        assert sorted(take() for _ in sent) == sent
        assert run(["restore", "b.zip", "--queue", "orders", "--add", "--yes"]) == 0
        assert sorted(take() for _ in sent) == sent
