"""Applications that know the addresses of two sites, and count what those confirm and deliver. They use only pika.

A publisher numbers orders, and sends each to a stream and into a pipeline of two queues. A backlog has no consumer.
"""

import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import pairwise

import pika

from tests.support.common import PATIENCE_SECONDS, wait_until

ORDERED, PACKED, EVENTS, BACKLOG = "ordered", "packed", "events", "backlog"
FAILURES = (OSError, pika.exceptions.AMQPError, pika.adapters.utils.connection_workflow.AMQPConnectorException)
PERSISTENT = pika.BasicProperties(delivery_mode=2)


class Shop:
    """`submit` gets a number, submits a task for it at whichever site takes that, and tells whether one has."""

    def __init__(self, url, ca=None, backlog=0, submit=None):
        self.urls = [url]
        self.backlog = backlog
        self.confirmed_at, self.submitted_at = {}, {}
        self.delivered = set()
        self.is_packing = True
        self._ca = ca.read_text() if ca else None
        self._submit = submit
        self._has_ended = threading.Event()
        with self.channel() as channel:
            for name in (ORDERED, PACKED, BACKLOG):
                channel.queue_declare(name, durable=True)
            channel.queue_declare(EVENTS, durable=True, arguments={"x-queue-type": "stream"})
            for number in range(backlog):
                channel.basic_publish("", BACKLOG, b"%-200d" % number, PERSISTENT)
            wait_until(lambda: count(channel, BACKLOG) == backlog, 5 * PATIENCE_SECONDS, "the backlog is there")

    @contextmanager
    def channel(self, *urls):
        servers = [pika.URLParameters(url) for url in urls or self.urls]
        for server in servers:
            server.heartbeat, server.socket_timeout, server.stack_timeout = 5, 2, 12
            if self._ca:
                server.ssl_options = pika.SSLOptions(ssl.create_default_context(cadata=self._ca), server.host)
        with pika.BlockingConnection(servers) as connection:
            yield connection.channel()

    def is_admitted(self, url):
        with suppress(*FAILURES), self.channel(url):
            return True
        return False

    @contextmanager
    def traffic(self):
        programs = [self._publish, self._pack, self._deliver]
        with ThreadPoolExecutor() as pool:
            clients = [pool.submit(self._reconnecting, program) for program in programs]
            clients += [pool.submit(self._submit_tasks)] if self._submit else []
            try:
                self.await_progress()
                yield
            finally:
                self._has_ended.set()
                for client in clients:
                    client.result()

    def _reconnecting(self, program):
        while not self._has_ended.wait(0.5):
            with suppress(*FAILURES), self.channel() as channel:
                channel.confirm_delivery()
                channel.basic_qos(prefetch_count=5)
                program(channel)

    def _publish(self, channel):
        while not self._has_ended.wait(0.05):
            number = len(self.confirmed_at)
            for queue in (ORDERED, EVENTS):
                channel.basic_publish("", queue, b"%d" % number, PERSISTENT, mandatory=True)
            self.confirmed_at[number] = time.monotonic()

    def _pack(self, channel):
        for method, _, body in channel.consume(ORDERED, inactivity_timeout=1):
            while not (self.is_packing or self._has_ended.is_set()):
                channel.connection.sleep(0.2)
            if self._has_ended.is_set():
                return
            if method:
                channel.basic_publish("", PACKED, body, PERSISTENT, mandatory=True)
                channel.basic_ack(method.delivery_tag)

    def _deliver(self, channel):
        for method, _, body in channel.consume(PACKED, inactivity_timeout=1):
            if self._has_ended.is_set():
                return
            if method:
                self.delivered.add(int(body))
                channel.basic_ack(method.delivery_tag)

    def _submit_tasks(self):
        while not self._has_ended.wait(0.5):
            if self._submit(number := len(self.submitted_at)):
                self.submitted_at[number] = time.monotonic()

    def await_progress(self):
        confirmed = len(self.confirmed_at)
        wait_until(lambda: len(self.confirmed_at) > confirmed + 20, 3 * PATIENCE_SECONDS, "orders are confirmed")

    def longest_pause(self, since):
        times = [since, *(at for at in tuple(self.confirmed_at.values()) if at > since)]
        return max(later - earlier for earlier, later in pairwise(times))

    def undelivered(self, until):
        """The orders that were confirmed before this monotonic time, and have not passed the pipeline."""
        return {number for number, at in tuple(self.confirmed_at.items()) if at < until} - self.delivered

    def await_all(self):
        now = time.monotonic()
        with suppress(AssertionError):
            wait_until(lambda: not self.undelivered(now), 2 * PATIENCE_SECONDS, "all orders are delivered")
        assert self.undelivered(now) == set()

    def read(self, queue, **arguments):
        """Consume all numbers in a queue or a stream."""
        numbers = []
        with self.channel() as channel:
            channel.basic_qos(prefetch_count=1000)
            for method, _, body in channel.consume(queue, arguments=arguments, inactivity_timeout=3):
                if method is None:
                    return numbers
                numbers.append(int(body))
                channel.basic_ack(method.delivery_tag)
        return numbers

    def assert_nothing_is_missing(self):
        """This consumes the backlog."""
        assert self.confirmed_at.keys() - set(self.read(EVENTS, **{"x-stream-offset": "first"})) == set()
        assert self.read(BACKLOG) == list(range(self.backlog))


def count(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count
