"""The MQTT recipe of the manual, with an application's account and names that the client chooses."""

import re

import pytest

from rmqcluster.deploy.demo import node, setups
from tests.support.clusters.cluster import PROJECT
from tests.support.common import PATIENCE_SECONDS, never, series_with_khepri, wait_until
from tests.support.mqtt_client import (
    PACKET_ID,
    PINGREQ,
    PINGRESP,
    PUBACK,
    PUBLISH_QOS_1,
    SUBACK,
    SUBSCRIBE,
    receive,
    send,
    session,
    text,
)

QUORUM_VHOST = {"RMQCLUSTER_QUORUM_VHOSTS": "app1"}


def start_with_recipe(cluster, variables=None):
    """Returns the port of MQTT."""
    [recipe] = re.findall(r"```ini\n(mqtt\..*?)```", (PROJECT / "docs/connect.md").read_text(), re.DOTALL)
    with (cluster.demo.directory / "rabbitmq.conf").open("a") as file:
        file.write(recipe)
    (cluster.demo.directory / setups.PLUGINS).write_text("[rabbitmq_management,rabbitmq_mqtt].\n")
    cluster.redis_start()
    cluster.start(extra=variables)
    cluster.await_members()
    return cluster.demo.node(1).plugin_ports["mqtt.listeners.tcp"]


def leave_message(port, client, password):
    with session(port, client, password) as subscriber:
        send(subscriber, SUBSCRIBE, PACKET_ID + text(f"{client}/+") + b"\1")
        assert receive(subscriber) == (SUBACK, PACKET_ID + b"\1")
    with session(port, "sensor", password) as sensor:
        send(sensor, PUBLISH_QOS_1, text(f"{client}/hall") + PACKET_ID + b"21.5")
        assert receive(sensor) == (PUBACK, PACKET_ID)


def queue_type(cluster, client):
    return cluster.api(1, f"/api/queues/app1/mqtt-subscription-{client}qos1")[1]["type"]


@pytest.mark.slow
def test_a_message_for_an_absent_mqtt_client_waits_in_a_quorum_queue(make_cluster):
    cluster = make_cluster(1, series="4.2")
    port = start_with_recipe(cluster, QUORUM_VHOST)
    password = cluster.secret("application")

    leave_message(port, "display", password)
    with session(port, "display", password) as display:
        assert receive(display)[1].endswith(b"21.5")
    assert queue_type(cluster, "display") == "quorum"


@pytest.mark.slow
def test_a_classic_session_goes_on_when_new_ones_are_replicated(make_cluster):
    cluster = make_cluster(1, series=series_with_khepri())
    port = start_with_recipe(cluster, QUORUM_VHOST | {"RMQCLUSTER_MQTT_QUORUM_SESSIONS": ""})
    password = cluster.secret("application")
    assert cluster.api(1, "/api/vhosts/app1")[1]["default_queue_type"] == "quorum"
    leave_message(port, "old", password)

    node.stop(cluster.demo, 1)
    cluster.start(extra=QUORUM_VHOST)
    cluster.await_members()
    with session(port, "old", password) as old:
        assert receive(old)[1].endswith(b"21.5")
        send(old, SUBSCRIBE, PACKET_ID + text("more") + b"\1")
        assert receive(old) == (SUBACK, PACKET_ID + b"\1")
    leave_message(port, "new", password)
    assert (queue_type(cluster, "old"), queue_type(cluster, "new")) == ("classic", "quorum")


def await_true(cluster, expression):
    wait_until(lambda: cluster.ctl(1, "eval", f"catch {expression}.").strip() == "true", PATIENCE_SECONDS, expression)


def is_connected(client):
    """False also if anything else, such as an acknowledgement, comes before the answer."""
    send(client, PINGREQ, b"")
    return receive(client) == (PINGRESP, b"")


def publish_as_the_subscriber_leaves(cluster, port, publisher):
    """RabbitMQ's worker pool removes a queue's record after the queue has exited. The message is routed in between."""
    with session(port, "display", cluster.secret("application"), is_clean=True) as subscriber:
        send(subscriber, SUBSCRIBE, PACKET_ID + text("hall") + b"\1")
        assert receive(subscriber) == (SUBACK, PACKET_ID + b"\1")
        cluster.ctl(1, "eval", "sys:suspend(worker_pool).")
    lookup = 'rabbit_db_queue:get({resource, <<"app1">>, queue, <<"mqtt-subscription-displayqos1">>})'
    await_true(cluster, f"not is_process_alive(amqqueue:get_pid(element(2, {lookup})))")
    send(publisher, PUBLISH_QOS_1, text("hall") + PACKET_ID + b"21.5")
    assert is_connected(publisher)
    cluster.ctl(1, "eval", "sys:resume(worker_pool).")


@pytest.mark.slow
def test_a_publisher_whose_acknowledgement_is_lost_in_a_drain_is_disconnected(make_cluster):
    cluster = make_cluster(1, series=series_with_khepri())
    port = start_with_recipe(cluster, QUORUM_VHOST)
    password = cluster.secret("application")
    await_true(cluster, "is_pid(element(2, erlang:trace_info({rabbit_mqtt_confirms, reject, 2}, meta)))")

    with session(port, "sensor", password) as sensor, session(port, "earlier", password) as earlier:
        publish_as_the_subscriber_leaves(cluster, port, earlier)
        never(lambda: not is_connected(earlier), 10, "a publisher was disconnected without a drain")

        cluster.ctl(1, "eval", "rabbit_maintenance:mark_as_being_drained().")  # a whole drain would close all clients
        publish_as_the_subscriber_leaves(cluster, port, sensor)
        assert sensor.read(1) == b""
        assert is_connected(earlier)
