"""Whether a response counts as received, over a real TCP connection."""

import socket

import pytest

from rmqcluster.supervisor.api import http_server


@pytest.fixture
def ends():
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as server,
    ):
        yield server, client


def test_a_client_that_has_left_receives_nothing(ends):
    server, client = ends
    client.close()
    assert server.recv(1) == b""
    assert not http_server.deliver(server, lambda: server.sendall(b"410"))


def test_a_client_that_is_slow_to_close_has_received_what_its_host_acknowledged(ends):
    server, _ = ends
    assert http_server.deliver(server, lambda: server.sendall(b"410"))


def test_a_response_that_is_stuck_on_its_way_is_not_received(ends, monkeypatch):
    monkeypatch.setattr(http_server, "CLOSE_SECONDS", 0.0)
    server, _ = ends
    assert not http_server.deliver(server, lambda: server.send(bytes(16_000_000), socket.MSG_DONTWAIT))
