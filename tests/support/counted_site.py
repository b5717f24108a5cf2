"""The applications of a site that backs itself up, and is lost without notice. They use only pika and Celery.

    site = CountedSite(urls, ca)          # an application's own account; it keeps a copy of the CAs
    with site.traffic():                  # goes on through the loss of a member
        site.purge_letters(); ...; site.assert_letters()
        site.await_promise()              # what is confirmed by now has to survive
        site.lose(destroy)
    site.assert_restored(new_addresses, directory)

A publisher numbers orders, and sends each to a stream and to the first queue of a pipeline. Each stage is slower than
the one before it, so all of them hold old messages, and some are always on the move.
"""

import itertools
import os
import ssl
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from unittest import mock
from urllib.parse import urlsplit

import pika

from tests.support import celery_shop
from tests.support.common import PATIENCE_SECONDS, wait_until

PROMISE_SECONDS = 90.0  # a message that was confirmed this long before the loss has to arrive
STAGES = {"ordered": 0.1, "packed": 0.2, "shipped": 0.4}  # how long each queue's consumer takes for a message
EVENTS, LETTERS = "events", "letters"
PUBLISH_SECONDS = 0.08
BACKLOG, LETTER_COUNT = 1500, 200
PADDING = bytes(1000)


def _properties(number):
    return pika.BasicProperties(delivery_mode=2, message_id=str(number))


