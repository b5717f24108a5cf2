"""A failed publish is logged and raised unless the program has read its outcome. No server answers here."""

import asyncio
import gc
import socket
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from rmqcluster.client import AsyncPublisher, Federation, Publisher, Server, Servers, Slices, Unknown
from tests.support.common import PATIENCE_SECONDS, wait_until


@pytest.fixture
def servers():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield Servers([Server("127.0.0.1", closed.getsockname()[1])])


@pytest.fixture(params=["publisher", "federation", "slices"])
def client(request, servers):
    """Yields a client, and a function that publishes through it with a timeout."""
    if request.param == "slices":
        made, keys = Slices("orders", 2, servers), iter("abcdef")
        yield made, lambda seconds: made.publish(next(keys), "x", timeout=seconds)
    else:
        made = (Publisher if request.param == "publisher" else Federation)(servers)
        yield made, lambda seconds: made.publish("x", "", "x", timeout=seconds)
    made.close(0)


def logged(caplog):
    return caplog.text.count("nobody has read its outcome")


def test_close_raises_all_unread_failures_but_those_that_can_be_read_only_now(client, caplog):
    made, publish = client
    publish(0)
    wait_until(lambda: gc.collect() is None or logged(caplog), PATIENCE_SECONDS, "the dropped one is logged")
    kept, pending = publish(0), publish(600)
    publish(600)
    wait([kept])

    with pytest.raises(Unknown, match="3 failed message"):
        made.close(0)

    assert (pending.done(), logged(caplog)) == (True, 3)
    del pending
    assert logged(caplog) == 4


def test_a_failure_that_is_read_awaited_or_given_up_is_neither_logged_nor_raised(client, caplog):
    made, publish = client
    assert isinstance(publish(0).exception(), Unknown)
    wait([late := publish(0)])
    late.add_done_callback(lambda _: None)
    publish(600).add_done_callback(lambda _: None)
    publish(600).cancel()
    with ThreadPoolExecutor() as pool:
        future = publish(600)
        waiting = pool.submit(future.exception)
        wait_until(lambda: future._readers, PATIENCE_SECONDS, "the thread waits")
        made.close(0)

    assert (waiting.result() is not None, logged(caplog)) == (True, 0)


def test_the_error_of_the_block_is_not_hidden(servers, caplog):
    def publish_and_fail():
        with Publisher(servers) as publisher:
            publisher.publish("x", "", "x", timeout=0)
            raise KeyError

    with pytest.raises(KeyError):
        publish_and_fail()
    assert logged(caplog) == 1


def test_a_best_effort_publisher_says_nothing(servers, caplog):
    with Publisher(servers, best_effort=True) as publisher:
        publisher.publish("x", "", "x", timeout=0)
    assert logged(caplog) == 0


@pytest.mark.parametrize("has_begun", [True, False])
def test_a_task_that_nobody_awaits_fails_the_block(servers, caplog, has_begun):
    async def publish():
        async with AsyncPublisher(servers) as publisher:
            tasks = [asyncio.create_task(publisher.publish("x", "", "x", timeout=0.1)) for _ in range(2)]
            if has_begun:
                await asyncio.sleep(0)
        return tasks

    with pytest.raises(Exception, match="2 failed message"):
        asyncio.run(publish())
    assert logged(caplog) == 2


def test_awaited_failures_do_not(servers, caplog):
    async def publish():
        async with AsyncPublisher(servers) as publisher:
            with pytest.raises(Unknown):
                await publisher.publish("x", "", "x", timeout=0)
            with pytest.raises(Unknown):
                await asyncio.create_task(publisher.publish("x", "", "x", timeout=0))
            await asyncio.gather(
                *(publisher.publish("x", "", "x", timeout=0) for _ in range(2)), return_exceptions=True
            )

    asyncio.run(publish())
    assert logged(caplog) == 0
