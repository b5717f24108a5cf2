"""What a client promises while no server is there: every wait ends, and nothing is left behind."""

import re
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from concurrent.futures import wait
from contextlib import closing, suppress
from pathlib import Path
from unittest.mock import MagicMock

import pika
import pytest

from rmqcluster.client import (
    Bus,
    BusSettings,
    Closed,
    Consumer,
    Federation,
    Full,
    KeyStopped,
    Publisher,
    Server,
    Servers,
    Slices,
    Unknown,
    Unsent,
    configured,
)
from rmqcluster.client import publisher as publishing
from rmqcluster.client import slices as slicing
from rmqcluster.client.connection import Connection
from rmqcluster.client.reply_watch import _ConnectedWitness
from rmqcluster.errors import ConfigurationError
from tests.support.certificates import Authority
from tests.support.common import ENDLESS_SECONDS, PATIENCE_SECONDS, stop_clock, wait_until


@pytest.fixture(params=["closed", "silent"])
def servers(request: pytest.FixtureRequest) -> Iterator[Servers]:
    """A port that refuses, or one that accepts and says nothing."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        if request.param == "silent":
            listener.listen()
        yield Servers([Server("127.0.0.1", listener.getsockname()[1])], connect_seconds=1)


@pytest.fixture(autouse=True)
def no_thread_stays() -> Iterator[None]:
    before = set(threading.enumerate())
    yield
    wait_until(lambda: set(threading.enumerate()) <= before, PATIENCE_SECONDS, "every thread has ended")


def test_each_publish_ends_by_its_deadline(servers: Servers, monkeypatch: pytest.MonkeyPatch) -> None:
    """As not sent, under an id of its own, also where the caller gives the same properties twice."""
    properties = pika.BasicProperties(content_type="text/plain")
    clock = stop_clock(monkeypatch, publishing)
    with Publisher(servers) as publisher:
        futures = [publisher.publish("", "q", b"x", properties, timeout=0.5) for _ in range(3)]
        clock.now += 0.375
        assert not wait(futures, 0.25).done
        clock.now += 0.125
        errors = [future.exception(PATIENCE_SECONDS) for future in futures]

    assert [type(error) for error in errors] == [Unsent] * 3
    assert len({error.message_id for error in errors if isinstance(error, Unknown)}) == 3
    assert properties.message_id is None


def test_a_publish_without_an_answer_is_sent_elsewhere(monkeypatch: pytest.MonkeyPatch) -> None:
    """A member may wait without end for a queue's leader that hangs, and goes on sending heartbeats."""
    connection, channel = MagicMock(is_blocked=False, delayed_at=0.0), MagicMock(is_open=True)
    monkeypatch.setattr(publishing, "Connection", lambda *_, **__: connection)
    publisher = Publisher(Servers([Server("127.0.0.1")]), best_effort=True)
    publisher.publish("", "q", b"x")
    publisher.opened(channel)
    publisher.tick()
    connection.leave.assert_not_called()
    monkeypatch.setattr(publishing, "ANSWER_SECONDS", -1.0)
    publisher.tick()
    connection.leave.assert_called_once()

    publisher.lost(ConnectionError())
    publisher.opened(channel)
    assert channel.basic_publish.call_count == 2
    publisher.close(0)


@pytest.mark.parametrize("after_a_loss", [True, False])
def test_a_nack_right_after_a_loss_replaces_the_channel(monkeypatch: pytest.MonkeyPatch, after_a_loss: bool) -> None:
    """On 3.10 a channel that was opened during an election nacks for good. It is closed once all has its answer."""
    channel = MagicMock(is_open=True)
    monkeypatch.setattr(publishing, "Connection", lambda *_, **__: MagicMock(is_blocked=False))
    publisher = Publisher(Servers([Server("127.0.0.1")]), best_effort=True)
    for _ in range(2):
        publisher.publish("", "q", b"x")
    if after_a_loss:
        publisher.lost(ConnectionResetError())
    publisher.opened(channel)
    [answer] = channel.confirm_delivery.call_args.args
    answer(pika.frame.Method(1, pika.spec.Basic.Nack(1)))
    assert not channel.close.called
    answer(pika.frame.Method(1, pika.spec.Basic.Ack(2)))
    assert channel.close.called is after_a_loss
    publisher.close(0)


def test_there_is_room_for_so_many_and_no_more(servers: Servers) -> None:
    """Who publishes beyond it is told when the time is over; what was sent has its room until it ends."""
    publisher = Publisher(servers, in_flight=1)
    future = publisher.publish("", "q", b"x", timeout=ENDLESS_SECONDS)
    with pytest.raises(Full, match=r"no room within 0\.1 s"):
        publisher.publish("", "q", b"x", timeout=0.1)
    publisher.close(timeout=0.1)

    assert isinstance(future.exception(0), Unknown)
    with pytest.raises(Closed):
        publisher.publish("", "q", b"x")


def test_a_text_that_cannot_be_encoded_takes_no_room(servers: Servers) -> None:
    """Else enough of them would stop the publisher for ever."""
    with Publisher(servers, in_flight=1) as publisher:
        for _ in range(2):
            with pytest.raises(UnicodeEncodeError):
                publisher.publish("", "q", "\udc80", timeout=0.5)
        assert isinstance(publisher.publish("", "q", b"x", timeout=0.1).exception(), Unsent)


