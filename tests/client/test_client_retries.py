"""What a consumer does with a message whose handler fails, on a channel that only records."""

import logging
import math
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pika
import pytest

from rmqcluster.broker.definitions.task_topology import topology
from rmqcluster.client import Backoff, Consumer, Refused, Slices
from rmqcluster.errors import ConfigurationError
from tests.client.consumer_rig import SERVERS, Rig, disconnect
from tests.support.common import PATIENCE_SECONDS


@pytest.fixture
def rig(monkeypatch):
    disconnect(monkeypatch)
    return Rig(Consumer("q", SERVERS))


def test_the_delay_doubles_up_to_its_maximum():
    assert [Backoff().delay(failures) for failures in (1, 2, 6, 7, 10**6)] == [0.5, 1, 16, 30, 30]


@pytest.mark.parametrize("values", [(-1,), (1, 0), (1, math.nan), (1, 2, 1), (1, 1, math.inf)])
def test_an_impossible_backoff_is_refused(values):
    with pytest.raises(ConfigurationError, match="not possible"):
        Backoff(*values)


@pytest.mark.parametrize("message_id", ["1", None])
@pytest.mark.parametrize("untouched", [0, 7, 25])
def test_every_message_gets_all_retries_and_never_returns_to_its_queue(rig, untouched, message_id):
    rig.deliver(untouched, message_id)
    for _ in range(10):
        rig.fail()
        rig.end_delays()
    rig.write.assert_not_called()
    rig.fail()
    rig.end_delays()
    rig.write.assert_called_once()
    assert rig.requeues() == [False]


def test_failures_add_up_across_connections_until_the_message_is_given_up(rig):
    """A short consumer-timeout ends each delivery before its retries are over."""
    for returns in range(3):
        rig.write.assert_not_called()
        rig.deliver(returns)
        for _ in range(4):
            rig.fail(Backoff(retries=11))
            rig.end_delays()
        rig.consumer.lost(OSError())
        rig.connect()
    rig.deliver(1)  # requeued from the dead letters, and prefetched once
    rig.fail(Backoff(retries=11))
    rig.write.assert_called_once()


def test_messages_that_keep_returning_are_warned_of_once_by_their_queue(rig, caplog):
    rig.deliver(1)
    assert not caplog.records
    rig.deliver(2)
    rig.deliver(3)
    [record] = caplog.records
    assert record.getMessage().startswith("q: a message has gone back to this queue 2 times")


def test_a_worker_without_dead_letters_leaves_a_shipped_queue_to_its_limit(rig):
    rig.write.side_effect = Refused("no access")
    shipped = [row["name"] for row in topology("/")["queues"] if "x-dead-letter-exchange" in row["arguments"]]
    for name in [*shipped, "tasks.mine"]:
        rig.deliver(queue=name)
        rig.fail(Backoff(retries=0))
    rig.end_delays()
    assert rig.requeues() == [True] * 9


def test_a_huge_header_is_not_remembered(rig):
    rig = Rig(Consumer("q", SERVERS, window=1))
    properties = pika.BasicProperties(message_id="2", headers={"x-rmqcluster-hops": "x" * 100_000})
    rig.consumer._on_message("q", rig.channel, Mock(redelivered=False), properties, b"")
    rig.consumer.get(0).ack()
    assert [len(key) < 100 for key in rig.consumer._done] == [True]


@pytest.mark.parametrize("returns", [None, "many", -5])
def test_retries_end_in_a_queue_that_does_not_count(rig, returns):
    rig.deliver(returns)
    for _ in range(11):
        rig.fail()
        rig.end_delays()
    assert rig.requeues() == [False]


def test_equal_bodies_without_ids_do_not_use_up_each_others_retries(rig):
    for _ in range(20):
        rig.deliver(message_id=None)
        rig.fail()
    rig.write.assert_not_called()


def test_a_message_that_cannot_be_dead_lettered_is_kept(rig, caplog):
    rig.write.side_effect = Refused("no access")
    rig.deliver()
    rig.fail(Backoff(retries=0))
    rig.end_delays()
    assert (rig.requeues(), rig.consumer.get(0).body) == ([], b"x")
    assert "cannot be dead-lettered (no access)" in caplog.text


def test_a_delay_outlasts_its_connection(rig):
    rig.deliver()
    rig.fail(Backoff(1, 3600, 3600))
    rig.consumer.lost(OSError())
    rig.connect()
    rig.deliver(1)
    rig.consumer.tick()
    with pytest.raises(TimeoutError):
        rig.consumer.get(0)
    rig.end_delays()
    assert rig.consumer.get(0)._channel is rig.channel


def test_close_neither_waits_for_a_retry_nor_settles_it(rig):
    rig.deliver()
    rig.fail()
    rig.consumer.close(3600)
    rig.consumer.serve()
    assert (rig.requeues(), rig.channel.basic_ack.call_count) == ([], 0)


def test_a_runner_never_lets_go_of_a_failing_message(rig, caplog):
    """It is neither acknowledged, returned nor dead-lettered until its handler succeeds."""
    caplog.set_level(logging.CRITICAL, "rmqcluster.client")
    runner = Slices("orders", 1, SERVERS).consume("a")
    rig, failures = Rig(runner), 1100  # more doublings of the delay than a float can take
    handler = Mock(side_effect=[OSError("down")] * failures + [None])
    rig.deliver(queue=runner._queue_name)

    def settled_after(attempts):
        with runner._settled:
            assert runner._settled.wait_for(
                lambda: handler.call_count == attempts and len(runner._in_work) == len(runner._delayed),
                PATIENCE_SECONDS,
            )
        rig.end_delays()
        return rig.requeues(), rig.write.call_count, rig.channel.basic_ack.call_count

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(runner.run, handler)
        try:
            for attempt in range(1, failures + 1):
                assert settled_after(attempt) == ([], 0, 0), f"attempt {attempt}"
            assert settled_after(failures + 1) == ([], 0, 1)
        finally:
            runner.close(0)
            running.result(PATIENCE_SECONDS)


def test_after_a_stall_messages_wait_in_order_until_the_broker_answers(rig):
    for message_id in "12":
        rig.deliver(message_id=message_id)
    rig.consumer._connection.await_fresh.return_value = False
    with pytest.raises(TimeoutError):
        rig.consumer.get(0)
    rig.consumer._connection.await_fresh.return_value = True
    assert [rig.consumer.get(0).message_id for _ in "12"] == ["1", "2"]
