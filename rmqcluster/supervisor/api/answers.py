"""What every route is given, and what it gives."""

import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from threading import Lock

from rmqcluster.base.config.settings import Settings
from rmqcluster.cluster.control.request import OperatorStore
from rmqcluster.cluster.core.records import Snapshot
from rmqcluster.cluster.status.model import Status
from rmqcluster.supervisor.api.document import status_of

TEXT, JSON = "text/plain; charset=utf-8", "application/json"
HTML, PROMETHEUS = "text/html; charset=utf-8", "text/plain; version=0.0.4; charset=utf-8"
EVENTS = "text/event-stream"
SHARED_SECONDS = 0.3


@dataclass(frozen=True, slots=True)
class Request:
    method: str
    path: str  # without a query
    query: str = ""
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)  # names in lower case
    client: str = ""  # its address
    outside: bool = False  # it came from outside of the cluster's network
    has_token: bool = False  # verified; only then may an answer name clients


@dataclass(frozen=True, slots=True)
class Answer:
    """`stream` follows the body, piece by piece, until one side ends the connection."""

    status: int
    content_type: str
    body: str
    headers: tuple[tuple[str, str], ...] = ()
    stream: Iterator[str] | None = None


class Shared:
    """Answers that are made once for all who ask for the same within a moment."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._made: dict[object, tuple[float, Answer]] = {}

    def answer(self, key: object, now: float, make: Callable[[], Answer]) -> Answer:
        """What was made for this key, if it is young enough; `now` is monotonic seconds."""
        with self._lock:
            if key not in self._made or not 0 <= now - self._made[key][0] < SHARED_SECONDS:
                self._made = {key: (now, make())}
            return self._made[key][1]


@dataclass(frozen=True, slots=True)
class Reach:
    """What a route may use beside the newest observation. Each is None until the supervisor has it.

    `turn` is held by a request that changes something: a slow Redis never has more than one of them before it.
    """

    store: OperatorStore | None = None
    lookups: Mapping[str, Callable[[], Answer]] | None = None  # by path
    listen: Callable[[str], Iterator[str]] | None = None
    turn: Lock = field(default_factory=Lock)
    shared: Shared = field(default_factory=Shared)
    witness: "Callable[[Context], Answer] | None" = None


@dataclass(frozen=True, slots=True)
class Context:
    """What an answer may depend on. Times are monotonic seconds; `snapshot` is None before the first tick.

    `alive_at` is the last sign of life before that, and `waits_for` what was waited for then. `given` are the
    parameters of the request, checked by the table of routes.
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
        """Age of the loop's last tick; before the first one, of the last sign of life."""
        return max(0.0, self.now - (self.snapshot.tick_at if self.snapshot else self.alive_at))

    @property
    def status(self) -> Status | None:
        if self.snapshot is None:
            return None
        return status_of(self.snapshot, self.now, self.settings, names_clients=self.request.has_token)


def as_json(document: object, status: int = 200) -> Answer:
    return Answer(status, JSON, json.dumps(document) + "\n")


def not_now(words: str) -> Answer:
    """503: the same request may succeed in a second."""
    return Answer(503, TEXT, f"{words}\n", (("Retry-After", "1"),))


def starting() -> Answer:
    return not_now("starting: nothing has been observed yet")
