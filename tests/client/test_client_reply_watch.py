"""When the end of an address for replies means that its client has gone."""

from dataclasses import dataclass
from unittest.mock import Mock

import pytest
from pika.exceptions import ChannelClosedByBroker

from rmqcluster.client.connection import Connection
from rmqcluster.client.reply_watch import ClosedAddresses, _ConnectedWitness


@dataclass
class Witness:
    answer: bool | None = True
    is_connected: bool = True
    breaks: int = 0
    questions: int = 0

    def knows(self, _):
        self.questions += 1
        return self.answer


def verdicts(second, *, is_seen_open=True):
    """At each half second after the first broker has missed the address, while the second one is as given."""
    closed = ClosedAddresses()
    if is_seen_open:
        assert closed.find({"worker": False}, [Witness(), Witness()], 0) == []
    return [bool(closed.find({"worker": True}, [Witness(False), second], 1 + step / 2)) for step in range(8)]


@pytest.mark.parametrize("second", [Witness(False), Witness(None, is_connected=False)])
def test_it_is_reported_once_after_a_grace_also_with_a_broker_that_was_down_before(second):
    assert verdicts(second) == [False, False, True, False, False, False, False, False]


@pytest.mark.parametrize(
    "second",
    [Witness(None, False, breaks=1), Witness(False, breaks=1), Witness(None), Witness(True)],
    ids=["stopped", "restarted", "frozen", "partitioned"],
)
def test_it_is_not_reported_if_a_broker_may_be_the_cause(second):
    assert not any(verdicts(second))


def test_it_is_not_reported_if_it_was_never_seen_open():
    assert not any(verdicts(Witness(False), is_seen_open=False))


def test_an_address_that_is_not_urgent_is_looked_at_once_after_each_break():
    closed, witness = ClosedAddresses(), Witness()
    for now in range(10):
        witness.breaks = now // 5
        closed.find({"worker": False}, [witness], now)
    assert witness.questions == 2


def test_an_address_that_has_ended_is_no_warning(monkeypatch, caplog):
    monkeypatch.setattr(Connection, "_run", lambda _: None)
    monkeypatch.setattr("rmqcluster.client.connection.IOLoop", Mock())
    monkeypatch.setattr("rmqcluster.client.connection.lifecycle", Mock())
    connection = _ConnectedWitness(Mock(), "watch")._connection
    connection._amqp = connection._server = Mock()
    for code, text in ((404, "NOT_FOUND"), (403, "ACCESS_REFUSED")):
        connection._channel = channel = Mock()
        connection._on_channel_end(channel, ChannelClosedByBroker(code, text))
    [warning] = [record.message for record in caplog.records if record.levelname == "WARNING"]
    assert "ACCESS_REFUSED" in warning
