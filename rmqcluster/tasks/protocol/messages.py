"""The messages between the scheduler and its workers, and how they are encoded and checked.

The scheduler sends an `Offer`, a worker answers with a `TaskClaim`, the scheduler confirms that with a `Grant`, and the
worker runs the task and sends its `Result`. A busy worker may instead *reserve* a task in advance, and *announce* it
when a slot becomes free.

A message is one line of JSON, followed by the bytes of a task's input or output. Everybody with a RabbitMQ account may
publish, so whatever arrives is checked.
"""

import json
from dataclasses import dataclass, fields
from functools import cache
from types import NoneType, UnionType
from typing import Any, ClassVar, Self, get_args, get_origin, get_type_hints

from rmqcluster.base.strict_json import parse_json

PAYLOAD_BYTES_MAX = 1024 * 1024
TEXT_MAX = 1000  # bytes in a text field
LONG_MAX = 64 * 1024  # bytes in the text fields that `LONG` names
LONG = ("log", "error", "reason", "key", "environment")
CONCURRENCY_MAX = 1000  # tasks in one slot
RETRY_SECONDS_MAX = 30 * 86400.0  # a result that asks for a longer delay is still accepted, and gets this one
# The allowed ranges of numeric fields. All others go from 0 to the largest 32-bit integer.
RANGES = {
    "memory_bytes": (0, 2**62),
    "exit_code": (-1000, 1000),
    "concurrency": (1, CONCURRENCY_MAX),
    "retry_seconds": (0, 1e308),
}
LOG_SECONDS = 2.0  # how long a task runs before its log is first sent, and the pause between updates
LOGS_MAX = 100  # logs in one report
# The optional features that a worker can list in the `abilities` of its report:
VALUES = "values/2"  # it reads payloads in the exact version of the extended form (see `values.py`)
CONCURRENCY = "concurrency"  # it runs several tasks in one slot
RESERVED_OFFERS = "reserved-offers"  # it accepts offers that already reserve the task for it
# It supports idempotent tasks. For those, it sends a report as soon as it has reconnected. So if its reply
# address disappears and no report follows, the scheduler may take it for lost without waiting for its lease to
# end.
IDEMPOTENT = "idempotent"
LIST_MAX = 10_000  # items in one field
# Limits for the line of JSON. The longest valid one is an offer whose environment consists of escaped characters,
# and the one with the most values is a report.
LINE_BYTES_MAX = 3 * 1024 * 1024
VALUES_MAX = 32_000
# This text serves as a code, so never reword it. Workers of every release copy the reason of a `Drop`, and
# nothing else, into their `Release`.
PREEMPTED = "a task of high priority needs its slot"
# The fields that a message may lack, because it may have waited in a queue since a release that had none.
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
)
_SCALARS = frozenset({str, int, float, bool, NoneType})
_dumps = json.JSONEncoder(separators=(",", ":")).encode


@dataclass(frozen=True, slots=True)
class Part:
    """The base of every record that is read from a message's JSON."""

    @classmethod
    def parse(cls, given: object, data: bytes = b"") -> Self:
        """Build the record from parsed JSON. A field of type `bytes` gets `data`, which followed the line of JSON.

        Raises ValueError for a field that has a wrong value, or is missing and not among `OPTIONAL`. Unknown fields are
        ignored.
        """
        if not isinstance(given, dict):
            raise ValueError(f"no {cls.__name__.lower()}")
        field_types = _types(cls).items()  # type: ignore[arg-type]
        wanted = [(name, kind) for name, kind in field_types if name in given or name not in OPTIONAL]
        return cls(**{name: data if kind is bytes else _value(kind, name, given.get(name)) for name, kind in wanted})


@dataclass(frozen=True, slots=True)
class Ticket(Part):
    """The identity of one attempt at a task. Only the workers that were offered the attempt know its token."""

    task: str
    attempt: int
    token: str

    def __str__(self) -> str:
        return f"{self.task}/{self.attempt}"


@dataclass(frozen=True, slots=True)
class Limits(Part):
    """The resources that one run of a task may use."""

    memory_bytes: int = 512 * 1024 * 1024
    cpu_seconds: float = 3600.0
    wall_seconds: float = 3600.0
    processes: int = 100


@dataclass(frozen=True, slots=True)
class TaskMessage(Part):
    """The base of all messages. `kind` is sent as the AMQP property `type`."""

    kind: ClassVar[str] = ""


