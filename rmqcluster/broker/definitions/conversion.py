"""The records that describe a conversion of queues: what is asked for, and the plan, also as JSON and as text. Pure."""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from itertools import groupby
from operator import itemgetter
from typing import Any

from rmqcluster.base.amounts import mebibytes, quantity
from rmqcluster.base.text import printable

Row = Mapping[str, Any]  # an entry of a definitions file, or a part of one
TYPE = "x-queue-type"
CLASSIC = "classic"
QUORUM = "quorum"
_LINE_CHARACTERS = 110  # where a list of queue names is wrapped


class ConcernKind(StrEnum):
    """What a `Concern` is about. Programs read this instead of its text."""

    # About a queue
    MISSING = "missing"
    TYPE = "type"
    TEMPORARY = "temporary"
    RESERVED = "reserved"
    MARKED = "marked"
    UNKNOWN = "unknown"
    ARGUMENTS = "arguments"
    REDECLARATION = "redeclaration"
    PRIORITIES = "priorities"
    LAZY = "lazy"
    OVERFLOW = "overflow"
    EXCLUSIVE_CONSUMER = "exclusive_consumer"
    GLOBAL_QOS = "global_qos"
    CONSUMER_TIMEOUT = "consumer_timeout"
    LENGTH_LIMIT = "length_limit"
    TTL = "ttl"
    DELAY = "delay"
    EXCHANGE_NAME = "exchange_name"
    DELETED = "deleted"
    FILE = "file"
    CONDITIONAL_DELETE = "conditional_delete"
    DELIVERY_COUNT = "delivery_count"
    REQUEUE_ORDER = "requeue_order"
    REDELIVERED = "redelivered"
    TRANSIENT = "transient"
    PREFETCH = "prefetch"
    SINGLE_ACTIVE_CONSUMER = "single_active_consumer"
    EXPIRES = "expires"
    EXCHANGE_TYPE = "exchange_type"
    BINDING = "binding"
    ROUTING = "routing"
    UNFENCED = "unfenced"
    PLUGIN = "plugin"
    # About a vhost
    POLICY = "policy"
    MIRRORING = "mirroring"
    LINK = "link"
    NEW_DEFAULT = "new_default"
    QUEUE_LIMIT = "queue_limit"
    # About a migration
    CLASH = "clash"
    DISCONNECTION = "disconnection"
    # About the cluster
    VERSION = "version"
    MEMBER = "member"
    ALARM = "alarm"
    DISK = "disk"
    SETTING = "setting"
    MEMORY = "memory"
    ROUNDS = "rounds"


@dataclass(frozen=True, slots=True)
class Concern:
    """Something that a plan tells the operator: a caveat, a refusal, or the reason why a queue stays classic.

    It is about one queue. If `queue` is empty it is about a vhost, and if `vhost` is empty too, about the cluster.
    """

    kind: ConcernKind
    what: str  # the finding
    fix: str = ""  # what the operator can do about it
    vhost: str = ""
    queue: str = ""

    @property
    def advice(self) -> str:
        """The finding and its fix as one sentence, without the name of the queue."""
        return printable(f"{self.what}; {self.fix}" if self.fix else self.what)

    def __str__(self) -> str:
        subject = printable(f"{self.vhost} {self.queue}".strip())
        return f"{subject}: {self.advice}" if subject else self.advice


@dataclass(frozen=True, slots=True)
class WantedQueue:
    """A request to convert one queue.

    Without `arguments`, it is to become a quorum queue with its present ones. Arguments that name no type keep the
    queue's type, unless its whole vhost is converted.
    """

    vhost: str
    name: str
    arguments: Row | None = None


