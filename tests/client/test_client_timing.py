"""When a client gives up a server or a message, on a clock that the test moves."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker, ConnectionClosedByBroker
from pika.spec import Basic

from rmqcluster.client import Nacked, Publisher, Refused, Server, Servers, Unknown, Unsent
from rmqcluster.client import publisher as publishing
from rmqcluster.client.connection import blocking_parameters
from rmqcluster.client.liveness import Departures, Liveness
from rmqcluster.client.server import ConnectionTimeouts
from rmqcluster.client.servers import configured


def tolerated_silence(servers, **state):
    liveness = Liveness(servers.timeouts(servers.listed[0]))
    return 0.125 * next(ticks for ticks in range(1000) if liveness.tick(0.125, heard=False, **state))


@pytest.mark.parametrize(
    ("leaves_early", "can_answer", "seconds"),
    [(True, True, 2.5), (True, False, 12.5), (False, True, 15), (False, False, 15)],
)
def test_a_silent_server_is_given_up(leaves_early, can_answer, seconds):
    """Behind an upload or an alarm it cannot answer pings, and only a missing heartbeat counts."""
    servers = configured({}, None).with_heartbeat(10)
    assert tolerated_silence(servers, can_answer=can_answer, leaves_early=leaves_early) == seconds


@pytest.mark.parametrize("seconds", [2.5, 30])
@pytest.mark.parametrize("leaves_early", [True, False])
def test_a_silence_that_is_set_holds_for_every_client(seconds, leaves_early):
    assigned = Servers([Server("a")])
    assigned.silence_seconds = seconds
    from_environment = configured({"RMQCLUSTER_SILENCE_SECONDS": str(seconds)}, None)
    for servers in (assigned, from_environment, Servers([Server("a")], silence_seconds=seconds).with_heartbeat(10)):
        assert tolerated_silence(servers, can_answer=True, leaves_early=leaves_early) == seconds
        assert tolerated_silence(servers, can_answer=False, leaves_early=leaves_early) == seconds + 10


def test_a_server_is_overdue_long_before_it_is_given_up():
    """The bus then stops trusting its caches, and does not blame its peers for the silence."""
    liveness = Liveness(ConnectionTimeouts())
    assert not any(liveness.tick(0.125, heard=False, can_answer=True) for _ in range(24))
    assert liveness.is_overdue
    liveness.tick(0.125, heard=True, can_answer=True)
    assert not liveness.is_overdue


def test_two_departures_within_half_a_minute_are_frequent():
    departures = Departures()
    departures.add(0)
    assert not departures.are_frequent(1)
    departures.add(4)
    assert (departures.are_frequent(29), departures.are_frequent(31)) == (True, False)


@pytest.mark.parametrize(("holds_messages", "heartbeat"), [(False, 2), (True, 10)])
def test_a_brief_connection_that_holds_messages_outlasts_a_stall(holds_messages, heartbeat):
    server = Server("a")
    assert blocking_parameters(Servers([server]), server, "", holds_messages=holds_messages).heartbeat == heartbeat


def test_a_stall_of_the_client_is_not_silence():
    assert not Liveness(ConnectionTimeouts()).tick(60, heard=False, can_answer=True)


def test_an_answer_proves_only_what_was_sent_before_its_ping():
    liveness = Liveness(ConnectionTimeouts())
    assert (liveness.ping(1), liveness.ping(9)) == (True, False)
    liveness.pong()
    assert liveness.read_until == 1
    assert (liveness.ping(1.5), liveness.ping(1.5, wanted_at=1.4)) == (False, True)


class Rig:
    """A publisher whose connection, channel and clock are the test's."""

    def __init__(self, monkeypatch):
        self.now, self.channel = 1000.0, MagicMock(is_open=True)
        self.connection = MagicMock(is_blocked=False, delayed_at=0.0, leaves_early=True)
        self.connection.has_read.return_value = False
        monkeypatch.setattr(publishing, "Connection", lambda *_, **__: self.connection)
        monkeypatch.setattr(publishing, "time", SimpleNamespace(monotonic=lambda: self.now))
        self.publisher = Publisher(Servers([Server("127.0.0.1")]), best_effort=True)
        self.publisher.opened(self.channel)

    def publish(self, body=b"x", timeout=300):
        future = self.publisher.publish("x", "", body, timeout=timeout)
        self.publisher.serve()
        return future

    def wait(self, seconds):
        for _ in range(round(seconds * 10)):
            self.now += 0.1
            self.publisher.tick()

    def answer(self, method):
        self.channel.confirm_delivery.call_args.args[0](pika.frame.Method(1, method))

    def reopen(self, reason):
        self.publisher.lost(reason)
        self.publisher.opened(self.channel)


