"""The asyncio classes on a channel that only records: the test plays the connection's thread and the broker."""

import asyncio
import random
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import wraps
from itertools import count
from types import SimpleNamespace
from unittest.mock import Mock

import pika
import pytest

from rmqcluster.client import (
    AsyncConsumer,
    AsyncPublisher,
    Backoff,
    Closed,
    Consumer,
    DeliveryLost,
    Full,
    Refused,
    Server,
    Servers,
    Unknown,
    Unsent,
    async_bridge,
    async_publisher,
)
from rmqcluster.client import publisher as publishing
from rmqcluster.errors import ConfigurationError
from tests.support.common import PATIENCE_SECONDS, stop_clock

SERVERS = Servers([Server("127.0.0.1", 1)])
STEPS = range(6)  # turns of the loop: more than any call needs


class NoExecutor(ThreadPoolExecutor):
    def submit(self, *_):
        raise AssertionError("the loop's executor is the application's")


def in_loop(test):
    """Fails also if a callback raises, or anything uses the default executor."""

    @wraps(test)
    def run(**fixtures):
        async def main():
            asyncio.get_running_loop().set_default_executor(NoExecutor())
            asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
            async with asyncio.timeout(PATIENCE_SECONDS):
                await test(**fixtures)

        errors = []
        asyncio.run(main())
        assert errors == []

    return run


async def turns(number=10):
    for _ in range(number):
        await asyncio.sleep(0)


async def until(condition):
    while not condition():
        await asyncio.sleep(0.001)


class FakeConnection:
    is_inherited = is_blocked = False
    is_fresh, server, delayed_at = True, SERVERS.listed[0], 0.0

    def __init__(self, servers, owner, name, *, may_leave_early=False, start=True):
        self.start = Mock()
        self.leaves_early = may_leave_early
        self.owner, self.channel, self.tags, self.answered = owner, Mock(), count(1), 0
        self.wake = self.check_process = lambda: None
        self.close = Mock()
        owner._started = self
        owner.opened(self.channel)

    def await_fresh(self, seconds):
        assert seconds == 0 or not asyncio._get_running_loop(), "it would block the loop"
        return self.is_fresh

    def deliver(self, *bodies, redelivered=False):
        for body in bodies:
            method = SimpleNamespace(
                delivery_tag=next(self.tags), consumer_tag="c", exchange="e", routing_key="k", redelivered=redelivered
            )
            properties = pika.BasicProperties(message_id=str(body), headers={"x-delivery-count": int(redelivered)})
            self.owner._on_message("q", self.channel, method, properties, body)

    def settled(self):
        self.owner.serve()
        calls = [one for one in self.channel.method_calls if one[0] in ("basic_ack", "basic_reject")]
        return [(name.removeprefix("basic_"), *tag, *options.values()) for name, tag, options in calls]

    def sent(self):
        self.owner.serve()
        return [one.args[2] for one in self.channel.basic_publish.call_args_list]

    def confirm(self):
        self.owner._on_answer(pika.frame.Method(1, pika.spec.Basic.Ack(len(self.sent()), multiple=True)))


@pytest.fixture(autouse=True)
def fakes(monkeypatch):
    monkeypatch.setattr("rmqcluster.client.consumer.Connection", FakeConnection)
    monkeypatch.setattr("rmqcluster.client.publisher.Connection", FakeConnection)
    monkeypatch.setattr("rmqcluster.client.consumer.DeadLetterWriter", lambda _: Mock())


def broker_of(client):
    return client._core._connection


async def take_all(consumer):
    bodies = []
    with suppress(TimeoutError):
        while delivery := await consumer.get(0):
            bodies.append(delivery.body)
            await delivery.ack()
    return bodies


async def with_timeout(call, seconds):
    async with asyncio.timeout(seconds):
        return await call


def test_a_receive_on_a_thread_strands_its_message():
    """Why `asyncio.to_thread(consumer.get)` is no substitute."""

    async def main():
        for _ in range(3):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(asyncio.to_thread(consumer.get), 0.1)
        consumer._connection.deliver(1, 2, 3)

    consumer = Consumer("q", SERVERS)
    asyncio.run(main())
    assert len(consumer._in_work) == 3
    with pytest.raises(TimeoutError):
        consumer.get(0)