@dataclass(frozen=True, slots=True)
class QueueConversion:
    """The planned conversion of one queue.

    `arguments` are exactly those of the new queue, including its type: any further one would make its clients'
    declarations fail. The type is classic only if a classic queue just gets other arguments.
    """

    vhost: str
    name: str
    arguments: Row
    messages: int = 0  # ready and unacknowledged
    bytes: int = 0  # the total size of their bodies
    caveats: tuple[Concern, ...] = ()
    old_type: str = CLASSIC
    old_arguments: Row = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ConversionPlan:
    """All that a conversion would do, with its caveats and refusals.

    The policies and `pinned_defaults` are written before any queue is converted, and `make_default` after the last one.
    """

    queues: tuple[QueueConversion, ...] = ()
    # Both are new rows, shaped like a file's "policies": vhost, name, pattern, apply-to, priority and definition.
    policies: tuple[Row, ...] = ()
    operator_policies: tuple[Row, ...] = ()
    make_default: tuple[str, ...] = ()  # vhosts whose default queue type becomes quorum
    # By vhost, the default queue type that it has in effect, which is to be stored in it. RabbitMQ's relaxed
    # check of a redeclared quorum queue needs a declaration that says "classic". Before 4.0, only a stored
    # default adds that to a declaration without a type.
    pinned_defaults: Mapping[str, str] = field(default_factory=dict)
    stays_classic: tuple[Concern, ...] = ()
    caveats: tuple[Concern, ...] = ()  # in addition to those in `queues`
    refusals: tuple[Concern, ...] = ()  # If there is any, nothing may be carried out.
    pause_seconds: float = 0.0  # estimated, for the vhost whose clients wait longest

    @property
    def is_empty(self) -> bool:
        """Whether it converts no queue, adds no policy and changes no default. It may still have refusals."""
        return not (self.queues or self.policies or self.operator_policies or self.make_default)

    @property
    def changes(self) -> object:
        """A value that is equal for two plans that do the same, whatever the queues' backlogs."""
        queues = [(queue.vhost, queue.name, queue.arguments) for queue in self.queues]
        return queues, self.policies, self.operator_policies, self.make_default, self.pinned_defaults

    def as_json(self) -> dict[str, Any]:
        return asdict(self)

    def lines(self) -> list[str]:
        """Return the plan as text for the operator."""
        defaults = [f"{vhost}: quorum" for vhost in self.make_default]
        defaults += [f"{vhost}: {kind}, as now, but stored" for vhost, kind in self.pinned_defaults.items()]
        pause = f"Clients of {', '.join(sorted({queue.vhost for queue in self.queues}))} are disconnected"
        return [
            *section("Convert", map(_queue_line, self.queues)),
            *section("What changes", grouped(caveat for queue in self.queues for caveat in queue.caveats)),
            *section("Add policies", map(_policy_line, self.policies)),
            *section("Add operator policies", map(_policy_line, self.operator_policies)),
            *section("Set the default queue type", defaults),
            *section("Stay classic", map(str, self.stays_classic)),
            *section("Note", map(str, self.caveats)),
            *([printable(f"{pause}, and kept out for about {self.pause_seconds:.0f} s.")] if self.queues else []),
            *section("Refused", map(str, self.refusals)),
        ]

    def __str__(self) -> str:
        return "\n".join(self.lines())


def section(title: str, lines: Iterable[str]) -> list[str]:
    """Return a title with these lines indented below it, or nothing if there are no lines."""
    indented = [f"  {printable(line)}" for line in lines]
    return [f"{title}:", *indented] if indented else []


def grouped(concerns: Iterable[Concern]) -> Iterator[str]:
    """Yield lines that give each concern's text once, below the names of all queues that it is about.

    The largest group of queues comes first.
    """
    queues_by_advice: dict[str, dict[tuple[str, str], None]] = {}  # The inner dict serves as an ordered set.
    for concern in concerns:
        queues_by_advice.setdefault(concern.advice, {})[concern.vhost, concern.queue] = None
    advice_by_group: dict[tuple[tuple[str, str], ...], list[str]] = {}
    for advice, queues in queues_by_advice.items():
        advice_by_group.setdefault(tuple(queues), []).append(advice)
    for group in sorted(advice_by_group, key=len, reverse=True):
        for vhost, in_vhost in groupby(group, key=itemgetter(0)):
            yield from _name_lines(vhost, [name for _, name in in_vhost])
        yield from (f"  {advice}" for advice in advice_by_group[group])


def _name_lines(vhost: str, names: Sequence[str]) -> Iterator[str]:
    """Yield the queues' names as wrapped lines, each beginning with the vhost."""
    line = f"{vhost} {names[0]}"
    for name in names[1:]:
        if len(line) + len(name) > _LINE_CHARACTERS:
            yield f"{line},"
            line = f"{vhost} {name}"
        else:
            line += f", {name}"
    yield f"{line}:"


def _queue_line(queue: QueueConversion) -> str:
    old = queue.old_arguments
    new = queue.arguments
    changes = [f"{queue.old_type} -> {new[TYPE]}" if new[TYPE] != queue.old_type else f"stays {queue.old_type}"]
    changes += [f"set {key}={as_text(value)}" for key, value in new.items() if key != TYPE and old.get(key) != value]
    # The broker keeps `x-max-priority` under another name (`own_arguments.py`).
    changes += [f"remove {key}" for key in old if key not in new and key != "x-max-priority"]
    backlog = quantity(queue.messages, "message")
    return f"{queue.vhost} {queue.name}: {', '.join(changes)} ({backlog}, {mebibytes(queue.bytes, 1)})"


def _policy_line(row: Row) -> str:
    scope = f"quorum queues that match {row['pattern']}, priority {row['priority']}"
    return f"{row['vhost']} {row['name']}: {as_text(row['definition'])} for {scope}"


def as_text(value: object) -> str:
    """Return a value as JSON, for a message."""
    return json.dumps(value, ensure_ascii=False)
