"""Programs that name no type lose no confirmed message while each member is killed, and then wiped."""

import itertools
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from pika import BasicProperties
from pika.exceptions import AMQPError

from tests.support.clusters.quorum_site import new_site
from tests.support.common import PATIENCE_SECONDS, wait_until

TO_JOBS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs"}
LASTING = {"jobs": {}, "urgent": {"x-max-priority": 10}, "waiting": TO_JOBS | {"x-message-ttl": 300}}
MESSAGES_PER_FAULT = 100  # of each kind, before the next fault


class Traffic:
    """A publisher for each kind of queue, and a consumer. Each takes the next member when it loses its connection."""

    def __init__(self, site):
        self._site = site
        self.confirmed = {"urgent": set(), "waiting": set(), "delay": set()}
        self.received = set()
        self.stop_publishing, self.stop_consuming = threading.Event(), threading.Event()

    def _until(self, stop, work):
        for turn in itertools.takewhile(lambda _: not stop.is_set(), itertools.count(random.randrange(3))):
            with suppress(AMQPError, OSError), self._site.connection(turn) as connection:
                work(connection.channel())
            time.sleep(0.1)

    def publish(self, kind):
        numbers = itertools.count()

        def work(channel):
            channel.confirm_delivery()
            while not self.stop_publishing.wait(0.01):
                queue, body = kind, f"{kind} {next(numbers)}".encode()
                if kind == "delay":  # as Symfony Messenger does it
                    milliseconds = random.randrange(900, 1100, 20)
                    queue = f"delay_{milliseconds}"
                    timing = {"x-message-ttl": milliseconds, "x-expires": milliseconds + 10_000}
                    channel.queue_declare(queue, durable=True, arguments=TO_JOBS | timing)
                properties = BasicProperties(delivery_mode=2, priority=random.choice([None, 0, 5, 20]))
                channel.basic_publish("", queue, body, properties, mandatory=True)
                self.confirmed[kind].add(body)

        self._until(self.stop_publishing, work)

    def consume(self):
        def take(channel, delivery, _, body):
            self.received.add(body)
            channel.basic_ack(delivery.delivery_tag)

        def work(channel):
            for queue in ("jobs", "urgent"):
                channel.basic_consume(queue, take)
            while not self.stop_consuming.is_set():
                channel.connection.process_data_events(0.1)

        self._until(self.stop_consuming, work)

    def await_more(self):
        goals = {kind: len(bodies) + MESSAGES_PER_FAULT for kind, bodies in self.confirmed.items()}
        has_moved = lambda: all(len(self.confirmed[kind]) >= goal for kind, goal in goals.items())  # noqa: E731
        wait_until(has_moved, 2 * PATIENCE_SECONDS, "each publisher goes on")

    def missing(self):
        return set().union(*self.confirmed.values()) - self.received


@pytest.mark.slow
@pytest.mark.timeout(1500)
def test_priorities_delays_and_dead_letters_survive_the_loss_of_each_member_and_of_each_disk(make_cluster):
    cluster = make_cluster(3, {"RMQCLUSTER_QUORUM_VHOSTS": "all"})
    cluster.form()
    with new_site(cluster) as site, ThreadPoolExecutor(4) as pool:
        if site.is_older("4.3"):
            pytest.skip("this needs RabbitMQ 4.3")
        with site.connection() as connection:
            for name, arguments in LASTING.items():
                connection.channel().queue_declare(name, durable=True, arguments=arguments)
        traffic = Traffic(site)
        publishers = [pool.submit(traffic.publish, kind) for kind in traffic.confirmed]
        consumer = pool.submit(traffic.consume)
        try:
            for is_wiped, number in itertools.product([False, True], cluster.numbers):
                traffic.await_more()
                cluster.kill(number)
                traffic.await_more()
                if is_wiped:
                    cluster.wipe_disk(number)
                cluster.start(number)
                cluster.await_members(seconds=4 * PATIENCE_SECONDS)
                wait_until(lambda: cluster.cli(1, "status").returncode == 0, 4 * PATIENCE_SECONDS, "it is healthy")
            traffic.stop_publishing.set()
            for publisher in publishers:
                publisher.result()
            with suppress(AssertionError):
                wait_until(lambda: not traffic.missing(), PATIENCE_SECONDS, "all have arrived")
        finally:
            traffic.stop_publishing.set()
            traffic.stop_consuming.set()
        consumer.result()

        print({kind: len(bodies) for kind, bodies in traffic.confirmed.items()})
        assert traffic.missing() == set()
        assert set(site.types().values()) == {"quorum"}
