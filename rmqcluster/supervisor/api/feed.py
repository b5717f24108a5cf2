"""`/events`: what happens, and the status whenever it changes, to everybody who listens.

Nobody is sent anything by the supervisor's own threads: they only say that there is news (`wake`). Each listener has a
thread of its own, which sends what is new since its last read. So there is no queue that could grow, and one that
takes nothing delays nobody.
"""

import json
import re
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from threading import Condition, Lock

from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.model import Status

ALIVE_SECONDS = 5.0  # after so long without news there is a comment, which shows that the connection works
STREAM_SECONDS = 600.0  # then the client comes back by itself, and one that vanished frees its place
RETRY = "retry: 1000\n\n"
ID = re.compile(r"([0-9]{1,20})-([0-9]{1,20})")
# What changes all the time: ages as numbers, and durations in sentences.
PASSING = re.compile(
    r'(?<=_age_seconds": )[0-9.]+|(?<=_contact_seconds": )[0-9.]+|(?<="seconds_left": )[0-9.]+'
    r"|\b(?:[0-9]+[dhm])?[0-9.]+ ?[dhms]\b"
)
NO_ID = (0, 0)
ReadState = Callable[[], tuple[Status, tuple[Event, ...]] | None]


@dataclass(frozen=True, slots=True)
class _News:
    """One reading, shared by all listeners."""

    turn: int = -1
    status: str = ""
    lasting: str = ""  # the status without what changes all the time
    events: tuple[Event, ...] = ()


class Feed:
    """`read` returns the newest status and the newest events, oldest first; None before the first tick."""

    def __init__(self, read: ReadState, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._read, self._monotonic = read, monotonic
        self._changed, self._read_lock = Condition(), Lock()
        self._turn, self._is_open = 0, True
        self._last = _News()

    def wake(self) -> None:
        """There may be news. Returns at once."""
        with self._changed:
            self._turn += 1
            self._changed.notify_all()

    def close(self) -> None:
        """End all streams."""
        self._is_open = False
        self.wake()

    def listen(self, last_seen: str) -> Iterator[str]:
        """The stream for one listener: first the status, then news as it comes, from `last_seen` on if it is given."""
        news = self._news()
        seen, lasting = _order(last_seen), ""
        if seen == NO_ID:
            seen = _newest(news.events)
        ends_at, sent_at = self._monotonic() + STREAM_SECONDS, self._monotonic()
        yield RETRY
        while self._is_open and self._monotonic() < ends_at:
            text = "".join(_frame("history", json.dumps(asdict(one)), one.id) for one in _after(news.events, seen))
            if news.lasting != lasting:
                text, lasting = text + _frame("status", news.status), news.lasting
            seen = max(seen, _newest(news.events))
            if text or self._monotonic() - sent_at >= ALIVE_SECONDS:
                yield text or ": nothing new\n\n"
                sent_at = self._monotonic()
            with self._changed:
                if self._turn == news.turn:
                    self._changed.wait(max(0.0, min(ALIVE_SECONDS, ends_at - self._monotonic())))
            news = self._news()

    def _news(self) -> _News:
        """Made once for all listeners after each `wake`."""
        with self._read_lock:
            if self._last.turn != self._turn:
                turn, found = self._turn, self._read()
                if found is None:
                    self._last = _News(turn)
                else:
                    status = json.dumps(found[0].as_json())
                    self._last = _News(turn, status, PASSING.sub("", status), found[1])
            return self._last


def _frame(name: str, data: str, event_id: str = "") -> str:
    """JSON on one line. Whatever is no id is not sent as one."""
    known = f"id: {event_id}\n" if _order(event_id) != NO_ID else ""
    return f"event: {name}\n{known}data: {data}\n\n"


def _after(events: tuple[Event, ...], seen: tuple[int, int]) -> list[Event]:
    return [one for one in events if _order(one.id) > seen]


def _newest(events: tuple[Event, ...]) -> tuple[int, int]:
    return _order(events[-1].id) if events else NO_ID


def _order(event_id: str) -> tuple[int, int]:
    """Ids of Redis are two numbers that rise."""
    found = ID.fullmatch(event_id)
    return (int(found[1]), int(found[2])) if found else NO_ID