class CountedSite:
    def __init__(self, urls, ca=None):
        self.urls = list(urls)
        self.confirmed_at = {}  # by number, once both the stream and the pipeline have it
        self.consumed = set()
        self.lost_at = None
        self._ca = ca.read_text() if ca else None
        self._has_ended = threading.Event()
        with self.channel() as channel:
            for name in (*STAGES, LETTERS):
                channel.queue_declare(name, durable=True)
            channel.queue_declare(EVENTS, durable=True, arguments={"x-queue-type": "stream"})
            for queue, count in (("ordered", BACKLOG), (EVENTS, BACKLOG), (LETTERS, LETTER_COUNT)):
                for number in range(count):
                    channel.basic_publish("", queue, PADDING, _properties(number))
                self._await_count(channel, queue, count)
        self.confirmed_at = dict.fromkeys(range(BACKLOG), time.monotonic())
        with self._celery_trusting():
            celery_shop.submit(self.urls[0], "quorum")

    @contextmanager
    def _celery_trusting(self):
        with tempfile.NamedTemporaryFile("w") as file, mock.patch.dict(os.environ, SSL_CERT_FILE=file.name):
            print(self._ca or "", file=file, flush=True)
            yield

    @contextmanager
    def channel(self):
        servers = [pika.URLParameters(url) for url in self.urls]
        for server in servers:
            server.heartbeat, server.socket_timeout = 10, 5
            if self._ca:
                server.ssl_options = pika.SSLOptions(ssl.create_default_context(cadata=self._ca), server.host)
        with pika.BlockingConnection(servers) as connection:
            yield connection.channel()

    def _count(self, channel, queue):
        return channel.queue_declare(queue, passive=True).method.message_count

    def _await_count(self, channel, queue, count):
        wait_until(lambda: self._count(channel, queue) == count, PATIENCE_SECONDS, f"{queue} has {count} messages")

    @contextmanager
    def traffic(self):
        followers = [*list(STAGES)[1:], None]
        programs = [self._publish, *map(partial, itertools.repeat(self._work), STAGES, followers)]
        with ThreadPoolExecutor(len(programs)) as pool:
            clients = [pool.submit(self._reconnecting, program) for program in programs]
            try:
                self.await_progress()
                yield
            finally:
                self._has_ended.set()
                for client in clients:
                    client.result()

    def _reconnecting(self, program):
        while not self._has_ended.wait(0.5):
            failures = (pika.exceptions.AMQPError, pika.adapters.utils.connection_workflow.AMQPConnectorException)
            with suppress(OSError, *failures), self.channel() as channel:
                channel.confirm_delivery()
                program(channel)

    def _publish(self, channel):
        while not self._has_ended.wait(PUBLISH_SECONDS):
            number = len(self.confirmed_at)
            for queue in ("ordered", EVENTS):
                channel.basic_publish("", queue, PADDING, _properties(number), mandatory=True)
            self.confirmed_at[number] = time.monotonic()

    def _work(self, queue, follower, channel):
        """Acknowledge each message only once the next queue has confirmed it."""
        channel.basic_qos(prefetch_count=5)
        for method, received, body in channel.consume(queue, inactivity_timeout=1):
            if self._has_ended.wait(STAGES[queue]):
                return
            if method and follower:
                channel.basic_publish("", follower, body, _properties(received.message_id), mandatory=True)
            elif method:
                self.consumed.add(int(received.message_id))
            if method:
                channel.basic_ack(method.delivery_tag)

    def await_progress(self):
        """Until further orders have been confirmed, and have passed the whole pipeline."""
        confirmed, consumed = len(self.confirmed_at), len(self.consumed)
        wait_until(
            lambda: len(self.confirmed_at) > confirmed + 10 and len(self.consumed) > consumed + 10,
            2 * PATIENCE_SECONDS,
            "orders pass the pipeline",
        )

    def purge_letters(self):
        with self.channel() as channel:
            assert channel.queue_purge(LETTERS).method.message_count == LETTER_COUNT

    def assert_letters(self):
        with self.channel() as channel:
            self._await_count(channel, LETTERS, LETTER_COUNT)

    def await_promise(self, since=None):
        """Until the promise covers an order that was confirmed after `since`, a monotonic time, or after now."""
        since = time.monotonic() if since is None else since
        self.await_progress()
        first = min(at for at in tuple(self.confirmed_at.values()) if at > since)
        wait_until(lambda: time.monotonic() > first + PROMISE_SECONDS, 2 * PROMISE_SECONDS, "that order is old enough")

    def lose(self, destroy):
        self.lost_at = time.monotonic()
        destroy()

    def assert_restored(self, addresses, directory):
        """The applications keep their login and their CAs. Only `addresses`, as host:port, may be new."""
        url = urlsplit(self.urls[0])
        login = url.netloc.rpartition("@")[0]
        self.urls = [url._replace(netloc=f"{login}@{address}").geturl() for address in addresses]
        promised = {number for number, at in self.confirmed_at.items() if at <= self.lost_at - PROMISE_SECONDS}
        orders = [number for queue in STAGES for number in self._take_all(queue)]
        events = self._take_all(EVENTS, {"x-stream-offset": "first"})
        newest = self.lost_at - self.confirmed_at[max(set(events) & self.confirmed_at.keys())]
        print(f"{len(self.confirmed_at)} orders were confirmed, and {len(self.consumed)} consumed")
        print(f"{len(set(orders))} are restored, with {len(orders) - len(set(orders))} duplicates")
        print(f"the newest was confirmed {newest:.0f} s before the loss")
        assert len(promised - self.consumed) > BACKLOG // 2, "the pipeline was too fast to prove anything"
        assert promised - self.consumed - set(orders) == set()
        assert promised - set(events) == set()
        assert list(dict.fromkeys(events)) == sorted(set(events))
        assert self._take_all(LETTERS) == list(range(LETTER_COUNT))
        with self._celery_trusting():
            assert celery_shop.work_off(self.urls[0], "quorum", directory) == celery_shop.ALL_DONE

    def _take_all(self, queue, arguments=None):
        """Return the numbers in a queue, up to a last message that is sent for that purpose."""
        numbers = []
        with self.channel() as channel:
            channel.basic_publish("", queue, b"the end")
            channel.basic_qos(prefetch_count=500)
            for method, received, body in channel.consume(
                queue, arguments=arguments, inactivity_timeout=PATIENCE_SECONDS
            ):
                assert method, f"{queue} has stopped after {len(numbers)} messages"
                channel.basic_ack(method.delivery_tag)
                if body == b"the end":
                    break
                assert body == PADDING
                numbers.append(int(received.message_id))
        return numbers
