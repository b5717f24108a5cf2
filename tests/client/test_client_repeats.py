"""What a consumer does with messages that share an id: it drops none, unless it was given a `window`."""

import asyncio
import logging
from unittest.mock import Mock

import pytest

from rmqcluster.client import AsyncConsumer, Backoff, Consumer, DeliveryLost, Federation, Slices
from rmqcluster.client.handover import HandOver
from tests.client.consumer_rig import SERVERS, Rig, disconnect
from tests.support.common import PATIENCE_SECONDS


@pytest.fixture(autouse=True)
def no_connections(monkeypatch):
    disconnect(monkeypatch)
    monkeypatch.setattr("rmqcluster.client.handover.through_any", Mock())
    monkeypatch.setattr("rmqcluster.client.federation.Publisher", Mock())
    monkeypatch.setattr("rmqcluster.client.federation.FederatedConsumer._offer", Mock())


def core_of_async(**options):
    return asyncio.run(AsyncConsumer("q", SERVERS, **options).__aenter__())._core


KINDS = {
    "plain": lambda **options: Consumer("q", SERVERS, **options),
    "asyncio": core_of_async,
    "runner": lambda **options: Slices("orders", 1, SERVERS).consume("a", **options),
    "inbox": lambda **options: HandOver(SERVERS, "a").inbox(**options),
    "federation": lambda **options: Federation(SERVERS).consume("q", **options)._consumers[0],
}


@pytest.fixture
def rig():
    return Rig(Consumer("q", SERVERS))


@pytest.mark.parametrize("kind", KINDS)
def test_an_acknowledged_id_is_handed_out_again(kind):
    rig = Rig(KINDS[kind]())
    for returns in (0, 0, 1):
        rig.deliver(returns)
        rig.consumer.get(0).ack()
    rig.consumer.serve()
    rig.channel.basic_ack.assert_called_once_with(3, multiple=True)


@pytest.mark.parametrize("kind", KINDS)
def test_a_window_drops_the_ids_that_it_holds(kind, caplog):
    caplog.set_level(logging.INFO, "rmqcluster.client")
    rig, handed_out = Rig(KINDS[kind](window=2)), ""
    for message_id in "aabaca":
        rig.deliver(message_id=message_id)
        for delivery in rig.ready():
            handed_out += delivery.message_id
            delivery.ack()
    rig.consumer.serve()
    assert handed_out == "abca"
    assert caplog.text.count("q: message a is dropped") == 2
    rig.channel.basic_ack.assert_called_once_with(6, multiple=True)


@pytest.mark.parametrize(("settle", "comes"), [("ack", 0), ("reject", 1)])
def test_with_a_window_a_repeat_waits_for_the_outcome_of_its_original(settle, comes):
    rig = Rig(Consumer("q", SERVERS, window=10))
    rig.deliver()
    rig.deliver()
    [original] = rig.ready()
    getattr(original, settle)()
    assert len(rig.ready()) == comes


def test_a_batch_may_hold_several_messages_with_one_id(rig):
    for _ in range(3):
        rig.deliver()
    batch = rig.ready()
    assert len(batch) == 3
    for delivery in batch:
        delivery.ack()
    assert (rig.consumer._in_work, rig.consumer._latest) == ({}, {})


@pytest.mark.parametrize("message_id", ["1", None])
def test_an_ack_after_a_lost_connection_does_not_end_the_application(rig, message_id):
    rig.deliver(message_id=message_id)
    rig.deliver(message_id="2")
    first, second = rig.ready()
    rig.reconnect()
    first.ack()
    with pytest.raises(DeliveryLost):
        second.reject()
    rig.deliver(1, message_id)
    assert [delivery.redelivered for delivery in rig.ready()] == [True]


def test_a_redelivery_waits_for_the_handler_that_still_has_the_message(rig):
    """Otherwise a second thread of a runner would go on to later messages of the same key."""
    rig.deliver()
    [first] = rig.ready()
    rig.reconnect()
    rig.deliver(1)
    assert rig.ready() == []
    first.ack()
    assert len(rig.ready()) == 1


@pytest.mark.parametrize(("returns", "bodies"), [(0, [b"x"] * 3), (0, [b"a", b"b", b"c"]), (1, [b"a", b"b", b"c"])])
def test_messages_with_one_id_each_get_all_their_retries(rig, returns, bodies):
    for body in bodies:
        rig.deliver(returns, body=body)
    for _ in range(4):
        rig.write.assert_not_called()
        for _ in bodies:
            rig.fail(Backoff(retries=3))
        rig.end_delays()
    assert rig.write.call_count == 3


def test_an_outdated_delivery_is_not_discarded_without_its_copy(rig):
    """Its handler has passed it to another thread and failed, and the retry has begun."""
    rig.deliver()
    [outdated] = rig.ready()
    rig.consumer._failed(outdated, OSError(), Backoff())
    rig.end_delays()
    outdated.dead_letter()
    rig.consumer.serve()
    assert (rig.requeues(), len(rig.ready())) == ([], 1)


def test_a_handler_that_only_returns_a_coroutine_has_failed(rig, caplog):
    async def handle():
        raise AssertionError("nothing awaits it")

    def wrapper(_):
        rig.consumer.close(0)
        return handle()

    rig.deliver()
    rig.consumer.run(wrapper)
    rig.consumer.serve()
    rig.channel.basic_ack.assert_not_called()
    assert "use AsyncConsumer.run" in caplog.text


def test_what_a_runner_rejects_stays_until_its_copy_is_confirmed():
    """The broker would dead-letter it without a confirm."""
    rig = Rig(KINDS["runner"]())
    rig.write.side_effect = [TimeoutError, None]
    rig.deliver()
    delivery = rig.consumer.get(PATIENCE_SECONDS)
    with pytest.raises(TimeoutError):
        delivery.reject()
    delivery.reject()
    rig.consumer.serve()
    assert (rig.write.call_args.args[1].reason, rig.requeues(), rig.channel.basic_ack.call_count) == ("rejected", [], 1)


def test_a_handler_may_change_the_id_for_a_copy_that_it_publishes(rig):
    rig.deliver()
    [delivery] = rig.ready()
    delivery.properties.message_id = "another"
    rig.reconnect()
    delivery.ack()
    rig.deliver(1)
    assert len(rig.ready()) == 1
