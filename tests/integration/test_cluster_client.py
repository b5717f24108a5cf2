"""Applications that use the client library keep working while members die, and learn what became of each message."""

import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, wait
from dataclasses import replace
from pathlib import Path
from threading import Thread
from typing import Any

import pika
import pytest

from rmqcluster.client import Consumer, Nacked, Publisher, Receipt, Refused, Returned, Servers, Unknown
from rmqcluster.client.topology import messages_in
from tests.support.clusters.cluster import Cluster, await_ready
from tests.support.common import PATIENCE_SECONDS, doubling, wait_until

ROOT = Path(__file__).parents[2]
QUEUE = "admin.client"
BETWEEN_KILLS = 300  # messages


@pytest.fixture(autouse=True)
def queue(formed: Cluster) -> Iterator[None]:
    """Every test begins with three members and an empty quorum queue."""
    formed.heal()
    with formed.channel(1) as channel:
        channel.queue_declare(QUEUE, durable=True, arguments={"x-queue-type": "quorum"})
    yield
    with formed.channel(1) as channel:
        channel.queue_delete(QUEUE)


@pytest.mark.slow
@pytest.mark.parametrize("window", [0, 10_000])
def test_nothing_is_lost_while_each_member_is_killed(formed: Cluster, window: int) -> None:
    """Each publish is confirmed, and each message handed out; with a window, only once."""
    seen: Counter[str | None] = Counter()

    def read(consumer: Consumer) -> None:
        for delivery in consumer:
            seen[delivery.message_id] += 1
            delivery.ack()

    futures: list[Future[Receipt]] = []
    with Consumer(QUEUE, formed.servers(), window=window) as consumer:
        reader = Thread(target=read, args=(consumer,))
        reader.start()
        with Publisher(formed.servers(), in_flight=50) as publisher:
            for number in formed.numbers:
                futures += [publisher.publish("", QUEUE, b"before") for _ in range(BETWEEN_KILLS)]
                formed.kill(number)
                futures += [publisher.publish("", QUEUE, b"after") for _ in range(BETWEEN_KILLS)]
                wait(futures, PATIENCE_SECONDS)
                formed.start(number)
                formed.await_members()
        confirmed = {future.result(0).message_id for future in futures}
        wait_until(lambda: set(seen) == confirmed, PATIENCE_SECONDS, "every message is handed out")
    reader.join(PATIENCE_SECONDS)
    assert len(confirmed) == 2 * BETWEEN_KILLS * len(formed.numbers)
    print(f"{seen.total() - len(seen)} duplicates among {len(seen)} messages")
    assert not window or set(seen.values()) == {1}


def test_a_member_that_only_hangs_is_given_up(formed: Cluster) -> None:
    """No connection is closed by a process that is stopped; whoever publishes through it goes on elsewhere."""
    with Publisher(formed.servers()) as publisher:
        publisher.publish("", QUEUE, b"1").result(PATIENCE_SECONDS)
        used = publisher.server
        assert used is not None
        number = next(n for n in formed.numbers if formed.demo.node(n).amqp_port == used.port)
        formed.pause(number)
        try:
            publisher.publish("", QUEUE, b"2").result(PATIENCE_SECONDS)
        finally:
            formed.resume(number)
    wait_until(formed.is_united, PATIENCE_SECONDS, "the brokers see each other again")
    assert publisher.server != used


def test_every_publish_says_what_became_of_it(formed: Cluster) -> None:
    """Confirmed, returned, refused by a full queue, not allowed: and each leaves the others alone."""
    full = {"x-queue-type": "quorum", "x-max-length": 1, "x-overflow": "reject-publish"}
    with formed.channel(1) as channel:
        channel.queue_delete(QUEUE)
        channel.queue_declare(QUEUE, durable=True, arguments=full)
    with Publisher(formed.servers()) as publisher:
        for seconds in doubling(1):
            while publisher.publish("", QUEUE, b"x", timeout=seconds).exception() is None:
                """The limit of a quorum queue is not exact."""
            nacked = publisher.publish("", QUEUE, b"x", timeout=seconds)
            returned = publisher.publish("tasks.direct", "no such key", b"x")
            gone = publisher.publish("no such exchange", "", b"x")
            if not isinstance(nacked.exception(PATIENCE_SECONDS), Unknown):
                break
            returned.cancel()
            gone.cancel()
        assert type(nacked.exception()) is Nacked
        assert type(returned.exception(PATIENCE_SECONDS)) is Returned
        assert isinstance(gone.exception(PATIENCE_SECONDS), Returned)
        assert publisher.publish("tasks.direct", "normal", b"x").result(PATIENCE_SECONDS).tries == 1
    with formed.channel(1) as channel:
        channel.queue_purge("tasks.normal")


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"secret": "worker"}, "name and password are not accepted"),
        ({"vhost": "/none"}, "no such virtual host"),
        ({"user": "worker1", "secret": "worker"}, "access to exchange 'tasks.direct'"),
    ],
)
def test_who_is_not_allowed_is_told_at_once(formed: Cluster, changes: dict[str, str], words: str) -> None:
    """A wrong login, virtual host or permission passes by no other try; the password is in no message."""
    with Publisher(formed.servers(**changes)) as publisher:
        error = publisher.publish("tasks.direct", "normal", b"x").exception(PATIENCE_SECONDS)

    assert isinstance(error, Refused)
    assert words in str(error)
    assert formed.secret("admin") not in str(error)


