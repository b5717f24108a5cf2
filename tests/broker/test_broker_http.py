"""A question to a management API has its deadline, whatever it waits for."""

import socket
import threading
from dataclasses import replace
from http.client import HTTPException

import pytest

from rmqcluster.base import timed_http
from rmqcluster.base.config.settings import Secret
from rmqcluster.broker import http
from rmqcluster.errors import BrokerRefused, BrokerUnavailable
from tests.support.backup_rig import memory_broker
from tests.support.common import PATIENCE_SECONDS


def test_a_name_server_that_is_gone_does_not_outlast_the_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    """A name that nobody resolves in time is a broker that does not answer in time."""
    end = threading.Event()

    def never_answered(*_: object, **__: object) -> list[object]:
        end.wait()
        return []

    monkeypatch.setattr(socket, "getaddrinfo", never_answered)
    try:
        with pytest.raises(BrokerUnavailable, match=r"rabbitmq2:15672.*could not be resolved in time"):
            http.ManagementClient("rabbitmq2:15672", "someone", Secret("x"), seconds=0.2).get("/api/nodes")
    finally:
        end.set()


@pytest.mark.parametrize(
    "address", ["rabbitmq2", "rabbitmq2:", ":1", "rabbitmq2:²", "rabbitmq2:65536", "rabbitmq2:" + "9" * 5000]
)
def test_an_address_that_is_none_is_a_broker_that_does_not_answer(address: str) -> None:
    """Addresses come from Redis: whatever stands there ends in the one error that callers expect."""
    with pytest.raises(BrokerUnavailable, match="not a management address; it must be"):
        http.ManagementClient(address, "someone", Secret("x"), seconds=0.2).get("/api/nodes")


def test_a_refusal_carries_its_status_and_reason() -> None:
    with memory_broker() as broker:
        broker.refuses = "queues"
        client = http.ManagementClient(f"127.0.0.1:{broker.port}", "admin", Secret("canary-of-admin"))
        client.send("POST", "/api/definitions", {"vhosts": [{"name": "shop"}]})
        with pytest.raises(http.StatusError) as refused:
            client.send("POST", "/api/definitions", {"queues": []})
        with pytest.raises(BrokerRefused) as denied:
            replace(client, user="other").get("/api/nodes")

    assert broker.imports == [{"vhosts": [{"name": "shop"}]}]
    assert (refused.value.status, refused.value.reason) == (400, "not today")
    assert (denied.value.status, denied.value.reason) == (401, "")


def test_a_request_that_may_have_arrived_differs_from_one_that_was_never_sent() -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        client = http.ManagementClient(f"127.0.0.1:{server.getsockname()[1]}", seconds=0.2)
        with pytest.raises(BrokerUnavailable) as unsent:
            client.send("PUT", "/")
        server.listen()
        with pytest.raises(http.ReplyLost):
            client.send("PUT", "/")

    assert not isinstance(unsent.value, http.ReplyLost)


def test_a_name_stays_one_part_of_the_path() -> None:
    assert http.api_path("queues", "/", "a/b c?#%é") == "/api/queues/%2F/a%2Fb%20c%3F%23%25%C3%A9"


def test_a_plain_request_refuses_a_body_instead_of_cutting_it_off() -> None:
    with memory_broker() as broker:

        def body(limit: int | None) -> bytes:
            connection = timed_http.TimedConnection("127.0.0.1", broker.port, timeout=PATIENCE_SECONDS)
            return timed_http.ask(connection, "GET", "/api/nodes", timed_http.login("admin", "canary-of-admin"), limit)[
                1
            ]

        whole = body(None)
        assert body(len(whole)) == whole
        with pytest.raises(HTTPException, match=f"past the limit of {len(whole) - 1} bytes"):
            body(len(whole) - 1)
