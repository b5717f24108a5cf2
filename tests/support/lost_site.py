"""The applications of a site that is backed up under traffic, lost and restored. They use only pika and Celery.

site = LostSite(url)
with site.traffic():
    site.back_up(lambda: ...)     # types the command
...                               # destroy, deploy, restore
site.assert_restored(new_url, directory)
"""

import itertools
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pika

from tests.support import celery_shop
from tests.support.common import PATIENCE_SECONDS, wait_until

PAGE = Path(__file__).parents[2] / "docs/backup.md"
BACKLOG, EVENTS, HELD = 3000, 1500, 5
PADDING = bytes(4000)


def documented(verb):
    """The arguments of the section's first command with this verb, with a directory beside the cluster's."""
    section = PAGE.read_text().partition("### Into a new cluster")[2]
    line = re.search(rf"(?m)^ *rmqcluster ({verb} [^#\n]*)", section)[1]
    return line.replace("/backups/shop", "../backups").split()


def properties(number):
    return pika.BasicProperties(delivery_mode=2, message_id=str(number), headers={"number": number, "raw": b"\xff"})


class LostSite:
    def __init__(self, url):
        self.url = url
        self.confirmed = 0  # the numbers below it
        self.acknowledged = []
        self.marked = []  # deliveries that are flagged as redelivered, or have a count
        self.longest_pause = 0.0
        self.expected = None
        self._has_ended = threading.Event()
        with self._channel(url) as channel:
            channel.exchange_declare("sales", "topic", durable=True)
            for name, kind in (("orders", "quorum"), ("events", "stream")):
                channel.queue_declare(name, durable=True, arguments={"x-queue-type": kind})
                channel.queue_bind(name, "sales", f"{name}.#")
            for key, count in (("orders.new", BACKLOG), ("events.new", EVENTS)):
                for number in range(count):
                    channel.basic_publish("sales", key, PADDING, properties(number))
            wait_until(lambda: self._count(channel, "orders") == BACKLOG, PATIENCE_SECONDS, "the backlog is there")
            wait_until(lambda: self._count(channel, "events") == EVENTS, PATIENCE_SECONDS, "the events are there")
        self.confirmed = BACKLOG
        celery_shop.submit(url, "quorum")

    @contextmanager
    def _channel(self, url):
        with pika.BlockingConnection(pika.URLParameters(url)) as connection:
            yield connection.channel()

    def _count(self, channel, queue):
        return channel.queue_declare(queue, passive=True).method.message_count

    @contextmanager
    def traffic(self):
        """A publisher and a slow consumer, who must stay connected and see no redelivery."""
        with ThreadPoolExecutor() as pool:
            clients = [pool.submit(self._publish), pool.submit(self._consume)]
            try:
                wait_until(lambda: self.acknowledged, PATIENCE_SECONDS, "the consumer works")
                yield
                seen = len(self.acknowledged)
                wait_until(lambda: len(self.acknowledged) > seen + 20, PATIENCE_SECONDS, "the consumer goes on")
            finally:
                self._has_ended.set()
                for client in clients:
                    client.result()
        print(f"confirmed {self.confirmed}, acknowledged {len(self.acknowledged)}, pause {self.longest_pause:.1f} s")
        assert self.marked == []
        assert self.acknowledged == list(range(HELD, HELD + len(self.acknowledged)))

    def _publish(self):
        with self._channel(self.url) as channel:
            channel.confirm_delivery()
            while not self._has_ended.wait(0.02):
                began_at = time.monotonic()
                channel.basic_publish("sales", "orders.new", PADDING, properties(self.confirmed))
                self.longest_pause = max(self.longest_pause, time.monotonic() - began_at)
                self.confirmed += 1

    def _consume(self):
        """Holds the first few messages for good."""
        with self._channel(self.url) as channel:
            channel.basic_qos(prefetch_count=HELD + 10)
            for method, received, _ in channel.consume("orders", inactivity_timeout=PATIENCE_SECONDS):
                if method.redelivered or received.headers.get("x-delivery-count"):
                    self.marked.append(received.message_id)
                if int(received.message_id) >= HELD:
                    self.acknowledged.append(int(received.message_id))
                    channel.basic_ack(method.delivery_tag)
                if self._has_ended.wait(0.05):
                    return

    def back_up(self, command):
        confirmed = self.confirmed
        output = command()
        self.expected = set(range(confirmed)) - set(self.acknowledged)
        return output

    def assert_restored(self, url, directory):
        with self._channel(url) as channel:
            count = self._count(channel, "orders")
            numbers = self._numbers(channel, "orders", count)
        assert self.expected - set(numbers) == set()
        assert numbers == sorted(set(numbers))
        with self._channel(url) as channel:
            assert self._numbers(channel, "events", EVENTS, {"x-stream-offset": "first"}) == list(range(EVENTS))
        assert celery_shop.work_off(url, "quorum", directory) == celery_shop.ALL_DONE
        print(f"{len(numbers)} orders are restored, of which {len(self.expected)} had to be")

    def _numbers(self, channel, queue, count, arguments=None):
        channel.basic_qos(prefetch_count=500)
        numbers = []
        deliveries = channel.consume(queue, arguments=arguments, inactivity_timeout=PATIENCE_SECONDS)
        for method, received, body in itertools.islice(deliveries, count):
            numbers.append(int(received.message_id))
            assert (method.exchange, method.routing_key, body) == ("sales", f"{queue}.new", PADDING)
            assert properties(numbers[-1]).headers.items() <= received.headers.items()
            channel.basic_ack(method.delivery_tag)
        return numbers
