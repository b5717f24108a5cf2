"""Queues with numbered messages on three members, and the cuts that are taken of them."""

import os
from collections import Counter
from contextlib import closing, contextmanager

from tests.integration.movers import NUMBER, body, properties
from tests.support.cuts import Cuts

QUORUM = {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}
STREAM = {"x-queue-type": "stream", "x-queue-leader-locator": "client-local"}


class Shop:
    def __init__(self, cluster):
        self.cluster = cluster
        self.cuts = Cuts("/fog")
        self.server = cluster.servers(1).listed[0]
        self.names = []

    def declare(self, name, leader, arguments=QUORUM, numbers=(), size=0):
        self.names.append(name)
        with self.cluster.channel(leader) as channel:
            channel.queue_declare(name, durable=True, arguments=arguments)
        self.publish(name, numbers, size, through=leader)

    def publish(self, name, numbers, size=0, through=1):
        with self.cluster.channel(through) as confirming, closing(confirming.connection.channel()) as channel:
            channel.tx_select()
            for count, number in enumerate(numbers, 1):
                channel.basic_publish("", name, body(number, size), properties(number))
                if count % 1000 == 0:
                    channel.tx_commit()
            channel.tx_commit()

    def found(self, *queues):
        """Counts the numbers in the records that a restore would get."""
        held = [self.cuts[queue] if isinstance(queue, str) else queue for queue in queues]
        found = Counter(number for batch in self.cuts.batches(held) for number in NUMBER.findall(batch.records))
        assert found.total() == sum(queue.saved.messages for queue in held)
        return found

    def numbers(self, name):
        return sorted(map(int, self.found(name).elements()))

    def close(self):
        self.cuts.close()
        self.cluster.heal()
        with self.cluster.channel(1) as channel:
            for name in self.names:
                channel.queue_delete(name)


@contextmanager
def new_shop(formed, monkeypatch):
    formed.heal()
    for name in [name for name in os.environ if name.startswith(("RMQCLUSTER_", "RABBITMQ_", "MQ_", "REDIS_"))]:
        monkeypatch.delenv(name)
    for name, value in formed.environment(1).items():
        monkeypatch.setenv(name, value)
    with closing(Shop(formed)) as made:
        yield made
