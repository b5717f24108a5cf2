"""What the scheduler and its workers say to each other.

A message is one line of JSON, and after it the bytes of a task's input or output. Everybody with an account may
publish, so whatever arrives is checked.
"""

import json
from dataclasses import dataclass, fields
from functools import cache
from types import NoneType, UnionType
from typing import Any, ClassVar, Self, get_args, get_origin, get_type_hints

from rmqcluster.base.strict_json import parse_json

PAYLOAD_BYTES_MAX = 1024 * 1024
TEXT_MAX, LONG_MAX = 1000, 64 * 1024  # bytes
LONG = ("log", "error", "reason", "key", "environment")
CONCURRENCY_MAX = 1000  # tasks in one slot
RETRY_SECONDS_MAX = 30 * 86400.0  # a result that asks for more is read all the same, and waits so long
RANGES = {  # other numbers: from 0 to what an integer holds
    "memory_bytes": (0, 2**62),
    "exit_code": (-1000, 1000),
    "concurrency": (1, CONCURRENCY_MAX),
    "retry_seconds": (0, 1e308),
}
LOG_SECONDS, LOGS_MAX = 2.0, 100  # until a running task's log is sent, and between two; logs in one report
# A worker's abilities: it reads payloads in the extended form; it runs several tasks in one slot.
VALUES, CONCURRENCY = "values", "concurrency"
# It takes a reservation with an offer; it reports at once from each new channel, so the end of one can mean its loss.
RESERVED_OFFERS, IDEMPOTENT = "reserved-offers", "idempotent"
LIST_MAX = 10_000
# Of the line of JSON. The longest is an offer whose environment is all escapes; the fullest is a report.
LINE_BYTES_MAX, VALUES_MAX = 3 * 1024 * 1024, 32_000
# A code, so never reword it: workers of every release copy a `Drop`'s reason, and nothing else, into their `Release`.
PREEMPTED = "a task of high priority needs its slot"
OPTIONAL = (
    "function",
    "functions",
    "environment",
    "secrets",
    "raised",
    "trusts",
    "draining",
    "may_reserve",
    "reserves",
    "reserved",
    "announces",
    "abilities",
    "shared_slots",
    "concurrency",
    "failures",
    "logs",
    "is_final",
    "retry_seconds",
    "reserved_at",
    "is_idempotent",
    "is_shared_failure",
)  # not in earlier releases
_SCALARS = frozenset({str, int, float, bool, NoneType})
_dumps = json.JSONEncoder(separators=(",", ":")).encode


@dataclass(frozen=True, slots=True)
class Part:
    """Base of all that is read from JSON."""

    @classmethod
    def parse(cls, given: object, data: bytes = b"") -> Self:
        """Raises ValueError for what is missing or of another type; further fields are ignored."""
        if not isinstance(given, dict):
            raise ValueError(f"no {cls.__name__.lower()}")
        known = _types(cls).items()  # type: ignore[arg-type]
        wanted = [(name, kind) for name, kind in known if name in given or name not in OPTIONAL]
        return cls(**{name: data if kind is bytes else _value(kind, name, given.get(name)) for name, kind in wanted})


@dataclass(frozen=True, slots=True)
class Ticket(Part):
    """One attempt at a task. Only the workers that were offered it know the token."""

    task: str
    attempt: int
    token: str

    def __str__(self) -> str:
        return f"{self.task}/{self.attempt}"


@dataclass(frozen=True, slots=True)
class Limits(Part):
    """What one run may use."""

    memory_bytes: int = 512 * 1024 * 1024
    cpu_seconds: float = 3600.0
    wall_seconds: float = 3600.0
    processes: int = 100


@dataclass(frozen=True, slots=True)
class TaskMessage(Part):
    """Base of all messages. `kind` is their AMQP type."""

    kind: ClassVar[str] = ""


@dataclass(frozen=True, slots=True)
class Offer(TaskMessage):
    """It may be claimed, and nothing is started before the claim is granted.

    To any worker of a tier, through its queues; or to one worker, if not every worker can run it.
    """

    kind = "offer"
    ticket: Ticket
    name: str  # of the task's definition
    run: str  # name of the executable
    key: str  # that the task was submitted under; "" for none
    limits: Limits
    payload: bytes
    function: str = ""  # like shop.jobs:resize, instead of `run`; it is looked up, and never imported
    environment: tuple[str, ...] = ()  # NAME=value
    secrets: tuple[str, ...] = ()  # their names; only the worker has the values
    may_reserve: bool = False  # it may be claimed before a slot is free for it
    concurrency: int = 1  # so many tasks of its definition may share a slot
    failures: int = 0  # retries that it has used up
    reserved_at: float | None = None  # it is reserved already, as if by a claim with the `at` of the last report
    is_idempotent: bool = False  # once it is reserved, it may start without an announcement


@dataclass(frozen=True, slots=True)
class RunLog(TaskMessage):
    """The end of what a run has written so far. It travels inside other messages, which every release reads."""

    kind = "log"
    ticket: Ticket
    seconds: float  # since it began
    log: str


@dataclass(frozen=True, slots=True)
class TaskClaim(TaskMessage):
    """For a free slot. Or it only reserves the task, which is announced when a slot is free."""

    kind = "claim"
    worker: str
    ticket: Ticket
    at: float  # by the worker's clock, which only it understands
    reserves: bool = False


