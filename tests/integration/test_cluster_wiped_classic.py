"""A member with a blank disk is held if it had a classic queue, even one that was empty when it was last seen."""

import json

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker, NackError

from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(500)]

DELAY = {
    "x-message-ttl": 100,
    "x-expires": 3_600_000,
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": "jobs",
}
QUEUES = {"jobs": {"x-queue-type": "quorum"}, "delay": DELAY, "priority": {"x-max-priority": 5}}


def declare(cluster, number, name):
    with cluster.channel(number) as channel:
        channel.queue_declare(name, durable=True, arguments=QUEUES[name] | {"x-queue-leader-locator": "client-local"})


def publish(cluster, name, body):
    with cluster.channel(1) as channel:
        channel.basic_publish("", name, body, pika.BasicProperties(delivery_mode=2))


def take(cluster, name):
    with cluster.channel(2) as channel:
        return wait_until(lambda: channel.basic_get(name, auto_ack=True)[2], PATIENCE_SECONDS, f"{name} delivers")


def await_hold(cluster):
    """Return the advice of `status` once the third member is held."""

    def advice():
        status = json.loads(cluster.cli(1, "status", "--json").stdout)
        return status["do"] if "only its old disk holds" in str(status) else None

    return wait_until(advice, PATIENCE_SECONDS, "the member is held")


def test_the_hold_keeps_a_late_message_and_ends_with_one_command(make_cluster):
    cluster = make_cluster(3)
    cluster.form()
    for name in QUEUES:
        declare(cluster, 3, name)
    wait_until(lambda: "with 0 messages" in " ".join(cluster.cli(1, "status").stdout.split()), PATIENCE_SECONDS, "idle")
    publish(cluster, "priority", b"after the last count")
    cluster.kill(3)
    cluster.lose_disk(3)
    cluster.start(3)
    await_hold(cluster)

    publish(cluster, "jobs", b"meanwhile")
    assert take(cluster, "jobs") == b"meanwhile"
    with pytest.raises(NackError):
        publish(cluster, "delay", b"refused, and so not lost")
    with pytest.raises(ChannelClosedByBroker, match="404"):
        declare(cluster, 1, "priority")

    cluster.kill(3)
    cluster.return_disk(3)
    cluster.start(3)
    cluster.await_members()
    assert take(cluster, "priority") == b"after the last count"

    cluster.kill(3)
    cluster.wipe_disk(3)
    cluster.start(3)
    advice = str(await_hold(cluster))
    assert (advice.count("rmqcluster "), f"replace {cluster.name(3)}" in advice) == (1, True)
    cluster.ask(1, "replace", cluster.name(3), "--yes")
    cluster.await_members()
    for name in QUEUES:
        declare(cluster, 1, name)
    publish(cluster, "delay", b"delayed")
    assert take(cluster, "jobs") == b"delayed"
