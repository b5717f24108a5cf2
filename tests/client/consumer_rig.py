"""A consumer on a channel that only records."""

from types import SimpleNamespace
from unittest.mock import Mock

import pika

from rmqcluster.client import Server, Servers

SERVERS = Servers([Server("127.0.0.1", 1)])


def disconnect(monkeypatch):
    """Give new consumers and runners stand-ins for all that would connect."""
    monkeypatch.setattr("rmqcluster.client.consumer.Connection", Mock(return_value=Mock(is_inherited=False)))
    monkeypatch.setattr("rmqcluster.client.consumer.DeadLetterWriter", Mock())
    monkeypatch.setattr("rmqcluster.client.slices.Bus", Mock())
    monkeypatch.setattr("rmqcluster.client.slices.Runner._steps_back", lambda *_: False)


class Rig:
    """Plays the connection's thread and the broker."""

    def __init__(self, consumer):
        self.consumer, self.tag, self.write = consumer, 0, consumer._dead_letters.write
        self.connect()

    def connect(self):
        self.channel = Mock()
        self.consumer.opened(self.channel)

    def reconnect(self):
        self.consumer.lost(OSError())
        self.connect()

    def deliver(self, returns=0, message_id="1", queue="q", body=b"x"):
        self.tag += 1
        method = SimpleNamespace(
            delivery_tag=self.tag, consumer_tag="c", exchange="", routing_key="", redelivered=returns != 0
        )
        properties = pika.BasicProperties(message_id=message_id, headers={"x-delivery-count": returns})
        self.consumer._on_message(queue, self.channel, method, properties, body)

    def ready(self):
        """Take all that is handed out now, without settling it."""
        return list(iter(lambda: self.consumer._take(0), None))

    def fail(self, backoff=None):
        self.consumer._failed(self.consumer.get(0), OSError("down"), backoff or self.consumer._backoff)

    def end_delays(self):
        self.consumer._delayed = dict.fromkeys(self.consumer._delayed, 0)
        self.consumer.tick()
        self.consumer.serve()

    def requeues(self):
        return [call.kwargs["requeue"] for call in self.channel.basic_reject.call_args_list]
