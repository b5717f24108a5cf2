"""The `/events` route: a stream of server-sent events, with each new event of the history and each changed status.

The supervisor's own threads never write to a listener. They only signal that there may be news (`wake`). Each listener
has its own HTTP thread, which then sends whatever is new since its last read. So there is no queue that could grow, and
a listener that stops reading delays nobody else.
"""

import json
import re
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from threading import Condition, Lock

from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.model import Status

ALIVE_SECONDS = 5.0  # after this long without news, a comment is sent to show that the connection works
# A stream ends after this time, which frees the place of a vanished client. A live client reconnects by itself.
STREAM_SECONDS = 600.0
RETRY = "retry: 1000\n\n"  # tells the client to reconnect after one second
ID = re.compile(r"([0-9]{1,20})-([0-9]{1,20})")  # an event's id, which is that of its entry in a Redis stream
# Matches the parts of a status that change merely because time passes: ages in JSON fields, and durations in
# sentences. They are removed before two statuses are compared.
PASSING = re.compile(
    r'(?<=_age_seconds": )[0-9.]+|(?<=_contact_seconds": )[0-9.]+|(?<="seconds_left": )[0-9.]+'
    r"|\b(?:[0-9]+[dhm])?[0-9.]+ ?[dhms]\b"
)
NO_ID = (0, 0)  # sorts before every real id
ReadState = Callable[[], tuple[Status, tuple[Event, ...]] | None]


@dataclass(frozen=True, slots=True)
class _News:
    """One reading of the status and the history, which all listeners share."""

    turn: int = -1  # how often `wake` had been called when it was read
    status: str = ""  # as JSON
    lasting: str = ""  # the same without the parts that `PASSING` matches
    events: tuple[Event, ...] = ()


class Feed:
    """The source of all `/events` streams of one process.

    `read` returns the current status and the recent events, oldest first, or None if there is no status yet.
    """

    def __init__(self, read: ReadState, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._read = read
        self._monotonic = monotonic
        self._changed = Condition()
        self._read_lock = Lock()
        self._turn = 0  # counts the calls of `wake`
        self._is_open = True
        self._last = _News()

    def wake(self) -> None:
        """Tell all listeners that there may be news, without waiting for them."""
        with self._changed:
            self._turn += 1
            self._changed.notify_all()

    def close(self) -> None:
        """End all streams."""
        self._is_open = False
        self.wake()

    def listen(self, last_seen: str) -> Iterator[str]:
        """Yield the stream for one listener: the current status, and then each new event and each changed status.

        `last_seen` is the `Last-Event-ID` header of a client that reconnects. If it is a valid id, the stream begins
        with the events that the client has missed.
        """
        news = self._news()
        last_sent_id = _order(last_seen)
        last_sent_status = ""
        if last_sent_id == NO_ID:
            last_sent_id = _newest(news.events)
        ends_at = self._monotonic() + STREAM_SECONDS
        sent_at = self._monotonic()
        yield RETRY
        while self._is_open and self._monotonic() < ends_at:
            text = "".join(
                _frame("history", json.dumps(event.as_json()), event.id) for event in _after(news.events, last_sent_id)
            )
            if news.lasting != last_sent_status:
                text = text + _frame("status", news.status)
                last_sent_status = news.lasting
            last_sent_id = max(last_sent_id, _newest(news.events))
            if text or self._monotonic() - sent_at >= ALIVE_SECONDS:
                yield text or ": nothing new\n\n"
                sent_at = self._monotonic()
            with self._changed:
                if self._turn == news.turn:
                    self._changed.wait(max(0.0, min(ALIVE_SECONDS, ends_at - self._monotonic())))
            news = self._news()

    def _news(self) -> _News:
        """Return the current reading. Only the first caller after a `wake` reads it anew."""
        with self._read_lock:
            if self._last.turn != self._turn:
                turn = self._turn
                state = self._read()
                if state is None:
                    self._last = _News(turn)
                else:
                    status = json.dumps(state[0].as_json())
                    self._last = _News(turn, status, PASSING.sub("", status), state[1])
            return self._last


def _frame(name: str, data: str, event_id: str = "") -> str:
    """Format one server-sent event. `data` has to be a single line, and an invalid `event_id` is left out."""
    id_line = f"id: {event_id}\n" if _order(event_id) != NO_ID else ""
    return f"event: {name}\n{id_line}data: {data}\n\n"


def _after(events: tuple[Event, ...], last_id: tuple[int, int]) -> list[Event]:
    """Return the events that are newer than the one with this id."""
    return [event for event in events if _order(event.id) > last_id]


def _newest(events: tuple[Event, ...]) -> tuple[int, int]:
    """Return the parsed id of the newest event, or `NO_ID` if there are no events."""
    return _order(events[-1].id) if events else NO_ID


def _order(event_id: str) -> tuple[int, int]:
    """Parse an event's id into two numbers, by which events sort in time. Return `NO_ID` if it is invalid."""
    match = ID.fullmatch(event_id)
    return (int(match[1]), int(match[2])) if match else NO_ID