@pytest.fixture
def rig(monkeypatch):
    made = Rig(monkeypatch)
    yield made
    made.publisher.close(0)


def test_the_wait_for_a_confirm_begins_when_the_message_has_arrived(rig):
    """It then gets a minute to reach the replicas, since sending it again would slow their links down further."""
    rig.publish(bytes(6_000_000))
    rig.wait(20)
    assert not rig.connection.leave.called
    assert rig.connection.note_upload.called
    rig.connection.has_read.return_value = True
    rig.wait(63)
    assert not rig.connection.leave.called
    rig.wait(2)
    assert rig.connection.leave.called


def test_a_publisher_that_keeps_leaving_waits_out_the_grace_period(rig):
    rig.connection.leaves_early = False
    rig.publish()
    rig.wait(14.5)
    assert not rig.connection.leave.called
    rig.wait(1)
    assert rig.connection.leave.called


@pytest.mark.parametrize("is_answered", [False, True])
def test_messages_with_short_timeouts_show_a_member_that_confirms_nothing(rig, is_answered):
    """A worker's reports are such messages, and its tasks depend on them."""
    for tag in range(1, 5):
        rig.publish(timeout=2)
        if is_answered and tag > 1:
            rig.answer(Basic.Ack(tag - 1))
        rig.wait(2.1)
    rig.publish(timeout=2)
    if is_answered:
        rig.answer(Basic.Ack(4))
    rig.wait(0.1)
    assert rig.connection.leave.called is not is_answered


def test_a_small_message_excuses_no_silence(rig):
    rig.publish()
    rig.wait(4.2)
    assert (rig.connection.leave.called, rig.connection.note_upload.called) == (True, False)


def test_confirms_that_keep_coming_are_progress(rig):
    for _ in range(20):
        rig.publish()
    for tag in range(1, 21):
        rig.wait(1)
        rig.answer(Basic.Ack(tag))
    assert not rig.connection.leave.called


def test_a_message_is_not_blamed_for_one_that_timed_out_before_it(rig):
    objection = ChannelClosedByBroker(406, "PRECONDITION_FAILED - something new")
    _, good = rig.publish(timeout=1), rig.publish()
    rig.reopen(objection)
    rig.wait(2)
    rig.reopen(objection)
    assert not good.done()


def test_the_size_in_a_refusal_names_its_message(rig):
    """So it is not uploaded a second time."""
    small, large = rig.publish(bytes(10)), rig.publish(bytes(11))
    rig.reopen(
        ChannelClosedByBroker(406, "PRECONDITION_FAILED - message size 11 is larger than configured max size 10")
    )
    assert (small.done(), type(large.exception(0))) == (False, Refused)


@pytest.mark.parametrize(("code", "is_given_up"), [(541, True), (320, False)])
def test_only_repeated_errors_of_a_connection_end_a_message(rig, code, is_given_up):
    future = rig.publish()
    for _ in range(3):
        assert not future.done()
        rig.reopen(ConnectionClosedByBroker(code, "closed"))
        rig.wait(3)
    assert (future.done() and isinstance(future.exception(), Unknown)) is is_given_up


def test_a_channel_that_only_nacks_is_replaced_after_its_last_answer(rig):
    """Closed earlier, it would turn `Nacked` into `Unknown`."""
    futures = [rig.publish(timeout=4) for _ in range(3)]
    rig.answer(Basic.Nack(3, multiple=True))
    rig.wait(3)
    rig.answer(Basic.Nack(4))
    assert not rig.channel.close.called
    rig.answer(Basic.Nack(6, multiple=True))
    assert rig.channel.close.called
    rig.wait(1.1)
    assert [type(future.exception(0)) for future in futures] == [Nacked] * 3


def test_a_confirm_that_comes_after_close_changes_nothing(rig):
    """On a slow link the connection's thread outlives `close`. What was reported as unsent must stay so."""
    sent, unsent = rig.publish(), rig.publisher.publish("x", "", b"x")
    rig.publisher.close(0)
    rig.answer(Basic.Ack(1))
    rig.publisher.serve()
    assert (type(sent.exception(0)), type(unsent.exception(0))) == (Unknown, Unsent)
    assert rig.channel.basic_publish.call_count == 1