@pytest.mark.parametrize("limit", [asyncio.wait_for, with_timeout])
@in_loop
async def test_receives_that_timed_out_strand_nothing(limit):
    async with AsyncConsumer("q", SERVERS) as consumer:
        for _ in range(3):
            with pytest.raises(TimeoutError):
                await limit(consumer.get(), 0.001)
        with pytest.raises(TimeoutError, match=r"no message in q within 0\.001 s"):
            await consumer.get(0.001)
        broker_of(consumer).deliver(1, 2, 3)
        assert await take_all(consumer) == [1, 2, 3]
        assert (broker_of(consumer).settled(), len(consumer._waiting)) == ([("ack", 3, True)], 0)


@pytest.mark.parametrize("limit", [lambda call, _: call, asyncio.wait_for, with_timeout])
@in_loop
async def test_a_receive_cancelled_at_any_step_leaves_its_message_to_the_next_in_line(limit):
    for before, after in ((before, after) for before in STEPS for after in STEPS):
        async with AsyncConsumer("q", SERVERS) as consumer:
            call = consumer.get()
            first = asyncio.create_task(limit(call, 60))
            await turns(before)
            second = asyncio.create_task(consumer.get())
            await turns(before)
            broker_of(consumer).deliver(1)
            await turns(after)
            first.cancel()
            await turns()
            [delivery] = [one.result() for one in (first, second) if one.done() and not one.cancelled()]
            second.cancel()
            call.close()
            await delivery.ack()
            assert broker_of(consumer).settled() == [("ack", 1, True)]


@in_loop
async def test_order_is_kept_while_timeouts_race_with_another_thread():
    def feed():
        for number in range(1000):
            broker_of(consumer).deliver(number)
            threading.Event().wait(random.random() / 2000)

    async with AsyncConsumer("q", SERVERS) as consumer:
        feeder, bodies = threading.Thread(target=feed), []
        feeder.start()
        while len(bodies) < 1000:
            with suppress(TimeoutError):
                delivery = await random.choice([asyncio.wait_for, with_timeout])(consumer.get(), random.random() / 2000)
                bodies.append(delivery.body)
                await delivery.ack()
        feeder.join()
    assert bodies == list(range(1000))


@in_loop
async def test_a_backlog_does_not_starve_other_tasks():
    async with AsyncConsumer("q", SERVERS) as consumer:
        broker_of(consumer).deliver(1, 2)
        await (await consumer.get()).ack()
        other = asyncio.create_task(turns(0))
        threading.Event().wait(0.002)  # a handler that never awaits
        await (await consumer.get()).ack()
        assert other.done()


@in_loop
async def test_after_a_stall_messages_wait_in_order_and_the_loop_does_not():
    async with AsyncConsumer("q", SERVERS) as consumer:
        broker = broker_of(consumer)
        broker.is_fresh = False
        first, second = (asyncio.create_task(consumer.get()) for _ in range(2))
        await turns()
        broker.deliver(1)
        await turns()
        first.cancel()
        await turns()
        assert not second.done()
        broker.is_fresh = True
        await (await second).ack()
        assert second.result().body == 1


@in_loop
async def test_every_reader_learns_of_a_refusal_and_of_the_end():
    async with AsyncConsumer("q", SERVERS) as consumer:
        readers = [consumer.get(), anext(consumer), consumer.run(Mock(), 3)]
        refused = asyncio.gather(*readers, return_exceptions=True)
        await turns()
        consumer._core.refused(Refused("no access"))
        assert [type(one) for one in await refused] == [Refused] * 3
        consumer._core._on_subscribed(None)
        readers = [consumer.get(), anext(consumer, "end"), consumer.run(Mock(), 3)]
        ended = asyncio.gather(*readers, return_exceptions=True)
        await turns()
    assert [type(one) for one in await ended] == [Closed, str, type(None)]


@pytest.mark.parametrize("error", [OSError("down"), asyncio.CancelledError()])
@in_loop
async def test_run_acknowledges_retries_and_gives_up(error):
    """A cancellation of something that the handler awaits is its failure, not the end of the run."""

    async def handle(delivery):
        if delivery.body == b"bad":
            raise error

    async with AsyncConsumer("q", SERVERS) as consumer:
        broker, core = broker_of(consumer), consumer._core
        running = asyncio.create_task(consumer.run(handle, backoff=Backoff(1, 1e-9)))
        broker.deliver(b"bad", b"good")
        await until(broker.settled)
        core.tick()
        await until(lambda: len(broker.settled()) == 2)
    await running
    assert broker.settled() == [("ack", 2), ("reject", 1, False)]
    assert core._dead_letters.write.call_args.args[1].reason == repr(error)


