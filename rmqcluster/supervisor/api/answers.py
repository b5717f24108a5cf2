"""The types that the HTTP routes work with, and helpers for common responses.

A route's handler is a function that gets a `Context`, which holds the request and the supervisor's state, and returns
an `Answer`. `routes.py` lists the handlers, and `http_server.py` sends their answers.
"""

import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from threading import Lock
from typing import Protocol

from rmqcluster.base.config.settings import Settings
from rmqcluster.cluster.control.request import OperatorStore
from rmqcluster.cluster.core.records import Event, Snapshot
from rmqcluster.cluster.status.incidents.incident import Incident
from rmqcluster.cluster.status.model import Status
from rmqcluster.supervisor.api.document import status_of

TEXT = "text/plain; charset=utf-8"
JSON = "application/json"
HTML = "text/html; charset=utf-8"
PROMETHEUS = "text/plain; version=0.0.4; charset=utf-8"
EVENTS = "text/event-stream"
SHARED_SECONDS = 0.3  # how long `Shared` reuses an answer


@dataclass(frozen=True, slots=True)
class Request:
    """An HTTP request. It has no body, because no route reads one."""

    method: str
    path: str  # without a query
    query: str = ""
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)  # the names are in lower case
    client: str = ""  # the client's IP address
    outside: bool = False  # True if it came through the login port, which is for browsers outside the cluster's network
    # True once its HTTP token is verified. Only then may the answer show clients' accounts and addresses.
    has_token: bool = False
    has_reader_key: bool = False  # it comes from a member, or from a command that has the Erlang cookie


@dataclass(frozen=True, slots=True)
class Answer:
    """An HTTP response.

    If there is a `stream`, its pieces are sent after the body, until it ends or the connection closes.
    """

    status: int
    content_type: str
    body: str
    headers: tuple[tuple[str, str], ...] = ()
    stream: Iterator[str] | None = None
    on_received: Callable[[], None] | None = None  # called if the response reaches a client that still waits for it


class Shared:
    """A cache for one answer, so that equal requests within `SHARED_SECONDS` do not each compute it."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._made: dict[object, tuple[float, Answer]] = {}  # at most one entry, with the time when it was made

    def answer(self, key: object, now: float, make: Callable[[], Answer]) -> Answer:
        """Return the cached answer if it has this key and is fresh, and otherwise call `make` and cache its result.

        `now` is in monotonic seconds.
        """
        with self._lock:
            if key not in self._made or not 0 <= now - self._made[key][0] < SHARED_SECONDS:
                self._made = {key: (now, make())}
            return self._made[key][1]


class HistoryReader(Protocol):
    """The lasting history. Both lists are oldest first."""

    def events(self) -> list[Event]: ...

    def incidents(self, *, names_clients: bool) -> list[Incident]: ...


class NoHistory(HistoryReader):
    """The history of a supervisor that is still starting."""

    def events(self) -> list[Event]:
        return []

    def incidents(self, *, names_clients: bool) -> list[Incident]:  # noqa: ARG002 - the protocol names it
        return []


DaysDocument = Callable[[str, str, bool], object]  # takes the day, the nonce, and whether to name clients


@dataclass(frozen=True, slots=True)
class Reach:
    """The parts of the supervisor that a handler may use, besides the latest snapshot.

    The optional ones are None until the starting supervisor has created them.
    """

    store: OperatorStore | None = None  # for requests that change something
    lookups: Mapping[str, Callable[[], Answer]] | None = None  # handlers that ask the broker or a scheduler, by path
    listen: Callable[[str], Iterator[str]] | None = None  # opens a stream for `/events`, given the last event's id
    # A request that changes something holds this lock, so that at most one of them waits for a slow Redis.
    turn: Lock = field(default_factory=Lock)
    shared: Shared = field(default_factory=Shared)  # caches the status page
    witness: "Callable[[Context], Answer] | None" = None  # tells a proxy whether the brokers have dropped a member
    links: Callable[[str], str] | None = None  # returns the link reports, signed for the given nonce
    history: HistoryReader = field(default_factory=NoHistory)
    history_days: DaysDocument | None = None


@dataclass(frozen=True, slots=True)
class Context:
    """Everything that a handler gets to answer one request. Times are in monotonic seconds.

    `snapshot` is what the last tick observed and decided, and is None before the first tick. Until then, `alive_at` is
    when the starting supervisor last reported progress, and `waits_for` is what it was waiting for. `given` holds the
    request's query parameters, which are already validated.
    """

    settings: Settings
    snapshot: Snapshot | None
    now: float
    alive_at: float
    waits_for: str = ""
    reach: Reach = field(default_factory=Reach)
    request: Request = field(default_factory=lambda: Request("GET", "/"))
    given: Mapping[str, str] = field(default_factory=dict)

    @property
    def tick_age_seconds(self) -> float:
        """The time since the last tick or, before the first one, since the last report of progress."""
        return max(0.0, self.now - (self.snapshot.tick_at if self.snapshot else self.alive_at))

    @property
    def status(self) -> Status | None:
        """The cluster's status, or None before the first tick. It names clients only if the request has the token."""
        if self.snapshot is None:
            return None
        return status_of(self.snapshot, self.now, self.settings, names_clients=self.request.has_token)


def as_json(document: object, status: int = 200) -> Answer:
    return Answer(status, JSON, json.dumps(document) + "\n")


def not_now(words: str) -> Answer:
    """Return a 503 response with `words` as its text, which tells the client to retry in a second."""
    return Answer(503, TEXT, f"{words}\n", (("Retry-After", "1"),))


def starting() -> Answer:
    """Return the 503 response for a request that comes before the supervisor has finished starting."""
    return not_now("starting: nothing has been observed yet")
