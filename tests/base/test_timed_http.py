"""No HTTP answer takes longer than its deadline, however slowly it comes."""

import socket
import threading
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.base.timed_http import Timed
from rmqcluster.broker.http import ManagementClient
from rmqcluster.deploy.demo import watch
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate import status_sources
from tests.support.common import PATIENCE_SECONDS

SECONDS = 0.2
HEADERS = b"HTTP/1.1 200 OK\r\nContent-Length: 100000\r\nX-Slow: "


@pytest.fixture(params=["headers", "body"])
def port(request: pytest.FixtureRequest) -> Iterator[int]:
    """Of a server that sends the rest of its headers, or its body, a byte at a time, each well within any timeout."""
    done = threading.Event()

    def drip() -> None:
        connection, _ = server.accept()
        with connection:
            connection.sendall(HEADERS + (b"\r\n\r\n" if request.param == "body" else b""))
            try:
                while not done.wait(SECONDS / 10):
                    connection.sendall(b"1")
            except OSError:
                return  # the client has had enough

    with socket.create_server(("127.0.0.1", 0)) as server:
        dripping = threading.Thread(target=drip, daemon=True)
        dripping.start()
        yield server.getsockname()[1]
        done.set()
        dripping.join(PATIENCE_SECONDS)


def ask_broker(port: int) -> None:
    with pytest.raises(BrokerUnavailable, match="did not answer in time"):
        ManagementClient(f"127.0.0.1:{port}", "monitor", Secret("s"), seconds=SECONDS).get("/")


def ask_supervisor(port: int) -> None:
    with pytest.raises(status_sources.NoAnswer):
        status_sources.fetch(f"127.0.0.1:{port}", "/status")


def ask_demo(port: int) -> None:
    assert watch.read_report(SimpleNamespace(http_port=port)) is None


@pytest.mark.ci
@pytest.mark.parametrize("ask", [ask_broker, ask_supervisor, ask_demo])
def test_a_dripping_server_holds_nobody(ask: Callable[[int], None], port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """One deadline covers status line, headers and body, which would drip for longer than a test may run."""
    for module in (status_sources, watch):
        monkeypatch.setattr(module, "ANSWER_SECONDS", SECONDS)
    with patch.object(Timed, "allow", autospec=True, side_effect=Timed.allow) as allow:
        ask(port)

    assert 0 < sum(call.args[1] for call in allow.call_args_list) < 4 * SECONDS
