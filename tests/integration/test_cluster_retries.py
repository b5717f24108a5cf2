"""An application's messages survive handlers that fail and consumers that come and go."""

import re
import subprocess
import sys
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pika
import pytest

from rmqcluster.client import Backoff, Consumer, DeadLetters, Returned, Slices, declare_queue
from rmqcluster.client.topology import messages_in
from tests.integration.retries_rig import Handler, publish, remove, running
from tests.support.clusters.cluster import await_ready
from tests.support.common import PATIENCE_SECONDS, wait_until

QUICK = Backoff(retries=2, first_seconds=0.01)
names = count()


@pytest.fixture
def queue(formed, servers):
    """Declared with the arguments that every release uses, before and after `declare_queue`."""
    name = f"app1.retries{next(names)}"
    with formed.channel(1) as channel:
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
        declare_queue(name, servers)
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
    yield name
    remove(formed, name, f"{name}.dead-letters", f"{name}.requeue", f"{name}.other")


@pytest.fixture
def slices(formed, servers):
    found = Slices(f"retries{next(names)}", 2, servers)
    found.declare()
    yield found
    found.close()
    remove(formed, found.exchange, found.dead, *found.queues, *(f"{one}.requeue" for one in found.queues))


def test_a_handler_that_fails_for_a_while_loses_nothing(servers, queue):
    bodies, handler = publish(servers, queue, 20), Handler(3)
    with running(Consumer(queue, servers), handler):
        assert sorted(handler.await_bodies(20)) == sorted(bodies)
    assert len(handler.failed) <= 3 * 20, "at 0, 0.5 and 1.5 s"
    assert DeadLetters(queue, servers).list() == []


def test_untouched_messages_stay_in_their_queue(servers, queue):
    bodies, seen = publish(servers, queue, 60), []
    for _ in range(25):
        with Consumer(queue, servers) as consumer:
            left = 60 - len(seen)
            wait_until(lambda n=left, c=consumer: c._arrived.qsize() == n, PATIENCE_SECONDS, f"{left} are prefetched")
            delivery = consumer.get(PATIENCE_SECONDS)
            seen.append(delivery.body)
            delivery.ack()
    handler = Handler(0.2)  # their 25 deliveries are not 25 failures
    with running(Consumer(queue, servers), handler):
        assert sorted(seen + handler.await_bodies(35)) == sorted(bodies)
    assert DeadLetters(queue, servers).count() == 0


def test_dead_letters_are_listed_and_requeued(formed, servers, queue):
    """They come from another account, would expire, and were also routed to a second queue, which gets no copy."""
    with formed.channel(1) as channel:
        channel.queue_declare(f"{queue}.other", durable=True)
        channel.queue_bind(f"{queue}.other", queue)  # the others may learn of it a moment later
    properties = pika.BasicProperties(user_id="admin", expiration="600000", headers={"shop": [7, 0.1]})
    bodies, handler, dead = publish(formed.servers(1), queue, 40, properties), Handler(), DeadLetters(queue, servers)
    with running(Consumer(queue, servers), handler, backoff=QUICK):
        wait_until(lambda: dead.count() == 40, PATIENCE_SECONDS, "all are given up")
        assert sorted(handler.failed) == sorted(3 * bodies)
        letters = dead.list()
        assert {(one.queue, one.reason, one.properties.expiration) for one in letters} == {
            (queue, "OSError('the database is down')", None)
        }
        assert [one.body for one in dead.list(1)] == [letters[0].body]
        handler.repair()
        assert dead.requeue(letters[5].message_id) == 1
        assert handler.await_bodies(1) == [letters[5].body]
        assert [one.body for one in dead.list()] == [one.body for one in letters if one is not letters[5]]
        assert dead.requeue() == 39
        assert handler.await_bodies(40)[1:] == [one.body for one in letters if one is not letters[5]]
    assert {(one.routing_key, *one.properties.headers["shop"]) for one in handler.done} == {("order.new", 7, 0.1)}
    assert (dead.count(), messages_in(servers, f"{queue}.other")) == (0, 40)


@pytest.mark.slow
def test_dead_letters_survive_deleted_queues_and_listings(formed, servers, queue):
    dead = DeadLetters(queue, servers)
    publish(servers, queue, 2)
    with Consumer(queue, servers) as consumer:
        consumer.get(PATIENCE_SECONDS).dead_letter()
        remove(formed, dead.name)
        consumer.get(PATIENCE_SECONDS).dead_letter("\udc80" * 200_000)
    remove(formed, queue)
    with pytest.raises(Returned, match="declare it first"):
        dead.requeue()
    wait_until(dead.count, PATIENCE_SECONDS, "it is back")
    for _ in range(22):  # beyond RabbitMQ's default delivery limit
        assert [one.body for one in dead.list()] == [b"1"]


