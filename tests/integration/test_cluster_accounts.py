"""What provisioning gives applications on a real broker: their rights, and queues that keep their messages."""

import json

from cluster import get_message
from support import PATIENCE_SECONDS, wait_until

QUORUM = {"x-queue-type": "quorum"}


def give_back(channel, queue, times):
    for number in range(times):
        delivery = wait_until(lambda: get_message(channel, queue), PATIENCE_SECONDS, f"delivery {number + 1}, {queue}")
        channel.basic_reject(delivery[0].delivery_tag, requeue=True)


def test_a_message_outlasts_the_default_delivery_limit(formed):
    """In a shipped queue, an application's, and one with a policy of the user's, which still applies."""
    formed.heal()
    formed.ctl(1, "set_policy", "-p", "/fog", "mine", r"^app1\.capped$", json.dumps({"max-length": 1}))
    with formed.channel(1) as channel:
        channel.queue_purge("dlq")
        for queue in ("app1.plain", "app1.capped"):
            channel.queue_declare(queue, durable=True, arguments=QUORUM)
        channel.basic_publish("", "app1.capped", b"pushed out")
        for queue in ("dlq", "app1.plain", "app1.capped"):
            channel.basic_publish("", queue, b"kept", mandatory=True)
            give_back(channel, queue, 25)
            delivery = wait_until(lambda q=queue: get_message(channel, q), PATIENCE_SECONDS, "the last delivery")
            channel.basic_ack(delivery[0].delivery_tag)
            assert (delivery[2], delivery[0].message_count) == (b"kept", 0)
        for queue in ("app1.plain", "app1.capped"):
            channel.queue_delete(queue)
    formed.ctl(1, "clear_policy", "-p", "/fog", "mine")
