"""A dead letter that was read is acknowledged only once its copy is safe."""

from concurrent.futures import Future
from unittest.mock import Mock, call

import pika
import pytest

from rmqcluster.client import DeadLetter, Nacked, Refused, Server, Servers
from rmqcluster.client.dead_letters import _Renewal


@pytest.mark.parametrize(
    ("failures", "acks"),
    [
        ({}, [call(3, multiple=True), call(6, multiple=True)]),
        ({2: Refused("too large")}, [call(1, multiple=True), call(3), call(4), call(5), call(6)]),
        ({3: Nacked("3", "full")}, []),
        ({4: Nacked("4", "full")}, [call(3, multiple=True), call(5), call(6)]),
    ],
)
def test_no_acknowledgement_covers_a_letter_without_a_copy(monkeypatch, caplog, failures, acks):
    def publish(exchange, routing_key, body, properties):
        sent = Future()
        if error := failures.get(int(body)):
            sent.set_exception(error)
        else:
            sent.set_result(None)
        return sent

    monkeypatch.setattr("rmqcluster.client.dead_letters.through_any", Mock())
    channel, renewal = Mock(), _Renewal("q.dead-letters", Servers([Server("127.0.0.1", 1)]), Mock(publish=publish))
    for tags in ((3, 1, 2), (6, 4, 5)):  # sorted by time, not by tag
        renewal.replace(channel, [(tag, DeadLetter(b"%d" % tag, pika.BasicProperties(), "q", "", "")) for tag in tags])
    assert channel.basic_ack.call_args_list == acks
    assert ("q.dead-letters: letters cannot be written back" in caplog.text) == bool(failures)
