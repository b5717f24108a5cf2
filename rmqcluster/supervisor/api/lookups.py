"""The handlers for which a supervisor has to ask its own broker or a scheduler.

These are `/queues`, `/peers` (the instances of applications on the client library's message bus), `/uptimes` and
`/tasks`. Each handler makes one query at a time, with a timeout, and caches the result briefly. Frequent requests
therefore burden neither the broker, the scheduler nor the other routes.
"""

import math
import time
from collections.abc import Callable, Mapping
from dataclasses import asdict
from http import HTTPStatus
from threading import Lock, Thread

from rmqcluster.base.broker_statistics import FEW_STATISTICS, read_despite_statistics, without_statistics
from rmqcluster.cluster.core import bus_peers
from rmqcluster.cluster.status.format import shown
from rmqcluster.cluster.status.queue_problems import PATH, Problem, by_member, queues_of
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.supervisor.api.answers import Answer, as_json, not_now

READ_SECONDS = 3.0  # a query's timeout, which is below the time limit of the HTTP connection that waits for it
KEPT_SECONDS = 2.0  # how long an answer is cached
QUEUES_SECONDS = 120.0  # the timeout for the list of queues, which is read in the background
# The timeout for that list with its statistics, which may hang. It grows with the queues, up to QUEUES_SECONDS.
STATISTICS_SECONDS_MIN = 10.0
STATISTICS_SECONDS_PER_QUEUE = 0.02
KEPT_FACTOR = 5  # That list is cached this many times as long as it took, so that an open page keeps no broker busy.
KEPT_SECONDS_MAX = 30.0
UPTIMES = "/api/nodes?columns=name,running,uptime"  # a path of the management API
# A function that fetches a JSON document, given its path and a timeout in seconds. It raises BrokerUnavailable.
Ask = Callable[[str, float], object]


def lookups(
    broker: Ask, scheduler: Ask | None, monotonic: Callable[[], float] = time.monotonic
) -> dict[str, Callable[[], Answer]]:
    """Create the handlers, and return them by path. Each answers with its JSON document, or with 503 and the reason."""
    readers: dict[str, Callable[[], object]] = {
        "peers": lambda: [asdict(peer) for peer in bus_peers.peers_of(broker(bus_peers.PATH, READ_SECONDS))],
        "uptimes": lambda: _uptimes(broker(UPTIMES, READ_SECONDS)),
        "tasks": _TaskCounts(scheduler).read,
    }
    queues = _SlowLookup("queues", _QueueList(broker).read, monotonic)
    handlers = {f"/{name}": _Lookup(name, read, monotonic).answer for name, read in readers.items()}
    return {"/queues": queues.answer, **handlers}


def only_when_ready(broker: Ask, is_ready: Callable[[], bool]) -> Ask:
    """Wrap `broker` so that it raises BrokerUnavailable instead of querying a broker that is not ready.

    While a broker boots or stops, its management port is open, but some requests make it log a crash.
    """

    def ask(path: str, seconds: float) -> object:
        if not is_ready():
            raise BrokerUnavailable("this member's broker is not ready")
        return broker(path, seconds)

    return ask


class _Lookup:
    """The handler of one route, which calls `read` for the document and caches the answer."""

    def __init__(self, name: str, read: Callable[[], object], monotonic: Callable[[], float]) -> None:
        self._name = name
        self._read = read
        self._monotonic = monotonic
        self._asking = Lock()
        self._found: tuple[float, Answer] | None = None  # the cached answer, with the time when it was made

    def answer(self) -> Answer:
        """Return the cached answer if it is fresh, or else a new one. Answer 503 while another query is running."""
        cached = self._found
        if cached is not None and self._monotonic() - cached[0] < KEPT_SECONDS:
            return cached[1]
        if not self._asking.acquire(blocking=False):
            return not_now(f"the {self._name} are being read for another request")
        try:
            answer = self._ask()
            self._found = (self._monotonic(), answer)
            return answer
        finally:
            self._asking.release()

    def _ask(self) -> Answer:
        try:
            return as_json(self._read())
        except BrokerUnavailable as error:
            return not_now(f"the {self._name} are unknown: {shown(str(error))}. Ask another member")


