"""The MQTT recipe of the manual, with an application's account and names that the client chooses."""

import re
import socket
import struct
from contextlib import contextmanager

import pytest
from cluster import HOST, PROJECT
from support import PATIENCE_SECONDS

from rmqcluster.demo import layout, tcp_ports

CONNECT, CONNACK, PUBLISH_QOS_1, PUBACK, SUBSCRIBE, SUBACK = 0x10, 0x20, 0x32, 0x40, 0x82, 0x90
PERSISTENT_WITH_LOGIN = 0xC0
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


@pytest.mark.slow
def test_a_message_for_an_absent_mqtt_client_waits_in_a_quorum_queue(make_cluster):
    [recipe] = re.findall(r"```ini\n(mqtt\..*?)```", (PROJECT / "docs/connect.md").read_text(), re.DOTALL)
    one = make_cluster(1, series="4.2")
    [port] = tcp_ports.free_ports(1)
    home = layout.make_directory(one.demo.node_directory(1), one.owner)
    layout.make_directory(home / "conf.d", one.owner)
    layout.write(home / "conf.d" / "70-mqtt.conf", f"{recipe}mqtt.listeners.tcp.1 = {HOST}:{port}\n", one.owner)
    plugins = layout.write(home / "with_mqtt", "[rabbitmq_management,rabbitmq_mqtt].\n", one.owner)
    one.redis_start()
    one.start(extra={"RABBITMQ_ENABLED_PLUGINS_FILE": str(plugins)})
    one.await_members()
    password = one.secret("application")

    with session(port, "display", password) as display:
        send(display, SUBSCRIBE, PACKET_ID + text("rooms/+") + b"\1")
        assert receive(display) == (SUBACK, PACKET_ID + b"\1")
    with session(port, "sensor", password) as sensor:
        send(sensor, PUBLISH_QOS_1, text("rooms/hall") + PACKET_ID + b"21.5")
        assert receive(sensor) == (PUBACK, PACKET_ID)
    with session(port, "display", password) as display:
        assert receive(display)[1].endswith(b"21.5")
    assert one.api(1, "/api/queues/app1/mqtt-subscription-displayqos1")[1]["type"] == "quorum"
