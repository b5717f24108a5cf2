"""A user's policy on `.*` costs no message, or `doctor` names the queue first."""

import json
import sys
from contextlib import contextmanager
from itertools import count
from urllib.request import Request, urlopen

import pika
import pytest

from rmqcluster.base.timed_http import login
from rmqcluster.client import Backoff, Consumer, DeadLetters, Returned, declare_queue
from rmqcluster.client.headers import WithOwnHeaders
from rmqcluster.client.topology import messages_in
from tests.integration.retries_rig import Handler, publish, remove, running
from tests.support.clusters.cluster import HOST
from tests.support.common import PATIENCE_SECONDS, wait_until

QUICK = Backoff(first_seconds=0.01, max_seconds=0.01)  # with all ten retries
names = count()


@pytest.fixture
def queue(formed, servers):
    name = f"app1.policies{next(names)}"
    declare_queue(name, servers)
    yield name
    remove(formed, name, f"{name}.dead-letters", f"{name}.requeue")


@pytest.fixture
def set_policy(formed, queue):
    """For the queue and its dead letters. The HTTP API is much quicker than rabbitmqctl."""
    url = f"http://{HOST}:{formed.demo.node(1).management_port}/api/policies/%2Ffog/users"
    headers = {**login("admin", formed.secret("admin")), "Content-Type": "application/json"}

    def put(definition):
        body = json.dumps({"pattern": f"^{queue}", "apply-to": "queues", "definition": definition}).encode()
        urlopen(Request(url, body, headers, method="PUT"), timeout=PATIENCE_SECONDS).close()

    yield put
    urlopen(Request(url, None, headers, method="DELETE"), timeout=PATIENCE_SECONDS).close()


@pytest.mark.parametrize("limit", [0, pytest.param(5, marks=pytest.mark.slow)])
def test_a_delivery_limit_costs_neither_failing_messages_nor_dead_letters(formed, servers, queue, set_policy, limit):
    set_policy({"delivery-limit": limit})
    bodies, handler, dead = publish(servers, queue, 10), Handler(), DeadLetters(queue, servers)
    with running(Consumer(queue, servers), handler, backoff=QUICK):
        wait_until(lambda: dead.count() == 10, PATIENCE_SECONDS, "all are given up")
    assert sorted(handler.failed) == sorted(11 * bodies)
    letters = dead.list()
    assert sorted(letter.body for letter in letters) == bodies
    remove(formed, queue)
    for _ in range(limit + 1):
        assert dead.list(3) == letters[:3]
        assert dead.requeue("no such id") == 0
        with pytest.raises(Returned):
            dead.requeue()
    declare_queue(queue, servers)
    assert (dead.requeue(), dead.count(), messages_in(servers, queue)) == (10, 0, 10)


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_full_dead_letter_queue_drops_nothing(servers, queue, set_policy, caplog):
    set_policy({"max-length": 2})
    dead = DeadLetters(queue, servers)
    with running(Consumer(queue, servers), Handler(), backoff=Backoff(retries=0)):
        for number in (1, 2, 3):  # a quorum queue takes one more than its limit
            publish(servers, queue, 1)
            wait_until(lambda n=number: dead.count() == n, PATIENCE_SECONDS, f"{number} are given up")
        publish(servers, queue, 1)
        wait_until(lambda: "cannot be dead-lettered" in caplog.text, PATIENCE_SECONDS, "the fourth is refused")
    wait_until(lambda: messages_in(servers, queue) == 1, PATIENCE_SECONDS, "it is back in its queue")
    assert (len(dead.list()), dead.count()) == (3, 3)


@pytest.mark.slow
def test_more_than_a_batch_of_letters_keeps_its_order(servers, queue, set_policy):
    set_policy({"delivery-limit": 0})
    dead = DeadLetters(queue, servers)
    bodies = publish(servers, queue, 2100)
    with Consumer(queue, servers) as consumer:
        for _ in bodies:
            consumer.get(PATIENCE_SECONDS).dead_letter()
    for _ in range(2):
        assert ([letter.body for letter in dead.list(5)], dead.count()) == (bodies[:5], len(bodies))
    assert dead.requeue() == len(bodies)
    with Consumer(queue, servers, prefetch=len(bodies)) as consumer:
        deliveries = [consumer.get(PATIENCE_SECONDS) for _ in bodies]
        for delivery in deliveries:
            delivery.ack()
    assert [delivery.body for delivery in deliveries] == bodies


@pytest.mark.slow
def test_a_letter_with_an_undecodable_header_is_listed_and_copied(formed, servers, queue, caplog):
    dead, nested = DeadLetters(queue, servers), {}
    for _ in range(600):
        nested = {"a": nested}
    declare_queue(dead.name, servers)
    with formed.channel(1) as channel, deep_recursion():
        channel.basic_publish(dead.name, "", b"deep", WithOwnHeaders(pika.BasicProperties(headers=nested)))
    bodies = publish(servers, dead.name, 60)
    assert sorted(letter.body for letter in dead.list()) == sorted([b"deep", *bodies])
    assert "letters cannot be written back" not in caplog.text
    assert dead.count() == 61


@contextmanager
def deep_recursion():
    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(10 * limit)
    try:
        yield
    finally:
        sys.setrecursionlimit(limit)


@pytest.mark.slow
def test_an_account_that_may_only_read_lists_with_a_warning(formed, caplog):
    formed.heal()
    with formed.channel(1) as channel:
        channel.queue_declare("tasks.mine.dead-letters", durable=True, arguments={"x-queue-type": "quorum"})
        channel.basic_publish("", "tasks.mine.dead-letters", b"x")
    dead = DeadLetters("tasks.mine", formed.servers(user="worker1", secret="worker"))
    assert ([letter.body for letter in dead.list()], dead.count()) == ([b"x"], 1)
    assert "tasks.mine.dead-letters: letters cannot be written back" in caplog.text
    remove(formed, dead.name)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("definition", "words"),
    [
        ({"message-ttl": 60_000}, "a message is removed after 60000 ms"),
        ({"dead-letter-exchange": "amq.fanout"}, "the exchange amq.fanout has no binding for them"),
        ({"dead-letter-exchange": "dlx", "queue-mode": "lazy"}, "quorum queues do not support queue-mode"),
    ],
)
def test_doctor_names_the_queue(formed, queue, set_policy, definition, words):
    def warnings():
        findings = json.loads(formed.cli(1, "doctor", "--json").stdout)
        return [row["found"] for row in findings if (row["about"], row["level"]) == ("queue policies", "warn")]

    set_policy(definition)
    [warning] = wait_until(warnings, PATIENCE_SECONDS, "the broker reports the policy")
    assert warning.startswith(f"/fog {queue}: ")
    assert warning.endswith(words)