def test_the_dead_letter_exchange_of_a_queue_gets_what_is_given_up(formed, servers, queue):
    limited, handler = f"{queue}.other", Handler()
    with formed.channel(1) as channel:
        arguments = {"x-queue-type": "quorum", "x-delivery-limit": 1, "x-dead-letter-exchange": queue}
        channel.queue_declare(limited, durable=True, arguments=arguments)
        channel.basic_publish("", limited, b"x")
        with running(Consumer(limited, servers), handler, backoff=QUICK):
            await_ready(channel, queue, 1)
    assert (handler.failed, DeadLetters(limited, servers).count()) == (3 * [b"x"], 1)
    remove(formed, f"{limited}.dead-letters")


def test_a_failing_handler_keeps_the_order_of_a_key(slices):
    bodies, handler = [str(number).encode() for number in range(10)], Handler(1)
    for body in bodies:
        slices.publish("key", body).result()
    with running(slices.consume("a"), handler, threads=2):
        assert handler.await_bodies(10) == bodies
    assert set(handler.failed) == {b"0"}


def test_a_requeue_keeps_the_order_of_a_key(slices):
    for body in "01":
        slices.publish("key", body).result()
    with slices.consume("a") as runner:
        for _ in range(25):
            delivery = runner.get(PATIENCE_SECONDS)
            delivery.reject(requeue=True)
            assert delivery.body == b"0"


def test_what_a_runner_gave_up_is_requeued_to_its_slice(slices):
    dead, handler = slices.dead_letters(), Handler()
    for body in "01":
        slices.publish("c", body).result()
    runner = slices.consume("a")
    first = runner.get(PATIENCE_SECONDS)
    first.reject()
    with running(runner, handler, backoff=QUICK):
        wait_until(lambda: dead.count() == 2, PATIENCE_SECONDS, "both are given up")
        assert [one.reason for one in dead.list()] == ["rejected", "OSError('the database is down')"]
        handler.repair()
        assert dead.requeue() == 2
        assert handler.await_bodies(2) == [b"0", b"1"]
    assert {(one.queue, one.routing_key) for one in handler.done} == {(slices.queues[1], "1")}


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_queues_stay_protected_across_an_upgrade_to_rabbitmq_4(make_cluster):
    one = make_cluster(1, series="3.13")
    one.form()
    servers = one.servers(user="app1", secret="application")
    declare_queue("app1.kept", servers)
    publish(servers, "app1.kept", 2)
    with Consumer("app1.kept", servers) as consumer:
        consumer.get(PATIENCE_SECONDS).dead_letter()
    one.terminate(1)
    one.exit_code(1, PATIENCE_SECONDS)
    one.use_series("4.2", 1)
    one.start(1)
    one.await_members()
    declare_queue("app1.kept", servers)
    with Consumer("app1.kept", servers) as consumer:
        for _ in range(25):
            consumer.get(PATIENCE_SECONDS).reject(requeue=True)
            assert [letter.body for letter in DeadLetters("app1.kept", servers).list()] == [b"0"]


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_demos_example_loses_nothing_through_kills_and_a_failing_handler(formed, servers, queue):
    """Its two programs run as they are. A second queue gets the same messages, for a handler that fails a minute."""
    page = (Path(__file__).parents[2] / "docs/install.md").read_text()
    programs = re.findall(r"```python\n(# (?:Publishes for|Counts what).*?)```", page, re.DOTALL)
    handler, processes = Handler(60), []
    declare_queue("app1.numbers", servers)
    with formed.channel(1) as channel:
        channel.queue_bind(queue, "app1.numbers")
    with ExitStack() as ends:
        ends.enter_context(running(Consumer(queue, servers, window=1000), handler))
        for program in programs:
            process = subprocess.Popen([sys.executable, "-c", program], env=formed.told(), stdout=subprocess.PIPE)
            processes.append(ends.enter_context(process))
            ends.callback(process.kill)
        wait_until(lambda: len(set(handler.failed)) >= 50, PATIENCE_SECONDS, "the queues are five seconds old")
        for number in formed.numbers:
            assert processes[0].poll() is None, "it is still publishing"
            formed.kill(number)
            formed.start(number)
            formed.await_members()
        ended = [(one.communicate(timeout=2 * PATIENCE_SECONDS)[0], one.returncode) for one in processes]
        assert ended == [(b"", 0), (b"0 lost\n", 0)]
        assert sorted(map(int, handler.await_bodies(1000))) == list(range(1000))
    assert DeadLetters(queue, servers).count() == 0
    remove(formed, "app1.numbers")
