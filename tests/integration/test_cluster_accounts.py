"""What provisioning gives applications on a real broker: their rights, and queues that keep their messages."""

import json

import pytest
from pika.exceptions import ChannelClosedByBroker

from rmqcluster.client.topology import through_any
from tests.support.clusters.cluster import get_message
from tests.support.common import PATIENCE_SECONDS, wait_until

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


def test_doctor_names_the_queue_that_would_drop_in_an_own_vhost(formed):
    """Any name may be used there. A plain queue is protected, and so are the shipped ones."""
    formed.heal()
    own = formed.servers(user="app1", secret="application", vhost="app1")
    queues = {"plain": QUORUM, "limited": {**QUORUM, "x-delivery-limit": 3}}

    def declare(channel):
        for name, arguments in queues.items():
            channel.queue_declare(name, durable=True, arguments=arguments)

    def findings():
        found = [
            one for one in json.loads(formed.cli(1, "doctor", "--json").stdout) if one["about"] == "delivery limit"
        ]
        return all(one["level"] != "unknown" for one in found) and [one["found"] for one in found]

    through_any(own, declare, "not declared")
    assert wait_until(findings, PATIENCE_SECONDS, "the broker reports all policies") == [
        "app1 limited: a message that is returned more than 3 times is dropped"
    ]
    through_any(own, lambda channel: list(map(channel.queue_delete, queues)), "not deleted")


def test_a_worker_reads_a_users_own_task_queue(formed):
    """But it cannot copy all tasks to an exchange that it writes."""
    formed.heal()
    with formed.channel(1) as admin, formed.channel(1, "worker1", formed.secret("worker")) as worker:
        admin.queue_declare("tasks.foo", durable=True, arguments=QUORUM)
        admin.basic_publish("", "tasks.foo", b"job", mandatory=True)
        assert worker.basic_get("tasks.foo", auto_ack=True)[2] == b"job"
        with pytest.raises(ChannelClosedByBroker, match="ACCESS_REFUSED"):
            worker.exchange_bind("results.topic", "tasks.direct", "normal")
        admin.queue_delete("tasks.foo")