def test_a_server_that_refuses_the_login_is_skipped(formed: Cluster) -> None:
    """A broker that has not joined yet knows no account; that ends no application while another one takes it."""
    good, other, _ = formed.servers().listed

    def refusing_first() -> Servers:
        servers = Servers([good, replace(other, password="wrong")])
        servers.failed(good)
        return servers

    assert messages_in(refusing_first(), QUEUE) == 0
    with Consumer(QUEUE, refusing_first()) as consumer, Publisher(refusing_first()) as publisher:
        future = publisher.publish("", QUEUE, b"x")
        consumer.get(PATIENCE_SECONDS).ack()
        assert future.result(PATIENCE_SECONDS).tries == 1


def test_a_return_is_matched_with_its_own_message(formed: Cluster) -> None:
    """Also where one id, given as bytes, goes to a queue and to nowhere."""
    properties = pika.BasicProperties(message_id=b"1")
    with Publisher(formed.servers()) as publisher:
        routed, unrouted = (publisher.publish("", key, b"x", properties) for key in (QUEUE, "nowhere"))
        assert (routed.exception(), type(unrouted.exception())) == (None, Returned)


def test_a_header_that_cannot_be_decoded_ends_no_connection(formed: Cluster) -> None:
    """Here arrays that are nested too deeply for pika, which other clients can send."""

    class Nested(pika.BasicProperties):
        def encode(self) -> list[bytes]:
            value = b"V"
            for _ in range(2000):
                value = b"A" + len(value).to_bytes(4) + value
            table = b"\x04deep" + value
            return [self.FLAG_HEADERS.to_bytes(2), len(table).to_bytes(4), table]

    with Publisher(formed.servers()) as publisher, Consumer(QUEUE, formed.servers()) as consumer:
        publisher.publish("", QUEUE, b"x", Nested())
        delivery = consumer.get(PATIENCE_SECONDS)
        delivery.ack()
    assert (delivery.body, delivery.redelivered) == (b"x", False)
    assert delivery.properties.headers.keys() >= {"deep"}


@pytest.mark.slow
def test_work_that_ends_after_its_connection_is_not_done_twice(formed: Cluster) -> None:
    """A window remembers the acknowledgement: the message comes again, and is settled without being handed out."""
    with Publisher(formed.servers()) as publisher, Consumer(QUEUE, formed.servers(), window=10) as consumer:
        publisher.publish("", QUEUE, b"1").result(PATIENCE_SECONDS)
        first = consumer.get(PATIENCE_SECONDS)
        formed.ctl(1, "close_all_connections", "--vhost", "/fog", "a test")
        wait_until(lambda: not consumer._arrived.empty(), PATIENCE_SECONDS, "the message comes again")
        second = publisher.publish("", QUEUE, b"2").result(PATIENCE_SECONDS)
        first.ack()

        found = consumer.get(PATIENCE_SECONDS)
        assert found.message_id == second.message_id
        found.ack()
    with formed.channel(1) as channel:
        await_ready(channel, QUEUE, 0)


@pytest.mark.slow
def test_a_drill_counts_through_a_kill(formed: Cluster) -> None:
    """`rmqcluster drill`: an operator kills a member meanwhile; nothing is lost, and no queue stays behind."""
    command = [sys.executable, "-m", "rmqcluster", "drill", "--seconds", "15", "--json"]
    with subprocess.Popen(command, env=formed.told(), stdout=subprocess.PIPE, text=True) as drill:
        wait_until(lambda: any(row["messages"] for row in drilled(formed)), PATIENCE_SECONDS, "messages are counted")
        formed.kill(1)
        said, _ = drill.communicate(timeout=PATIENCE_SECONDS)
    formed.start(1)
    formed.await_members()
    found = json.loads(said)
    assert (drill.returncode, found["lost"], found["unexpected"]) == (0, [], [])
    assert found["published"]["ok"] > BETWEEN_KILLS
    assert drilled(formed) == []


def drilled(formed: Cluster) -> list[dict[str, Any]]:
    """The queues of a drill."""
    rows = formed.api(2, "/api/queues/%2Ffog?disable_stats=true&enable_queue_totals=true")[1]
    return [row for row in rows if "drill" in row["name"]]


def test_a_consumer_that_may_not_read_is_told(formed: Cluster) -> None:
    """Also where a function is called with each message; a queue that is not there yet is waited for."""
    refused = pytest.raises(Refused, match=r"access to queue 'tasks\.normal'")
    with Consumer("tasks.normal", formed.servers(user="app1", secret="application")) as consumer, refused:
        consumer.run(print, threads=2)
    with Consumer("admin.later", formed.servers()) as consumer:

        def why_empty() -> str:
            with pytest.raises(TimeoutError) as caught:
                consumer.get(0.1)
            return str(caught.value)

        wait_until(lambda: "no queue 'admin.later'" in why_empty(), PATIENCE_SECONDS, "the missing queue is named")
        with formed.channel(1) as channel:
            channel.queue_declare("admin.later", auto_delete=True)
            channel.basic_publish("", "admin.later", b"x")
        consumer.get(PATIENCE_SECONDS).ack()
