"""The client's defaults hold on slow links, through forks and exits, and beside messages that the broker refuses."""

import subprocess
import sys
import threading
import uuid
from concurrent.futures import wait
from textwrap import dedent

import pytest
from pika import BasicProperties

from rmqcluster.client import Consumer, Publisher, Refused, Returned, Unknown, bindings
from rmqcluster.client import publisher as publishing
from rmqcluster.client.topology import declare_queue, messages_in
from tests.integration.slow_link import SlowLink
from tests.support.clusters.cluster import drain
from tests.support.common import PATIENCE_SECONDS, stop_clock, wait_until

PRELUDE = f"""
import ctypes, multiprocessing, os, sys, threading
from rmqcluster.client import *
from rmqcluster.client import lifecycle
QUEUE, PATIENCE = sys.argv[1], {PATIENCE_SECONDS}
lifecycle._exit_flush._seconds = PATIENCE
"""


@pytest.fixture
def servers(formed):
    formed.heal()
    return formed.servers(1, user="app1", secret="application")


@pytest.fixture
def queue(formed, servers):
    """An application's quorum queue, behind an exchange of the same name."""
    name = f"app1.{uuid.uuid4().hex[:8]}"
    with formed.channel(1) as channel:
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
        channel.exchange_declare(name, "topic", auto_delete=True)
        channel.queue_bind(name, name, "#")
    yield name
    with formed.channel(1) as channel:
        channel.queue_delete(name)


