"""A federated consumer passes on a refusal only while every server refuses."""

import queue
from types import SimpleNamespace

import pytest

from rmqcluster.client import Server, Servers, federation
from rmqcluster.client.errors import Closed, Refused
from tests.support.common import wait_until


class EmptyQueueConsumer:
    is_refused = True

    def __init__(self, *_, **__):
        self._connection = SimpleNamespace(check_process=lambda: None, is_inherited=False)
        self._closings = queue.SimpleQueue()

    def get(self, timeout=None):
        if self.is_refused:
            raise Refused("no access")
        try:
            raise self._closings.get(timeout=timeout)
        except queue.Empty:
            raise TimeoutError from None

    def close(self, _timeout):
        self._closings.put(Closed("closed"))


def test_a_refusal_ends_without_a_message(monkeypatch):
    monkeypatch.setattr(federation, "Consumer", EmptyQueueConsumer)
    monkeypatch.setattr(federation, "REFUSED_SECONDS", 0.01)
    servers = Servers([Server(host, 5672, "user", "password", "/") for host in ("a", "b")])

    def error_of_get():
        with pytest.raises((Refused, TimeoutError)) as raised:
            consumer.get(0.01)
        return raised.type

    with federation.FederatedConsumer("orders", servers, 1, 0, "test") as consumer:
        wait_until(lambda: error_of_get() is Refused, 10, "all servers refuse")
        monkeypatch.setattr(EmptyQueueConsumer, "is_refused", False)
        wait_until(lambda: error_of_get() is TimeoutError, 10, "the refusal has ended")
