"""The routes for which a supervisor asks its own broker or a scheduler.

Each asks for one request at a time, within a limit, and keeps the answer for a moment: frequent requests cost neither
those who are asked nor the other routes anything.
"""

import time
from collections.abc import Callable, Mapping
from dataclasses import asdict
from threading import Lock

from rmqcluster.cluster.core import bus_peers
from rmqcluster.cluster.status.format import shown
from rmqcluster.cluster.status.queue_problems import PATH, Problem, by_member, queues_of
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.supervisor.api.answers import Answer, as_json, not_now

READ_SECONDS = 3.0  # below the limit of the connection that waits for it
KEPT_SECONDS = 2.0
UPTIMES = "/api/nodes?columns=name,running,uptime"
Ask = Callable[[str, float], object]  # a path and a limit in seconds; raises BrokerUnavailable


def lookups(
    broker: Ask, scheduler: Ask | None, monotonic: Callable[[], float] = time.monotonic
) -> dict[str, Callable[[], Answer]]:
    """By path. Each answers with its document, or with 503 and the reason."""
    readers: dict[str, Callable[[], object]] = {
        "queues": lambda: _queues(broker(PATH, READ_SECONDS)),
        "peers": lambda: [asdict(one) for one in bus_peers.peers_of(broker(bus_peers.PATH, READ_SECONDS))],
        "uptimes": lambda: _uptimes(broker(UPTIMES, READ_SECONDS)),
        "tasks": _TaskCounts(scheduler).read,
    }
    return {f"/{name}": _Lookup(name, read, monotonic).answer for name, read in readers.items()}


def only_when_ready(broker: Ask, is_ready: Callable[[], bool]) -> Ask:
    """Keep requests from a broker that boots or stops: its management port is open, but it logs a crash for some."""

    def ask(path: str, seconds: float) -> object:
        if not is_ready():
            raise BrokerUnavailable("this member's broker is not ready")
        return broker(path, seconds)

    return ask


class _Lookup:
    def __init__(self, name: str, read: Callable[[], object], monotonic: Callable[[], float]) -> None:
        self._name, self._read, self._monotonic = name, read, monotonic
        self._asking = Lock()
        self._found: tuple[float, Answer] | None = None

    def answer(self) -> Answer:
        found = self._found
        if found is not None and self._monotonic() - found[0] < KEPT_SECONDS:
            return found[1]
        if not self._asking.acquire(blocking=False):
            return not_now(f"the {self._name} are being read for another request")
        try:
            made = self._ask()
            self._found = (self._monotonic(), made)
            return made
        finally:
            self._asking.release()

    def _ask(self) -> Answer:
        try:
            return as_json(self._read())
        except BrokerUnavailable as error:
            return not_now(f"the {self._name} are unknown: {shown(str(error))}. Ask another member")


class _TaskCounts:
    """A stack may have no scheduler, so its silence is reported only after it has answered once."""

    def __init__(self, scheduler: Ask | None) -> None:
        self._scheduler, self._has_answered = scheduler, False

    def read(self) -> dict[str, object]:
        if self._scheduler is None:
            return {"tasks": None, "workers": None}
        try:
            found = self._scheduler("/tasks", READ_SECONDS)
            counts: dict[str, object] = {part: _counts(found, part) for part in ("tasks", "workers")}
        except BrokerUnavailable as error:
            if self._has_answered:
                raise BrokerUnavailable("no scheduler answers, or PostgreSQL is away") from error
            return {"tasks": None, "workers": None}
        self._has_answered = True
        return counts


def _counts(answer: object, part: str) -> Mapping[str, int]:
    found = answer.get(part) if isinstance(answer, Mapping) else None
    if not isinstance(found, Mapping) or not all(type(count) is int for count in found.values()):
        raise BrokerUnavailable("the answer is not that of a scheduler")
    return found


def _queues(answer: object) -> dict[str, object]:
    found = queues_of(answer)
    by_problem: dict[str, list[dict[str, str]]] = {kind.value: [] for kind in Problem}
    for queue in found:
        for kind, words in queue.problems():
            by_problem[kind].append({"vhost": queue.vhost, "name": queue.name, "type": queue.type, "problem": words})
    return {"queues": len(found), "members": by_member(found), **by_problem}


def _uptimes(answer: object) -> dict[str, int]:
    """Seconds by node; a broker that does not run, or reports none, is left out."""
    rows = [row for row in answer if isinstance(row, Mapping)] if isinstance(answer, list) else []
    known = [row for row in rows if row.get("running") is True and type(row.get("uptime")) is int]
    return {str(row.get("name")): row["uptime"] // 1000 for row in known}