def run(formed, queue, program, silence="30"):
    argv = [sys.executable, "-c", PRELUDE + dedent(program), queue]
    patient = formed.told() | {"RMQCLUSTER_SILENCE_SECONDS": silence}  # a slow machine must not cause a reconnect
    done = subprocess.run(argv, env=patient, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
    assert done.returncode == 0, done.stderr
    return done


def bodies(formed, queue):
    with formed.channel(1) as channel:
        return set(drain(channel, queue))


def test_a_forked_child_publishes_on_its_own_connection(formed, queue):
    """The parent's connection survives what the child does, including its `close` and its exit."""
    program = """
        with Publisher() as publisher:
            publisher.publish(QUEUE, "", "before").result()
            if os.fork() == 0:
                publisher.publish(QUEUE, "", "child").result(PATIENCE)
                sys.exit()
            assert os.wait()[1] == 0
            publisher.publish(QUEUE, "", "parent").result()
    """
    assert "no connection" not in run(formed, queue, program).stderr
    assert bodies(formed, queue) == {b"before", b"child", b"parent"}


def test_a_forked_child_does_not_hold_its_parents_socket(formed, queue):
    """Otherwise the broker would keep a killed parent's messages until the heartbeat times out."""
    program = """
        publisher = Publisher()
        publisher.publish(QUEUE, "", "x").result()
        path = f"/proc/self/fd/{publisher._connection._amqp._transport._sock.fileno()}"
        if os.fork() == 0:
            os._exit(os.path.exists(path))
        assert os.wait()[1] == 0
    """
    run(formed, queue, program)


@pytest.mark.parametrize("start", ["main()", "multiprocessing.get_context('fork').Process(target=main).start()"])
def test_an_exit_without_close_flushes(formed, queue, start):
    program = f"""
        def main():
            publisher = Publisher()
            for number in range(100):
                publisher.publish(QUEUE, "", str(number))
        {start}
    """
    assert "unconfirmed" not in run(formed, queue, program).stderr
    assert len(bodies(formed, queue)) == 100


def test_an_exit_without_close_sends_the_last_acknowledgement(formed, queue):
    with formed.channel(1) as channel:
        for body in (b"done", b"left"):
            channel.basic_publish(queue, "", body)
    program = """
        consumer = Consumer(QUEUE)
        first, _ = consumer.get(PATIENCE), consumer.get(PATIENCE)
        first.ack()
    """
    run(formed, queue, program)
    assert wait_until(lambda: bodies(formed, queue), PATIENCE_SECONDS, "the other one returns") == {b"left"}


@pytest.mark.ci
def test_a_round_trip_of_350_ms(servers, queue):
    with SlowLink(servers.listed[0], round_trip=0.35) as link:
        assert messages_in(link.servers, queue) == 0
        with Publisher(link.servers) as publisher, Consumer(queue, link.servers) as consumer:
            receipt = publisher.publish(queue, "", b"x").result()
            delivery = consumer.get(PATIENCE_SECONDS)
            delivery.ack()
    assert delivery.message_id == receipt.message_id


@pytest.mark.slow
@pytest.mark.parametrize(("count", "size", "rate"), [(1, 6_000_000, 1e6), (100, 100_000, 1e6), (1, 200_000, 25_000)])
def test_a_slow_transfer_is_not_silence(servers, queue, count, size, rate):
    """In both directions. Only a link below 100 kB/s needs a second try."""
    with SlowLink(servers.listed[0], 0.05, rate) as link:
        with Publisher(link.servers) as publisher:
            futures = [publisher.publish(queue, "", bytes(size)) for _ in range(count)]
        assert max(future.result().tries for future in futures) == (1 if rate == 1e6 else 2)
        with Consumer(queue, link.servers) as consumer:
            for _ in range(count):
                delivery = consumer.get(PATIENCE_SECONDS)
                delivery.ack()
                assert (len(delivery.body), delivery.redelivered) == (size, False)


@pytest.mark.slow
def test_an_idle_connection_stays_until_its_server_hangs(servers, queue):
    """Pings show both, long before a heartbeat is due."""
    with SlowLink(servers.listed[0]) as link, Consumer(queue, link.servers.with_heartbeat(3600)) as consumer:
        with pytest.raises(TimeoutError):
            consumer.get(6)
        assert link.connections == 1
        link.hang()
        wait_until(lambda: link.connections == 2, PATIENCE_SECONDS, "it connects again")


@pytest.mark.slow
def test_a_handler_that_holds_the_gil_runs_once(formed, queue):
    """Also for several messages in a row, which together take longer than the broker waits."""
    with formed.channel(1) as channel:
        for number in range(5):
            channel.basic_publish(queue, "", str(number))  # without an id, by which a repeat could be dropped
    program = """
        with Consumer(QUEUE) as consumer:
            for _ in range(5):
                delivery = consumer.get(PATIENCE)
                ctypes.PyDLL(None).sleep(8)
                print(delivery.body.decode(), delivery.redelivered)
                delivery.ack()
    """
    assert run(formed, queue, program, silence="2.5").stdout.splitlines() == [f"{number} False" for number in range(5)]
    assert bodies(formed, queue) == set()


def outcome_among_others(publisher, queue, exchange=None, key="", body=b"bad", kind=BasicProperties, **properties):
    """The error of this message, provided that those before and behind it are confirmed; otherwise theirs, as text."""
    good = [publisher.publish(queue, "", b"good") for _ in range(5)]
    bad = publisher.publish(queue if exchange is None else exchange, key, body, kind(**properties))
    good += [publisher.publish(queue, "", b"good") for _ in range(5)]
    return next((f"another failed: {one.exception()!r}" for one in good if one.exception()), bad.exception())


class Undecodable(BasicProperties):
    """A timestamp that the broker accepts and pika cannot read."""

    def encode(self):
        return [b"".join(super().encode()).replace(b"whenl", b"whenT")]


class Malformed(BasicProperties):
    """A field type on which the broker's channel crashes."""

    def encode(self):
        return [b"".join(super().encode()).replace(b"whenI", b"when?")]


REFUSALS = [
    ({"user_id": "admin"}, Refused, "user_id"),
    ({"expiration": "soon"}, Refused, "invalid expiration"),
    ({"expiration": "-1"}, Refused, "invalid expiration"),
    ({"expiration": "9" * 20}, Refused, "invalid expiration"),
    ({"expiration": 5}, Refused, "cannot carry"),
    ({"headers": {"CC": "key"}}, Refused, "CC"),
    ({"headers": {"BCC": None}}, Refused, "BCC"),
    ({"headers": {b"CC": 1}}, Refused, "CC"),
    ({"headers": {"large": "x" * 200_000}}, Refused, "frame_max"),
    ({"headers": {"set": {1}}}, Refused, "cannot carry"),
    ({"headers": {"number": 2**70}}, Refused, "cannot carry"),
    ({"headers": {"lock": threading.Lock()}}, Refused, "cannot carry"),
    ({"priority": 256}, Refused, "cannot carry"),
    ({"reply_to": "amq.rabbitmq.reply-to"}, Refused, "reply"),
    ({"key": "k" * 256}, Refused, "cannot carry"),
    ({"body": {"not": "bytes"}}, Refused, "cannot carry"),
    ({"exchange": ""}, Refused, "amq.default"),
    ({"exchange": "app1.internal"}, Refused, "internal"),
    ({"exchange": "app1.missing"}, Returned, "no exchange"),
    ({"exchange": "app1." + "x" * 250}, Returned, "no exchange"),  # the broker cuts its reason off
    ({"exchange": b"app1.unbound", "key": b"key"}, Returned, "NO_ROUTE"),
    ({"exchange": "app1.unbound", "kind": Undecodable, "headers": {"when": 2**41}}, Returned, "NO_ROUTE"),
]


def test_a_refused_message_fails_alone(formed, servers, queue):
    with formed.channel(1) as channel:
        channel.exchange_declare("app1.internal", internal=True)
        channel.exchange_declare("app1.unbound")
    wrong = []
    with Publisher(servers) as publisher:
        for message, kind, words in REFUSALS:
            error = outcome_among_others(publisher, queue, **message)
            if type(error) is not kind or words not in str(error):
                wrong.append(f"{message!r:.60}: {error!r:.200}")
    with formed.channel(1) as channel:
        channel.exchange_delete("app1.internal")
        channel.exchange_delete("app1.unbound")
    assert not wrong, "\n".join(wrong)


@pytest.mark.slow
def test_a_message_that_is_too_large_fails_alone(servers, queue):
    with Publisher(servers) as publisher:
        error = outcome_among_others(publisher, queue, body=bytes(128 * 2**20 + 1))  # RabbitMQ 3's limit
    assert isinstance(error, Refused)
    assert "message size" in str(error)


@pytest.mark.slow
def test_a_forbidden_topic_fails_alone(formed, servers, queue):
    formed.ctl(1, "set_topic_permissions", "-p", "/fog", "app1", queue, "^(public.*)?$", ".*")
    with Publisher(servers) as publisher:
        errors = [
            outcome_among_others(publisher, queue, key="secret"),
            outcome_among_others(publisher, queue, key="s" * 255),
        ]
    formed.ctl(1, "clear_topic_permissions", "-p", "/fog", "app1", queue)
    assert [(type(error), "access to topic" in str(error)) for error in errors] == [(Refused, True)] * 2


@pytest.mark.slow
def test_a_message_that_crashes_the_connection_fails_alone(servers, queue):
    with Publisher(servers) as publisher:
        error = outcome_among_others(publisher, queue, kind=Malformed, headers={"when": 1})
    assert isinstance(error, Unknown)
    assert "the broker failed on it 3 times" in str(error)


@pytest.mark.parametrize("unknown", ["binding", "exchange"])
def test_a_publish_waits_for_a_member_to_learn_of_a_new_binding(formed, servers, queue, unknown, monkeypatch):
    """No member can be made to lag at will, so what it would not know yet is taken away for a while."""
    name = f"{queue}.new"
    monkeypatch.setattr(bindings, "SPREAD_SECONDS", PATIENCE_SECONDS)
    declare_queue(name, servers)
    with formed.channel(1) as channel, Publisher(servers) as publisher:
        channel.queue_unbind(name, name) if unknown == "binding" else channel.exchange_delete(name)
        sent = publisher.publish(name, "", b"late", timeout=PATIENCE_SECONDS)
        assert wait([sent], 1).not_done
        declare_queue(name, servers)
        sent.result()
        assert drain(channel, name) == [b"late"]
        channel.queue_delete(name)
        with monkeypatch.context() as patch:
            stop_clock(patch, publishing)
            hurried = publisher.publish(name, "", b"hurried", timeout=0.9)
            assert isinstance(hurried.exception(PATIENCE_SECONDS), Returned)
        lost = publisher.publish(name, "", b"lost", timeout=PATIENCE_SECONDS)
        monkeypatch.setattr(bindings, "SPREAD_SECONDS", 0)
        assert isinstance(lost.exception(), Returned)
        channel.exchange_delete(name)


def test_many_refusals_do_not_use_up_the_time_of_the_others(servers, queue):
    with Publisher(servers) as publisher:
        exchanges = [queue if number % 2 else f"app1.missing{number}" for number in range(140)]
        futures = [publisher.publish(exchange, "", b"x") for exchange in exchanges]
        assert [type(future.exception()) for future in futures] == [Returned, type(None)] * 70


def test_failures_that_nobody_reads_are_raised_when_the_block_ends(servers, queue, caplog):
    def publish():
        with Publisher(servers) as publisher:
            for exchange in [queue, *["app1.mistyped"] * 5]:
                publisher.publish(exchange, "", b"x")

    with pytest.raises(Returned, match="5 failed message"):
        publish()
    assert caplog.text.count("nobody has read its outcome") == 5