@dataclass(frozen=True, slots=True)
class WorkerReport(TaskMessage):
    """Every few seconds: what a worker can do, and what it holds."""

    kind = "report"
    worker: str  # of this process alone
    name: str
    tier: str
    slots: int
    granted: tuple[Ticket, ...]
    claimed: tuple[Ticket, ...]  # waiting for an answer
    at: float  # as of a claim
    protections: str
    trusts: str = ""  # the account whose offers to this worker it takes now; "" for none
    functions: tuple[str, ...] = ()
    secrets: tuple[str, ...] = ()  # their names
    draining: bool = False  # it ends when its tasks have
    reserved: tuple[Ticket, ...] = ()  # those of `granted` and `claimed` that have no slot yet
    abilities: tuple[str, ...] = ()  # like `VALUES`; a scheduler ignores words that it does not know
    shared_slots: tuple[str, ...] = ()  # for each slot that tasks share, the name of their definition
    logs: tuple[RunLog, ...] = ()  # of some tasks that run


@dataclass(frozen=True, slots=True)
class Result(TaskMessage):
    """A run has ended. `error` is "" when it succeeded."""

    kind = "result"
    worker: str
    ticket: Ticket
    name: str  # of the task's definition
    error: str
    again: bool  # the task asked for another try, which does not count
    exit_code: int
    seconds: float
    cpu_seconds: float
    memory_bytes: int
    log: str  # the end of its standard error
    output: bytes
    raised: bool = False  # `output` is a function's exception: a JSON object of type, message and traceback
    announces: tuple[Ticket, ...] = ()  # the reserved task that gets its slot; instead of a claim
    is_final: bool = False  # it has failed, and no retry can help
    retry_seconds: float | None = None  # until its next try, instead of the backoff
    is_shared_failure: bool | None = None  # another task of its process may be the cause; None from earlier releases


@dataclass(frozen=True, slots=True)
class Release(TaskMessage):
    """Given back without a result: not started, or ended because of an order or a stop of the worker."""

    kind = "returned"
    worker: str
    ticket: Ticket
    reason: str
    started: bool
    logs: tuple[RunLog, ...] = ()  # its own, if it has one

    @property
    def was_preempted(self) -> bool:
        return self.reason == PREEMPTED


@dataclass(frozen=True, slots=True)
class Grant(TaskMessage):
    """To one worker: start it now. `at` is that of the claim: to an old one, something else may have happened since."""

    kind = "grant"
    ticket: Ticket
    at: float


@dataclass(frozen=True, slots=True)
class Drop(TaskMessage):
    """To one worker: do not start it, or end it."""

    kind = "drop"
    ticket: Ticket
    reason: str


@dataclass(frozen=True, slots=True)
class BarrierMarker(TaskMessage):
    """The scheduler to itself: all that was sent before it has been read."""

    kind = "marker"
    token: str


KINDS: dict[str, type[TaskMessage]] = {
    one.kind: one for one in (Offer, TaskClaim, WorkerReport, Result, Release, Grant, Drop, BarrierMarker, RunLog)
}


def encode(message: TaskMessage) -> bytes:
    given, data = _plain(message)
    return _dumps(given).encode() + b"\n" + data


def decode(kind: str | None, body: bytes) -> TaskMessage:
    """Raises ValueError for what is no message of this kind."""
    found = KINDS.get(kind or "")
    if found is None:
        raise ValueError("another kind of message")
    head, _, data = body[: LINE_BYTES_MAX + PAYLOAD_BYTES_MAX + 2].partition(b"\n")
    if len(head) > LINE_BYTES_MAX or len(data) > PAYLOAD_BYTES_MAX:
        raise ValueError("too many bytes")
    return found.parse(parse_json(head, values_max=VALUES_MAX), data)


def _plain(part: Part) -> tuple[dict[str, Any], bytes]:
    given: dict[str, Any] = {}
    data = b""
    for name in _types(type(part)):  # type: ignore[arg-type]
        value = getattr(part, name)
        if type(value) in _SCALARS:
            given[name] = value
        elif isinstance(value, bytes):
            data = value
        elif isinstance(value, Part):
            given[name] = _plain(value)[0]
        elif isinstance(value, tuple):
            given[name] = [one if isinstance(one, str) else _plain(one)[0] for one in value]
        else:
            given[name] = value
    return given, data


@cache
def _types(part: type[Part]) -> dict[str, Any]:
    hints = get_type_hints(part)
    return {field.name: hints[field.name] for field in fields(part)}


def _value(kind: Any, name: str, given: object) -> object:
    origin = None if type(kind) is type else get_origin(kind)
    if origin is UnionType:  # with None
        return None if given is None else _value(get_args(kind)[0], name, given)
    if origin is tuple:
        if isinstance(given, list) and len(given) <= LIST_MAX:
            return tuple(_value(get_args(kind)[0], name, one) for one in given)
    elif issubclass(kind, Part):
        return kind.parse(given)
    elif kind is str:
        if is_text(given, LONG_MAX if name in LONG else TEXT_MAX):
            return given
    elif type(given) is kind or (kind is float and type(given) is int):
        low, high = RANGES.get(name, (0, 2**31 - 1))
        if kind is bool or low <= given <= high:  # type: ignore[operator]
            return float(given) if kind is float else given  # type: ignore[arg-type]
    raise ValueError(f"{name} is missing or wrong")


def is_text(given: object, most_bytes: int) -> bool:
    """Can PostgreSQL keep it?"""
    try:
        return isinstance(given, str) and len(given.encode()) <= most_bytes and "\0" not in given
    except UnicodeEncodeError:  # half of a surrogate pair
        return False
