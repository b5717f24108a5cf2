"""Which server a client tries next, and how it is told which there are."""

import json
import socket
from collections.abc import Iterator
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest

from rmqcluster.client.server import ConnectionTimeouts, Server, parse_server
from rmqcluster.client.servers import Servers, configured
from rmqcluster.errors import ConfigurationError

A, B = Server("a"), Server("b")


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def test_a_server_that_failed_is_skipped_for_longer_each_time() -> None:
    """For 1, 2, 4 … s the other one is chosen; once it has worked, it counts from the start again."""
    clock = Clock()
    servers = Servers([A, B], monotonic=clock)
    for skipped in (1.0, 2.0, 4.0):
        servers.failed(A)
        clock.now += skipped - 0.01
        assert {servers.choose() for _ in range(50)} == {(B, 0.0)}
        clock.now += 0.01
        assert {server for server, _ in (servers.choose() for _ in range(50))} == {A, B}
    servers.worked(A)
    servers.failed(A)
    clock.now += 1.0
    assert {server for server, _ in (servers.choose() for _ in range(50))} == {A, B}


def test_when_all_failed_the_first_one_is_tried_again() -> None:
    """Nobody waits for longer than a second while there is a server to try."""
    clock = Clock()
    servers = Servers([A, B], monotonic=clock)
    for _ in range(9):
        servers.failed(B)
    servers.failed(A)

    assert servers.choose() == (A, 1.0)
    servers.remove(A)
    assert servers.choose() == (B, 1.0)


def test_servers_change_while_they_are_used() -> None:
    """Added twice is added once; the last one stays."""
    servers = Servers([A])
    servers.add(B)
    servers.add(B)
    assert servers.listed == (A, B)
    servers.set([B])
    with pytest.raises(ConfigurationError):
        servers.remove(B)


@pytest.mark.parametrize(
    ("url", "found"),
    [
        ("amqp://h", Server("h", 5672, "me", "secret", "/fog")),
        ("amqps://ann:p%40%2F%23%C3%BC@h:1/%2Fx", Server("h", 1, "ann", "p@/#ü", "/x", tls=True)),
        (" dns+amqp://h/v ", Server("h", 5672, "me", "secret", "v", every=True)),
        ("amqp://[::1]:2", Server("::1", 2, "me", "secret", "/fog")),
        ("http://ann@h:1", Server("h", 5672, "ann", "secret", "/fog", supervisor_port=1)),
        ("http://h", Server("h", 5672, "me", "secret", "/fog", supervisor_port=15680)),
    ],
)
def test_addresses(url: str, found: Server) -> None:
    """What an address does not say comes from the settings."""
    assert parse_server(url, Server("", 0, "me", "secret", "/fog")) == found


@pytest.mark.parametrize(
    "url", ["", "h:5672", "https://h", "dns+http://h", "amqp://", "amqp://u:secret@h:port", "amqp://u:secret@h?x=1"]
)
def test_a_bad_address_is_refused_without_its_password(url: str) -> None:
    """The message says what is allowed."""
    with pytest.raises(ConfigurationError, match="amqp://user@host:port/vhost") as error:
        parse_server(url, A)
    assert "secret" not in str(error.value)


def test_settings_of_the_environment(tmp_path: Path) -> None:
    """A list of servers, and a password from a file; a name stands for all its addresses."""
    password = tmp_path / "password"
    password.write_text("secret\n")
    password.chmod(0o600)
    environment = {
        "RMQCLUSTER_SERVERS": "amqp://h1,amqp://bob@h2",
        "RMQCLUSTER_USER": "ann",
        "RMQCLUSTER_PASSWORD_FILE": str(password),
    }

    assert configured(environment, None).listed == (
        Server("h1", 5672, "ann", "secret", "/fog"),
        Server("h2", 5672, "bob", "secret", "/fog"),
    )
    localhost, pause = configured({"RMQCLUSTER_SERVERS": "dns+amqp://localhost"}, None).choose()
    assert (localhost.host in ("127.0.0.1", "::1"), pause) == (True, 0.0)
    with pytest.raises(ConfigurationError, match="RMQCLUSTER_PASSWORD_FILE"):
        configured({"RMQCLUSTER_PASSWORD_FILE": "/nowhere"}, None)


class Supervisor(BaseHTTPRequestHandler):
    """Answers as a supervisor does, with the rows that a test gives."""

    rows: object = ()

    def do_GET(self) -> None:
        self.send_response(200 if self.path == "/status" else 404)
        self.end_headers()
        self.wfile.write(json.dumps({"members": self.rows}).encode())

    def log_message(self, *_: object) -> None:
        """Nothing."""


