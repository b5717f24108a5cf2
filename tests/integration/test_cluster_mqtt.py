"""The MQTT recipe of the manual, with an application's account and names that the client chooses."""

import re
import socket
import struct
from contextlib import contextmanager

import pytest

from rmqcluster.deploy.demo import node, setups
from tests.support.clusters.cluster import HOST, PROJECT
from tests.support.common import PATIENCE_SECONDS, series_with_khepri

CONNECT, CONNACK, PUBLISH_QOS_1, PUBACK, SUBSCRIBE, SUBACK = 0x10, 0x20, 0x32, 0x40, 0x82, 0x90
PERSISTENT_WITH_LOGIN = 0xC0
QUORUM_VHOST = {"RMQCLUSTER_QUORUM_VHOSTS": "app1"}
PACKET_ID = b"\0\1"


def text(value):
    return struct.pack("!H", len(value)) + value.encode()


def send(stream, kind, body):
    assert len(body) < 128, "a longer packet needs more bytes for its length"
    stream.write(bytes([kind, len(body)]) + body)
    stream.flush()


def receive(stream):
    kind, length = stream.read(2)
    return kind, stream.read(length)


@contextmanager
def session(port, client, password):
    """A persistent session of MQTT 3.1.1."""
    with socket.create_connection((HOST, port), PATIENCE_SECONDS) as connection, connection.makefile("rwb") as stream:
        header = text("MQTT") + bytes([4, PERSISTENT_WITH_LOGIN, 0, 0])
        send(stream, CONNECT, header + text(client) + text("app1") + text(password))
        kind, (_, refusal) = receive(stream)
        assert (kind, refusal) == (CONNACK, 0)
        yield stream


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


@pytest.mark.release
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
