"""`/events`: who listens hears everything once, and delays nobody."""

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace

import pytest

from rmqcluster.cluster.core.records import Event, Snapshot
from rmqcluster.supervisor.api import feed, http_server
from rmqcluster.supervisor.api.feed import Feed
from rmqcluster.supervisor.api.server import ApiServer
from tests.support.builders.scenes import ME, NOW, settings, snapshot, store
from tests.support.common import ENDLESS_SECONDS, PATIENCE_SECONDS, wait_until

GET = b"GET /events HTTP/1.1\r\nHost: a\r\n\r\n"
FRAME = b"\n\n"


def event(number: int, text: str = "x") -> Event:
    return Event(ME, "kind", text, at=1.0, id=f"{number}-0")


class Supervisor:
    """What a supervisor publishes, one observation after the other."""

    def __init__(self) -> None:
        self.now = NOW
        self.shown = snapshot(events=(event(1),))
        self.http = ApiServer(settings(), lambda: self.shown, lambda: self.now)

    def publish(self, shown: Snapshot, *events: Event) -> None:
        self.shown = replace(shown, events=(*self.shown.events, *events)[-200:])
        self.http.wake()


@pytest.fixture
def running() -> Iterator[Supervisor]:
    made = Supervisor()
    made.http.start()
    yield made
    made.http.stop()


class Listener:
    """A client of the stream."""

    def __init__(self, port: int, sent: bytes = GET) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
        self._socket.sendall(sent)
        self._rest = b""
        self.head = self._until(b"\r\n\r\n")

    def next(self) -> dict[str, str]:
        """The fields of the next event."""
        while True:
            lines = self._until(FRAME).decode().splitlines()
            found = dict(line.split(": ", 1) for line in lines)
            if "event" in found:
                return found

    def _until(self, end: bytes) -> bytes:
        while end not in self._rest:
            part = self._socket.recv(65536)
            if not part:
                raise ConnectionError("the stream has ended")
            self._rest += part
        found, _, self._rest = self._rest.partition(end)
        return found

    def close(self) -> None:
        self._socket.close()


def test_a_listener_gets_the_status_and_then_what_happens(running: Supervisor) -> None:
    """First the status as it is, then each event once and in order, and a status only when it has changed."""
    listener = Listener(running.http.port)
    first = listener.next()
    running.now += 30.0  # all ages change
    running.publish(running.shown)
    running.publish(running.shown, event(2), event(3, "a\nb"))
    running.publish(snapshot(store=replace(store(), master="rabbit@b")))
    heard = [listener.next() for _ in range(3)]
    listener.close()

    assert b"Content-Type: text/event-stream" in listener.head
    assert (first["event"], json.loads(first["data"])["verdict"]) == ("status", "healthy")
    assert [(one["event"], one.get("id")) for one in heard] == [
        ("history", "2-0"),
        ("history", "3-0"),
        ("status", None),
    ]
    assert json.loads(heard[1]["data"])["text"] == "a\nb"
    assert json.loads(heard[2]["data"])["master"] == "rabbit@b"


def test_who_comes_back_has_missed_nothing(running: Supervisor) -> None:
    """A browser names the last event that it has seen; anything else in its place is ignored."""
    running.publish(running.shown, event(2), event(10))
    again = Listener(running.http.port, GET[:-2] + b"Last-Event-ID: 2-0\r\n\r\n")
    strange = Listener(running.http.port, GET[:-2] + b"Last-Event-ID: 2-0 or 1\r\n\r\n")

    assert again.next()["id"] == "10-0"
    assert strange.next()["event"] == "status"
    again.close()
    strange.close()


def test_silence_is_filled_and_ends() -> None:
    """A comment shows that the connection works; after its time the client comes back by itself."""
    now = NOW

    def clock() -> float:
        nonlocal now
        now += feed.ALIVE_SECONDS
        return now

    quiet = Feed(lambda: None, clock)
    threading.Timer(0.1, quiet.wake).start()
    stream = quiet.listen("")

    assert next(stream) == feed.RETRY
    assert next(stream) == ": nothing new\n\n"
    now += feed.STREAM_SECONDS
    assert list(stream) == []


def test_listeners_are_bounded_and_keep_nobody_out(running: Supervisor) -> None:
    """One too many is told so; all other routes answer as without listeners, and a place that is left is free."""
    with ExitStack() as ends:
        listening = [Listener(running.http.port) for _ in range(http_server.LISTENERS_MAX)]
        for one in listening:
            ends.callback(one.close)
        refused = Listener(running.http.port)
        ends.callback(refused.close)

        assert b" 503 " in refused.head
        for _ in range(2 * http_server.CONNECTIONS_MAX):
            other = Listener(running.http.port, b"GET /livez HTTP/1.0\r\n\r\n")
            other.close()
            assert b" 200 " in other.head
        listening[0].close()

        def is_free() -> bool:
            running.publish(running.shown, event(len(running.shown.events) + 1))  # shows that a client has left
            return is_let_in(running)

        wait_until(is_free, PATIENCE_SECONDS, "its place is free")


def is_let_in(running: Supervisor) -> bool:
    found = Listener(running.http.port)
    found.close()
    return b" 200 " in found.head


@pytest.mark.ci
def test_who_takes_nothing_is_dropped_and_delays_nobody(running: Supervisor, monkeypatch: pytest.MonkeyPatch) -> None:
    """It loses its place with what it left unread; meanwhile others hear all, and the supervisor's loop never waits."""
    monkeypatch.setattr(http_server.Handler, "timeout", 2.0)
    monkeypatch.setattr(http_server, "LISTENERS_MAX", 3)
    slow = Listener(running.http.port)
    monkeypatch.setattr(http_server.Handler, "timeout", ENDLESS_SECONDS)
    never_dropped = Listener(running.http.port)  # a wait for this one would not end
    good = Listener(running.http.port)
    assert good.next()["event"] == "status"
    for number in range(2, 400):
        running.publish(running.shown, event(number, "x" * 50_000))
        assert good.next()["id"] == f"{number}-0"

    wait_until(lambda: is_let_in(running), PATIENCE_SECONDS, "its place is free")
    with pytest.raises(ConnectionError):
        list(iter(slow.next, None))
    good.close()
    slow.close()
    never_dropped.close()


@pytest.fixture
def earlier_threads() -> set[threading.Thread]:
    return set(threading.enumerate())


def test_stop_ends_the_streams(earlier_threads: set[threading.Thread], running: Supervisor) -> None:
    """No thread of a listener outlives the server."""
    listener = Listener(running.http.port)
    listener.next()
    running.http.stop()

    with pytest.raises(ConnectionError):
        listener.next()
    listener.close()
    wait_until(lambda: set(threading.enumerate()) <= earlier_threads, PATIENCE_SECONDS, "the threads end")