@pytest.fixture
def asked() -> Iterator[Server]:
    with HTTPServer(("127.0.0.1", 0), Supervisor) as server:
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield parse_server(f"http://127.0.0.1:{server.server_port}", Server("", user="me"))
        finally:
            server.shutdown()
            thread.join()


def row(host: str, **facts: object) -> dict[str, object]:
    return {"node": f"rabbit@{host}", "running": True, "state": "running", **facts}


def test_a_supervisor_names_the_members_that_take_clients(asked: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    """Not those that are down, drained or stopping; once it is silent, those that it named last."""
    rows = [row("a"), row("b", running=None, state=None), row("c", running=False), row("d", state="drained")]
    monkeypatch.setattr(Supervisor, "rows", rows)
    servers = Servers([asked])

    assert {str(servers.choose()[0]) for _ in range(30)} == {"amqp://me@a:5672", "amqp://me@b:5672"}
    monkeypatch.setattr(Supervisor, "rows", [row("c", running=False)])
    assert str(servers.choose()[0]) == "amqp://me@c:5672"
    monkeypatch.setattr(Supervisor, "rows", "nonsense")
    assert str(servers.choose()[0]) == "amqp://me@c:5672"


@pytest.mark.parametrize("listens", [False, True], ids=["refuses", "hangs"])
def test_a_supervisor_that_does_not_answer_may_have_a_broker_beside_it(listens: bool) -> None:
    """So there is always a server to try."""
    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        if listens:
            port.listen()
        asked = parse_server(f"http://127.0.0.1:{port.getsockname()[1]}", Server("", user="me"))

        assert Servers([asked], connect_seconds=0.2).choose() == (replace(asked, supervisor_port=0), 0.0)


def test_a_supervisor_that_knows_no_member_may_have_a_broker_beside_it(asked: Server) -> None:
    assert Servers([asked]).choose() == (replace(asked, supervisor_port=0), 0.0)


def test_a_server_may_fail_for_days() -> None:
    """The pause that doubles must not overflow: that would end the connection's thread."""
    server = Server("a")
    servers = Servers([server])
    for _ in range(2000):
        servers.failed(server)
    assert servers.choose() == (server, 1.0)


def test_a_malformed_name_leaves_the_others_usable() -> None:
    """Python's resolver raises no OSError for it."""
    servers = Servers([Server("a..b", every=True), Server("good")])
    assert "good" in {servers.choose()[0].host for _ in range(100)}


def test_timeouts_come_from_the_address_or_the_environment() -> None:
    environment = {
        "RMQCLUSTER_SERVERS": "amqp://a,amqp://b/v?heartbeat=60&connection_timeout=4500",
        "RMQCLUSTER_AMQP_HEARTBEAT_SECONDS": "30",
        "RMQCLUSTER_CONNECT_SECONDS": "20",
        "RMQCLUSTER_SILENCE_SECONDS": "7",
    }
    servers = configured(environment, None)
    found = [servers.with_servers([one]).timeouts(one) for one in servers.listed]
    assert found == [ConnectionTimeouts(7, 30, 20, 7, 7), ConnectionTimeouts(7, 60, 4.5, 4.5, 7)]
    brief = servers.with_heartbeat(2)
    assert [brief.timeouts(one).heartbeat_seconds for one in brief.listed] == [2, 2]
    assert configured({}, None).timeouts(A) == Servers([A]).timeouts(A) == ConnectionTimeouts()


@pytest.mark.parametrize("query", ["heartbeat=0", "heartbeat=", "heartbeat=1.5", "connection_timeout=5", "other=1"])
def test_a_bad_option_is_refused(query: str) -> None:
    with pytest.raises(ConfigurationError, match="heartbeat=SECONDS"):
        parse_server(f"amqp://h?{query}", A)


@pytest.mark.parametrize("given", [{"heartbeat_seconds": 0}, {"heartbeat_seconds": 2.5}, {"connect_seconds": -1}])
def test_a_bad_timeout_is_refused(given) -> None:
    for make in (lambda: Servers([A], **given), lambda: Server("a", **given)):
        with pytest.raises(ConfigurationError, match=next(iter(given))):
            make()


def test_connecting_may_take_long_only_when_no_other_server_is_left() -> None:
    """So a hung member costs little, and a slow link still connects."""
    servers = Servers([A, B])
    servers.choose()
    assert servers.timeouts(A) == ConnectionTimeouts(connect_seconds=2.5, tcp_seconds=1)
    servers.failed(B)
    assert (servers.timeouts(A).connect_seconds, servers.timeouts(B).connect_seconds) == (10, 2.5)


def test_a_member_without_plain_ports_is_reached_by_amqps(asked: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Supervisor, "rows", [row("a", tls="only")])
    assert str(Servers([asked]).choose()[0]) == "amqps://me@a:5671"