def test_a_message_behind_others_of_its_key_has_its_own_deadline(
    servers: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And stops its key: what comes after it must not overtake it."""
    slices = Slices("orders", 2, servers, BusSettings(servers))
    clock = stop_clock(monkeypatch, publishing, slicing)
    try:
        first, second, third = (slices.publish("ann", b"x", timeout=seconds) for seconds in (3, 0.2, 3))
        clock.now += 1
        assert isinstance(second.exception(PATIENCE_SECONDS), Unsent)
        assert isinstance(third.exception(PATIENCE_SECONDS), KeyStopped)
        assert not first.done()
        clock.now += 3
        assert isinstance(first.exception(PATIENCE_SECONDS), Unsent)
    finally:
        slices.close(1)


@pytest.mark.ci
def test_a_federation_that_closes_waits_for_what_is_under_way(servers: Servers) -> None:
    """Whatever becomes of it on one server, another one may still take it."""
    federation = Federation(servers)
    sent = federation.publish("", "q", b"x", timeout=2.5)
    with pytest.raises(Unsent):
        federation.close(ENDLESS_SECONDS)
    assert isinstance(sent.exception(0), Unsent)
    with pytest.raises(Closed):
        federation.publish("", "q", b"x")


def test_a_consumer_waits_no_longer_than_told(servers: Servers) -> None:
    """And ends its readers when it is closed."""
    with Consumer("q", servers) as consumer:
        with pytest.raises(TimeoutError, match=r"no message in q within 0\.1 s"):
            consumer.get(0.1)
        reader = threading.Thread(target=lambda: list(consumer))
        reader.start()
    reader.join(PATIENCE_SECONDS)
    assert not reader.is_alive()


@pytest.mark.ci
def test_an_outage_is_one_line(servers: Servers, caplog: pytest.LogCaptureFixture) -> None:
    """However often it is tried, and in words of people, not of the library below."""
    with Publisher(servers) as publisher:
        publisher.publish("", "q", b"x", timeout=3).exception(PATIENCE_SECONDS)
        wait_until(lambda: "no connection to" in caplog.text, PATIENCE_SECONDS, "the outage is logged")
    told = [
        one.getMessage() for one in caplog.records if one.name == "rmqcluster.client" and one.levelname == "WARNING"
    ]
    assert len(told) == 1
    assert re.search(
        r"no connection to amqp://guest@127\.0\.0\.1:\d+: (Connection refused|no answer in time);", told[0]
    )


@pytest.mark.ci
def test_tls_is_verified(tmp_path: Path) -> None:
    """Only a certificate of the known authority for the very host is taken; then the client speaks AMQP."""
    ours, theirs = Authority(tmp_path, "ours"), Authority(tmp_path, "theirs")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*ours.sign("server", "IP:127.0.0.1"))

    def greeting(authority: Authority, host: str) -> bytes:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.settimeout(PATIENCE_SECONDS)
            url = f"amqps://{host}:{listener.getsockname()[1]}"
            chosen = configured({"RMQCLUSTER_SERVERS": url, "RMQCLUSTER_TLS_CA": str(authority.certificate)}, None)
            with closing(Publisher(chosen)):
                accepted, _ = listener.accept()
                with accepted, suppress(ssl.SSLError, ConnectionError), context.wrap_socket(accepted, True) as secured:
                    return secured.recv(4)
        return b""

    assert greeting(ours, "127.0.0.1") == b"AMQP"
    assert greeting(theirs, "127.0.0.1") == greeting(ours, "localhost") == b""


def test_closing_is_safe_at_any_moment(servers: Servers) -> None:
    """While it looks for a server, connects, or pauses."""
    for pause in (0.0, 0.001, 0.01, 0.1, 0.3):
        publisher = Publisher(servers)
        time.sleep(pause)  # the moment
        publisher.close(5)
        with pytest.raises(Closed):
            publisher.publish("", "q", b"x")


def test_a_publisher_may_be_closed_twice(servers: Servers) -> None:
    """As by a `close` with a short limit inside of its `with` block."""
    with Publisher(servers) as publisher:
        future = publisher.publish("", "q", b"x")
        publisher.close(0)
    assert isinstance(future.exception(0), Unsent)


@pytest.mark.ci
def test_a_message_that_waits_behind_its_key_keeps_its_own_id(servers: Servers) -> None:
    """Also if the caller uses the properties again."""
    properties = pika.BasicProperties(message_id="second")
    with closing(Slices("orders", 2, servers)) as slices:
        slices.publish("key", b"x", timeout=2).cancel()
        future = slices.publish("key", b"x", properties, timeout=0.1)
        properties.message_id = "third"
        assert future.exception(PATIENCE_SECONDS).message_id == "second"


def test_a_federation_refuses_a_name_for_several_brokers() -> None:
    """Jobs on all but one of them would never be read."""
    with pytest.raises(ConfigurationError, match="list each"):
        Federation(Servers([Server("rabbitmq", every=True)]))


@pytest.mark.parametrize("servers", ["closed"], indirect=True)
@pytest.mark.parametrize(
    "create",
    [
        lambda servers: Consumer("q", servers),
        lambda servers: Bus("shop", settings=BusSettings(servers)),
        lambda servers: _ConnectedWitness(servers, "witness"),
    ],
    ids=["consumer", "bus", "witness"],
)
def test_an_owner_has_its_connection_before_that_can_call_it(servers, create, monkeypatch):
    start = threading.Thread.start
    is_stored = []

    def checked_start(thread):
        connection = getattr(thread._target, "__self__", None)
        if isinstance(connection, Connection) and connection._servers is servers:
            is_stored.append(connection in vars(connection._owner).values())
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", checked_start)
    with closing(create(servers)):
        assert is_stored == [True]