@dataclass(frozen=True, slots=True)
class Offer(TaskMessage):
    """The scheduler's offer of a task, which a worker may claim, and start once its claim is granted.

    An offer usually goes into a queue that all workers of a tier (small, medium or large) share. A *direct* offer goes
    to one worker's reply address instead, as for a task that needs a function or secret that not every worker has.
    """

    kind = "offer"
    ticket: Ticket
    name: str  # the name of the task's definition, which says what to run and with which limits
    run: str  # the name of the executable
    key: str  # the key under which the task was submitted, or ""
    limits: Limits
    payload: bytes
    function: str = ""  # like shop.jobs:resize, instead of `run`; the worker looks it up, and never imports it
    environment: tuple[str, ...] = ()  # NAME=value
    secrets: tuple[str, ...] = ()  # the names of its secrets; only the worker has their values
    may_reserve: bool = False  # it may be claimed before a slot is free for it
    concurrency: int = 1  # how many tasks of its definition may share a slot
    failures: int = 0  # how many retries it has used up
    # Set in a direct offer if the scheduler has already reserved the task for this worker, which then needs no
    # claim. The value repeats the `at` of the worker's last report, so the worker can tell by its own clock
    # whether the reservation has expired.
    reserved_at: float | None = None
    is_idempotent: bool = False  # once it is reserved, it may start without an announcement


@dataclass(frozen=True, slots=True)
class RunLog(TaskMessage):
    """The last part of what a running task has written so far.

    It reaches the scheduler in the `logs` of a `WorkerReport` or a `Release`.
    """

    kind = "log"
    ticket: Ticket
    seconds: float  # how long the task has been running
    log: str


@dataclass(frozen=True, slots=True)
class TaskClaim(TaskMessage):
    """A worker's request to run an offered task in a free slot.

    With `reserves` it only takes the task in advance, and will announce it when a slot is free.
    """

    kind = "claim"
    worker: str
    ticket: Ticket
    at: float  # when it was sent, by the worker's own clock, which means nothing to the scheduler
    reserves: bool = False


@dataclass(frozen=True, slots=True)
class WorkerReport(TaskMessage):
    """A worker's heartbeat, sent every few seconds, which says what it can do and which tasks it holds."""

    kind = "report"
    worker: str  # an id that is unique to this worker process
    name: str
    tier: str
    slots: int  # only those in use while it drains, and otherwise 0 while its disk is full
    granted: tuple[Ticket, ...]  # the tasks that it was given, and whose end no broker has confirmed yet
    claimed: tuple[Ticket, ...]  # its claims that have not been answered yet
    at: float  # when it was sent, by the worker's own clock, as in a claim
    protections: str  # how it confines its tasks, in words for the operator
    # The scheduler's RabbitMQ account, from which this worker currently accepts direct offers, or "" if there is
    # none.
    trusts: str = ""
    functions: tuple[str, ...] = ()
    secrets: tuple[str, ...] = ()  # the names of the secrets that it has
    draining: bool = False  # it takes no new tasks, and exits when those it has have ended
    reserved: tuple[Ticket, ...] = ()  # those of `granted` and `claimed` that have no slot yet
    abilities: tuple[str, ...] = ()  # optional features like `VALUES`; a scheduler ignores those it does not know
    shared_slots: tuple[str, ...] = ()  # for each slot that tasks share, the name of their definition
    logs: tuple[RunLog, ...] = ()  # the logs of some of its running tasks


@dataclass(frozen=True, slots=True)
class Result(TaskMessage):
    """A worker's message that a run has ended. `error` is "" if the run succeeded."""

    kind = "result"
    worker: str
    ticket: Ticket
    name: str  # the name of the task's definition
    error: str
    # The task is to be postponed, which uses up no retry: it asked for that, or the worker could not start it.
    again: bool
    exit_code: int
    seconds: float
    cpu_seconds: float
    memory_bytes: int
    log: str  # the end of its standard error, which for a function includes its standard output
    output: bytes
    raised: bool = False  # `output` is a function's exception: a JSON object of type, message and traceback
    # The reserved task that the worker is about to start in the slot that has become free. Announcing it here
    # saves a separate message.
    announces: tuple[Ticket, ...] = ()
    is_final: bool = False  # it has failed, and no retry can help
    retry_seconds: float | None = None  # the delay before its next try, in place of the backoff
    is_shared_failure: bool | None = None  # another task of its process may be the cause; None means no