@in_loop
async def test_close_waits_for_concurrent_handlers():
    async def handle(delivery):
        begun.append(delivery.body)
        await may_end.wait()

    begun, may_end = [], asyncio.Event()
    async with AsyncConsumer("q", SERVERS) as consumer:
        running = asyncio.create_task(consumer.run(handle, 3))
        await turns()
        broker_of(consumer).deliver(1, 2, 3, 4)
        await until(lambda: len(begun) == 3)
        asyncio.get_running_loop().call_later(0.01, may_end.set)
    await running
    assert (begun, broker_of(consumer).settled()) == ([1, 2, 3], [("ack", 3, True)])


@in_loop
async def test_a_run_cancelled_at_any_step_loses_and_reorders_nothing():
    async def handle(delivery):
        await turns(2)
        done.append(delivery.body)

    for step in range(12):
        async with AsyncConsumer("q", SERVERS) as consumer:
            broker_of(consumer).deliver(1, 2, 3)
            done, running = [], asyncio.create_task(consumer.run(handle))
            await turns(step)
            running.cancel()
            await asyncio.wait([running])
            assert running.cancelled()
            assert done + await take_all(consumer) == [1, 2, 3]
            assert broker_of(consumer).settled() == [("ack", 3, True)]


@pytest.mark.parametrize("swallows", [False, True])
@in_loop
async def test_what_a_cancelled_handler_does_next_discards_nothing(swallows):
    async def handle(delivery):
        held.append(delivery)
        with suppress(asyncio.CancelledError if swallows else ()):
            await asyncio.Event().wait()

    async with AsyncConsumer("q", SERVERS) as consumer:
        broker_of(consumer).deliver(1, 2)
        held, running = [], asyncio.create_task(consumer.run(handle))
        await until(lambda: held)
        running.cancel()
        await asyncio.wait([running])
        if not swallows:
            with pytest.raises(DeliveryLost, match="cancelled"):
                await held[0].dead_letter()
        assert await take_all(consumer) == ([2] if swallows else [1, 2])


@pytest.mark.parametrize("fails", [False, True])
@in_loop
async def test_dead_lettering_goes_on_after_a_cancellation(fails):
    def write(*_):
        begun.set()
        assert may_end.wait(PATIENCE_SECONDS)
        if fails:
            raise Refused("no access")

    begun, may_end = threading.Event(), threading.Event()
    async with AsyncConsumer("q", SERVERS) as consumer:
        consumer._core._dead_letters.write = write
        broker_of(consumer).deliver(1)
        running = asyncio.create_task(consumer.run(lambda delivery: delivery.dead_letter("why")))
        await until(begun.is_set)
        running.cancel()
        await asyncio.wait([running])
        may_end.set()
        await until(broker_of(consumer).settled)
        assert (broker_of(consumer).settled(), await take_all(consumer)) == ([("reject", 1, fails)], [])


def start(publisher, *bodies, **options):
    return [asyncio.create_task(publisher.publish("e", "k", body, **options)) for body in bodies]


async def confirm_all(publisher):
    for _ in range(5):
        await turns()
        broker_of(publisher).confirm()
    await turns()


@pytest.mark.parametrize("victim", range(3))
@in_loop
async def test_a_publish_cancelled_at_any_step_keeps_the_order_and_frees_its_room(victim):
    bodies = [b"1", b"2", b"3"]
    for step in range(8):
        async with AsyncPublisher(SERVERS, in_flight=1) as publisher:
            calls = start(publisher, *bodies)
            for _ in range(step):
                broker_of(publisher).confirm()
                await turns(1)
            was_sent = bodies[victim] in broker_of(publisher).sent()
            calls.pop(victim).cancel()
            await confirm_all(publisher)
            assert broker_of(publisher).sent() == [one for one in bodies if was_sent or one != bodies[victim]]
            assert [one.result().tries for one in calls] == [1, 1]
            assert (publisher._room, publisher._core._room._value, len(publisher._waiting)) == (1, 1, 0)


@in_loop
async def test_a_full_window_ends_by_the_deadline_or_with_close(caplog):
    async with AsyncPublisher(SERVERS, in_flight=2) as publisher:
        sent, cancelled, waiting = start(publisher, "1", "2", "3")
        await turns()
        with pytest.raises(Full, match=r"no room within 0\.01 s"):
            await publisher.publish("e", "k", "4", timeout=0.01)
        with pytest.raises(UnicodeEncodeError):
            await publisher.publish("e", "k", "\udc80")
        assert broker_of(publisher).sent() == [b"1", b"2"]
        cancelled.cancel()
        outcomes = asyncio.gather(sent, waiting, return_exceptions=True)
        await publisher.close(0)
    assert list(map(type, await outcomes)) == [Unknown, Closed]
    assert "a publish failed after it was cancelled" in caplog.text
    with pytest.raises(Closed):
        await publisher.publish("e", "k", "5")


