"""A consumer whose handler records its deliveries."""

import time
from contextlib import contextmanager
from threading import Thread

from rmqcluster.client import Publisher
from tests.support.common import PATIENCE_SECONDS, wait_until


def remove(formed, *names):
    with formed.channel(1) as channel:
        for name in names:
            channel.queue_delete(name)
            channel.exchange_delete(name)


def publish(servers, exchange, number, properties=None):
    bodies = [str(one).encode() for one in range(number)]
    with Publisher(servers) as publisher:
        for body in bodies:
            publisher.publish(exchange, "order.new", body, properties).result()
    return bodies


@contextmanager
def running(consumer, handler, **options):
    thread = Thread(target=consumer.run, args=(handler,), kwargs=options)
    with consumer:
        thread.start()
        yield
    thread.join(PATIENCE_SECONDS)


class Handler:
    """Fails for so many seconds from its first call, or until `repair`."""

    def __init__(self, seconds=float("inf")):
        self.seconds, self.failed, self.done, self.began = seconds, [], [], None

    def __call__(self, delivery):
        self.began = self.began or time.monotonic()
        if time.monotonic() - self.began < self.seconds:
            self.failed.append(delivery.body)
            raise OSError("the database is down")
        self.done.append(delivery)

    def repair(self):
        self.seconds = 0

    def await_bodies(self, number):
        wait_until(lambda: len(self.done) >= number, PATIENCE_SECONDS, f"{number} messages are handled")
        return [one.body for one in self.done]