class _SlowLookup(_Lookup):
    """A lookup whose query may outlast the request that began it. A later request then gets the answer."""

    _kept_seconds = KEPT_SECONDS

    def answer(self) -> Answer:
        """Return a fresh answer if one comes in time, or else the previous one while it is recent, or else 503."""
        if self._age() >= self._kept_seconds and self._asking.acquire(blocking=False):
            query = Thread(target=self._refresh, name=self._name, daemon=True)
            try:
                query.start()
            except RuntimeError:  # no thread is available
                self._asking.release()
                raise
            query.join(READ_SECONDS)
        if self._found is not None and self._age() < 2 * self._kept_seconds:
            return self._found[1]
        return not_now(f"the {self._name} are still being read from this member's broker")

    def _age(self) -> float:
        return math.inf if self._found is None else self._monotonic() - self._found[0]

    def _refresh(self) -> None:
        began_at = self._monotonic()
        try:
            answer = self._ask()
            seconds = self._monotonic() - began_at if answer.status == HTTPStatus.OK else 0.0
            self._kept_seconds = min(max(KEPT_SECONDS, KEPT_FACTOR * seconds), KEPT_SECONDS_MAX)
            self._found = (self._monotonic(), answer)
        finally:
            self._asking.release()


class _QueueList:
    """Reads the broker's queues, without their statistics if those hang."""

    def __init__(self, broker: Ask) -> None:
        self._broker = broker
        self._count = 0  # of the queues in the last answer

    def read(self) -> dict[str, object]:
        """Return the document of `/queues`. Raises BrokerUnavailable."""
        answer, has_statistics = read_despite_statistics(self._ask, PATH)
        return {**_queues(answer), "statistics_hang": not has_statistics}

    def _ask(self, path: str) -> object:
        for_statistics = max(STATISTICS_SECONDS_MIN, STATISTICS_SECONDS_PER_QUEUE * self._count)
        is_plain = path == without_statistics(PATH)
        answer = self._broker(path, QUEUES_SECONDS if is_plain else min(for_statistics, QUEUES_SECONDS))
        if path != FEW_STATISTICS:
            self._count = len(answer) if isinstance(answer, list) else 0
        return answer


class _TaskCounts:
    """Reads from a scheduler how many tasks are in each state, and how many workers are in each tier."""

    def __init__(self, scheduler: Ask | None) -> None:
        self._scheduler = scheduler
        self._has_answered = False

    def read(self) -> dict[str, object]:
        """Return the document of `/tasks`, in which both values are None if the cluster seems to have no scheduler.

        A stack need not have one. So a failed query raises BrokerUnavailable only if a scheduler has answered before.
        """
        if self._scheduler is None:
            return {"tasks": None, "workers": None}
        try:
            answer = self._scheduler("/tasks", READ_SECONDS)
            counts: dict[str, object] = {part: _counts(answer, part) for part in ("tasks", "workers")}
        except BrokerUnavailable as error:
            if self._has_answered:
                raise BrokerUnavailable("no scheduler answers, or PostgreSQL is away") from error
            return {"tasks": None, "workers": None}
        self._has_answered = True
        return counts


def _counts(answer: object, part: str) -> Mapping[str, int]:
    """Return one table of counts from a scheduler's answer. Raises BrokerUnavailable if it is missing or malformed."""
    counts = answer.get(part) if isinstance(answer, Mapping) else None
    if not isinstance(counts, Mapping) or not all(type(count) is int for count in counts.values()):
        raise BrokerUnavailable("the answer is not that of a scheduler")
    return counts


def _queues(answer: object) -> dict[str, object]:
    """Turn the management API's list of queues into the document of `/queues`, which groups them by their problems.

    Exclusive queues are left out. The global parameter that marks queues as classic on purpose is not read here, so a
    queue that it marks is still listed as having a single copy.
    """
    queues = queues_of(answer)
    by_problem: dict[str, list[dict[str, str]]] = {kind.value: [] for kind in Problem}
    for queue in queues:
        for kind, description in queue.problems():
            by_problem[kind].append(
                {"vhost": queue.vhost, "name": queue.name, "type": queue.type, "problem": description}
            )
    return {"queues": len(queues), "members": by_member(queues), **by_problem}


def _uptimes(answer: object) -> dict[str, int]:
    """Return each broker's uptime in seconds, by node. Brokers that are down or report no uptime are left out."""
    rows = [row for row in answer if isinstance(row, Mapping)] if isinstance(answer, list) else []
    running_rows = [row for row in rows if row.get("running") is True and type(row.get("uptime")) is int]
    return {str(row.get("name")): row["uptime"] // 1000 for row in running_rows}
