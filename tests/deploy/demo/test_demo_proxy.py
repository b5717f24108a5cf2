"""A real demo's proxy follows its plugins and its size, and `status` misses it."""

import socket

import pytest

from rmqcluster.deploy.demo import proxy
from rmqcluster.deploy.demo.state import HOST
from tests.support.clusters.typed_demo import typed_demo

pytestmark = [
    pytest.mark.broker,
    pytest.mark.slow,
    pytest.mark.skipif(not proxy.is_installed(), reason="HAProxy is not installed"),
]


def logs_in_with_stomp(state):
    password = state.secret_file("application").read_text().strip()
    with socket.create_connection((HOST, state.proxy_ports["stomp"]), 30) as client:
        client.sendall(f"CONNECT\nhost:app1\nlogin:app1\npasscode:{password}\n\n\0".encode())
        return client.recv(9) == b"CONNECTED"


def test_it_follows_the_members():
    with typed_demo(1) as demo:
        first = demo.state
        assert f'@{HOST}:{first.proxy_ports["amqp"]}/app1"' in demo.run("--demo", "up")
        assert demo.state.proxy == first.proxy
        assert demo.json("--demo", "status")["proxies"] == {"running": 1, "wanted": 1}

        proxy.stop(first)
        assert "not running: the proxy" in demo.run("--demo", "status", code=1)
        demo.run("--demo", "up")

        with (proxy.directory(first) / "haproxy.cfg").open("a") as configuration:
            configuration.write("# as another release wrote it\n")
        assert proxy.RECONFIGURED in demo.run("--demo", "up", "--yes")

        (first.directory / "enabled_plugins").write_text("[rabbitmq_management,rabbitmq_stomp].\n")
        assert proxy.RESTARTS in demo.run("--demo", "up", "--yes")
        assert logs_in_with_stomp(demo.state)

        assert proxy.RESTARTS in demo.run("--demo", "scale", "3", "--yes")
        demo.run("--demo", "kill", "1")
        assert logs_in_with_stomp(demo.state)
        assert demo.state.proxy_ports["amqp"] == first.proxy_ports["amqp"]