@dataclass(frozen=True, slots=True)
class Release(TaskMessage):
    """A worker's message that it gives a task back without a result.

    Either the task has not started, or it was ended by a `Drop` or because the worker is stopping.
    """

    kind = "returned"
    worker: str
    ticket: Ticket
    reason: str
    started: bool
    logs: tuple[RunLog, ...] = ()  # the task's own log, if it has one

    @property
    def was_preempted(self) -> bool:
        return self.reason == PREEMPTED


@dataclass(frozen=True, slots=True)
class Grant(TaskMessage):
    """The scheduler's answer to a worker that its claim is granted.

    `at` repeats the time of the claim, so that the worker can recognise the answer to an old claim, which may no longer
    hold.
    """

    kind = "grant"
    ticket: Ticket
    at: float


@dataclass(frozen=True, slots=True)
class Drop(TaskMessage):
    """The scheduler's order to a worker not to start a task, or to end it if it is running."""

    kind = "drop"
    ticket: Ticket
    reason: str


@dataclass(frozen=True, slots=True)
class BarrierMarker(TaskMessage):
    """A message that the scheduler sends to its own inbox. Once it arrives, all earlier messages have been read."""

    kind = "marker"
    token: str


KINDS: dict[str, type[TaskMessage]] = {
    message.kind: message
    for message in (Offer, TaskClaim, WorkerReport, Result, Release, Grant, Drop, BarrierMarker, RunLog)
}


def encode(message: TaskMessage) -> bytes:
    """Return the body of the AMQP message: a line of JSON, and then the bytes of its payload or output."""
    content, data = _plain(message)
    return _dumps(content).encode() + b"\n" + data


def decode(kind: str | None, body: bytes) -> TaskMessage:
    """Parse the body of an AMQP message whose type is `kind`.

    Raises ValueError if it is no valid message of that kind.
    """
    message_class = KINDS.get(kind or "")
    if message_class is None:
        raise ValueError("another kind of message")
    line, _, data = body[: LINE_BYTES_MAX + PAYLOAD_BYTES_MAX + 2].partition(b"\n")
    if len(line) > LINE_BYTES_MAX or len(data) > PAYLOAD_BYTES_MAX:
        raise ValueError("too many bytes")
    return message_class.parse(parse_json(line, values_max=VALUES_MAX), data)


def _plain(part: Part) -> tuple[dict[str, Any], bytes]:
    """Return the record's fields as data for JSON, and separately the content of its `bytes` field, if any."""
    content: dict[str, Any] = {}
    data = b""
    for name in _types(type(part)):  # type: ignore[arg-type]
        value = getattr(part, name)
        if type(value) in _SCALARS:
            content[name] = value
        elif isinstance(value, bytes):
            data = value
        elif isinstance(value, Part):
            content[name] = _plain(value)[0]
        elif isinstance(value, tuple):
            content[name] = [item if isinstance(item, str) else _plain(item)[0] for item in value]
        else:
            content[name] = value
    return content, data


@cache
def _types(part: type[Part]) -> dict[str, Any]:
    """Return the type of each field of a record class, by name."""
    hints = get_type_hints(part)
    return {field.name: hints[field.name] for field in fields(part)}


def _value(kind: Any, name: str, value: object) -> object:
    """Check the JSON value of the field `name` against its type `kind` and its limits, and return it converted.

    Raises ValueError if it does not fit.
    """
    origin = None if type(kind) is type else get_origin(kind)
    if origin is UnionType:  # the only unions are `X | None`
        return None if value is None else _value(get_args(kind)[0], name, value)
    if origin is tuple:
        if isinstance(value, list) and len(value) <= LIST_MAX:
            return tuple(_value(get_args(kind)[0], name, item) for item in value)
    elif issubclass(kind, Part):
        return kind.parse(value)
    elif kind is str:
        if is_text(value, LONG_MAX if name in LONG else TEXT_MAX):
            return value
    elif type(value) is kind or (kind is float and type(value) is int):
        low, high = RANGES.get(name, (0, 2**31 - 1))
        if kind is bool or low <= value <= high:  # type: ignore[operator]
            return float(value) if kind is float else value  # type: ignore[arg-type]
    raise ValueError(f"{name} is missing or wrong")


def is_text(given: object, most_bytes: int) -> bool:
    """Tell whether the value is text of at most that many bytes which PostgreSQL can store."""
    try:
        return isinstance(given, str) and len(given.encode()) <= most_bytes and "\0" not in given
    except UnicodeEncodeError:  # half of a surrogate pair
        return False
