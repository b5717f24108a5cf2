"""A real member with the operator's own virtual host, plugins and files, saved as Windows saves them."""

import json
import socket
import struct
from dataclasses import replace

import pytest

from rmqcluster.broker.definitions import mistakes as definition_mistakes
from rmqcluster.broker.definitions import reading as definitions
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.deploy.demo.tcp_ports import free_ports
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.slow


def text(value):
    return struct.pack(">H", len(value)) + value.encode()


def stream_greeting(port, password, vhost):
    """The answer to `open` in the stream protocol, which tells a client where this broker is."""
    login = f"\0admin\0{password}".encode()
    with socket.create_connection((HOST, port), timeout=PATIENCE_SECONDS) as connection:

        def receive():
            (size,) = struct.unpack(">I", connection.recv(4, socket.MSG_WAITALL))
            return connection.recv(size, socket.MSG_WAITALL)

        def send(frame):
            connection.sendall(struct.pack(">I", len(frame)) + frame)

        def ask(key, body):
            send(struct.pack(">HHI", key, 1, 1) + body)
            return receive()

        connection.setblocking(True)
        ask(0x11, struct.pack(">I", 0))
        ask(0x12, b"")
        ask(0x13, text("PLAIN") + struct.pack(">I", len(login)) + login)
        send(receive())  # its proposal of frame size and heartbeat
        return ask(0x15, text(vhost))


def on_windows(file, content):
    file.write_bytes(content.replace("\n", "\r\n").encode("utf-8-sig"))


def test_another_vhost_with_streams_and_an_export(make_cluster):
    made = make_cluster(1, {"RMQCLUSTER_VHOST": "shop", "RMQCLUSTER_ADVERTISED_HOST": "mq1.example.org"})
    directory, port = made.demo.directory, max(free_ports(20))
    own = f"stream.listeners.tcp.1 = {HOST}:{port}\nlog.console.level = debug\nmanagement.tcp.port = 8080\n"
    on_windows(directory / "rabbitmq.conf", (directory / "rabbitmq.conf").read_text() + own)
    on_windows(directory / "plugins", "[rabbitmq_management,\n rabbitmq_stream].\n")
    more = {"RABBITMQ_ENABLED_PLUGINS_FILE": str(directory / "plugins"), "RMQCLUSTER_ADVERTISED_STREAM_PORT": "15552"}
    made.demo = replace(made.demo, settings=made.demo.settings | more)
    made.form()

    whole = made.api(1, "/api/definitions")[1]
    assert "fog" not in json.dumps({**whole, "users": []})  # a hash may hold any letters
    assert {row["vhost"] for row in whole["queues"]} == {"shop"}
    assert len(whole["queues"]) == 14
    assert made.ctl(1, "eval", "application:get_env(rabbit, default_vhost).").strip() == '{ok,<<"shop">>}'
    greeting = stream_greeting(port, made.secret("admin"), "shop")
    assert text("advertised_host") + text("mq1.example.org") in greeting
    assert text("advertised_port") + text("15552") in greeting
    assert made.logged(1, "[debug]")
    assert made.logged(1, "management.tcp.port = 8080 is not used; set RMQCLUSTER_MANAGEMENT_PORT")

    beside = made.cli(1, "validate", "--json")
    assert (beside.returncode, json.loads(beside.stdout)["problems"]) == (0, [])
    one = made.api(1, "/api/definitions/shop")[1]
    for export in (whole, one):
        assert list(definition_mistakes.mistakes(definitions.check(export))) == []
        assert list(definition_mistakes.unused(definitions.check(export))) == []

    # The export of one virtual host, with a single queue of its own, for another one that also runs tasks.
    orders = {**one["queues"][0], "name": "orders"}
    on_windows(directory / "definitions.json", json.dumps({**one, "queues": [orders], "bindings": []}, indent=1))
    made.terminate(1)
    made.exit_code(1, PATIENCE_SECONDS)
    made.start(1, extra={"RMQCLUSTER_VHOST": "back office", "RMQCLUSTER_TASKS": "true"})
    made.await_members()

    def provisioned():
        rows = made.api(1, "/api/definitions")[1]["queues"]
        return {row["name"] for row in rows if row["vhost"] == "back office"} == {"orders", *names}

    names = [row["name"] for row in whole["queues"]]
    wait_until(provisioned, PATIENCE_SECONDS, "the export and the queues of tasks are in the new virtual host")
    assert made.api(1, "/api/queues/shop/dlq")[0] == 200