@in_loop
async def test_a_message_that_waits_for_room_keeps_its_properties_and_its_deadline(monkeypatch):
    clock = stop_clock(monkeypatch, async_publisher, publishing)
    properties = pika.BasicProperties(message_id="second")
    async with AsyncPublisher(SERVERS, in_flight=1) as publisher:
        _, second = start(publisher, "1", "2", properties=properties, timeout=60)
        await turns()
        properties.message_id = "third"
        clock.now += 1
        broker_of(publisher).confirm()
        await turns()
        assert publisher._core._new[0].ends_at == clock.now + 59
        await confirm_all(publisher)
    assert second.result().message_id == "second"


@in_loop
async def test_a_cancelled_close_still_waits_for_confirms_and_closes():
    async with AsyncPublisher(SERVERS) as publisher:
        [call] = start(publisher, "1")
        await turns()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(publisher.close(), 0.01)
        broker_of(publisher).confirm()
    assert (await call).tries == 1
    broker_of(publisher).close.assert_called_once()


@in_loop
async def test_a_batch_wakes_each_thread_once(monkeypatch):
    async with AsyncPublisher(SERVERS) as publisher:
        calls, loop = start(publisher, *"abcdef"), asyncio.get_running_loop()
        broker_of(publisher).wake = Mock()
        await turns()
        monkeypatch.setattr(loop, "call_soon_threadsafe", wakes := Mock(wraps=loop.call_soon_threadsafe))
        broker_of(publisher).confirm()
        await asyncio.gather(*calls)
        assert (broker_of(publisher).wake.call_count, wakes.call_count) == (1, 1)


@pytest.mark.parametrize("create", [AsyncPublisher, lambda: AsyncConsumer("q")])
@in_loop
async def test_settings_are_read_off_the_loop_and_a_cancelled_open_starts_nothing(monkeypatch, create):
    may_end, client = threading.Event(), create()
    monkeypatch.setattr(async_bridge, "configured", lambda: may_end.wait(PATIENCE_SECONDS) and SERVERS)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(client.open(), 0.01)
    may_end.set()
    assert client.server is None
    async with client:
        assert client.server is not None
    with pytest.raises(Closed):
        await client.open()
    monkeypatch.setattr(async_bridge, "configured", Mock(side_effect=ConfigurationError("no server")))
    with pytest.raises(ConfigurationError):
        await create().open()


@in_loop
async def test_misuse_is_named():
    for call in (AsyncPublisher(SERVERS).publish("e", "k", ""), anext(AsyncConsumer("q", SERVERS))):
        with pytest.raises(Closed, match="not open yet"):
            await call
    async with AsyncConsumer("q", SERVERS) as consumer:
        with pytest.raises(ValueError, match="give 1 or more"):
            await consumer.run(Mock(), 0)


def test_the_connection_outlives_its_loop(caplog):
    async def main():
        await publisher.open()
        await consumer.open()
        start(publisher, "1", "2")
        await turns()

    publisher, consumer = AsyncPublisher(SERVERS, in_flight=1), AsyncConsumer("q", SERVERS)
    asyncio.run(main())
    broker_of(publisher).confirm()
    broker_of(consumer).deliver(1)
    with pytest.raises(RuntimeError, match="another event loop"):
        asyncio.run(consumer.get())
    asyncio.run(publisher.close())
    asyncio.run(consumer.close())
    assert (broker_of(publisher).sent(), caplog.text) == ([b"1"], "")


@in_loop
async def test_without_a_server_every_wait_ends(monkeypatch):
    """With real connections."""
    monkeypatch.undo()
    async with AsyncPublisher(SERVERS) as publisher, AsyncConsumer("q", SERVERS) as consumer:
        assert not publisher.is_ready
        with pytest.raises(Unsent):
            await publisher.publish("e", "k", "1", timeout=0.1)
        with pytest.raises(TimeoutError):
            await consumer.get(0.1)
    assert not any(broker_of(one)._thread.is_alive() for one in (publisher, consumer))


def test_these_classes_are_imported_on_demand():
    program = "import sys, rmqcluster.client; print(any('client.async' in one for one in sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", program], text=True, timeout=PATIENCE_SECONDS) == "False\n"
