"""One observation of what applications do to the brokers. Rates are per second, since the previous sample."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum, auto

from rmqcluster.cluster.core.workload.report import Client, LimitUsage, Subject, SubjectType


@dataclass(frozen=True, slots=True)
class ClientShare:
    """A client's part of a rate or a count."""

    client: Client
    amount: float


@dataclass(frozen=True, slots=True)
class MessageHolder:
    """A channel whose oldest unacknowledged delivery was the same in the previous sample."""

    id: str  # of the channel and that delivery
    client: Client | None
    messages: int
    held_seconds: int  # since that delivery has been its oldest
    silent_seconds: int  # since it settled any message of this queue, at most `held_seconds`


@dataclass(frozen=True, slots=True)
class QueueSample:
    vhost: str
    name: str
    type: str = "quorum"
    leader: str = ""
    is_uncounted: bool = False  # no leader has reported, so its counts are unknown
    is_unprobed: bool = False  # it did not answer, so `holders`, `deliveries` and `head_expires` are unknown
    ready: int = 0
    unacknowledged: int = 0
    consumers: int = 0
    publish_rate: float = 0.0
    deliver_rate: float = 0.0
    ack_rate: float = 0.0
    redeliver_rate: float = 0.0
    publishers: tuple[ClientShare, ...] = ()
    redelivered_to: tuple[ClientShare, ...] = ()
    holders: tuple[MessageHolder, ...] = ()
    disk_bytes: int | None = None  # on its leader; measured only if it has holders
    deliveries: int = 0  # of a quorum queue: the most returns of a message that is held or next
    lowest_moves: int = 0  # of a classic queue: how often its oldest held message was seen to be delivered again
    head_expires: bool = False
    has_ttl: bool = False
    dead_letters: bool = False  # it has a dead-letter exchange
    drops_head: bool = False  # at a length limit
    delivery_limit: int | None = None
    policy: str = ""
    fixed_overflow: str = ""  # which no policy overrides: a classic queue's argument, or an operator policy's

    @property
    def subject(self) -> Subject:
        return Subject(SubjectType.QUEUE, self.vhost, self.name)

    @property
    def messages(self) -> int:
        return self.ready + self.unacknowledged


@dataclass(frozen=True, slots=True)
class PolicySample:
    vhost: str
    name: str
    priority: int
    definition: Mapping[str, object]


@dataclass(frozen=True, slots=True)
class Footprint:
    """What a queue takes on one member, and how fast that grows."""

    vhost: str
    name: str
    disk_bytes: int = 0
    disk_rate: float = 0.0
    memory_bytes: int = 0
    memory_rate: float = 0.0


class RefusalCause(StrEnum):
    """Apart from the logins, these are the names of AMQP's errors."""

    LOGIN = auto()
    UNKNOWN_LOGIN = auto()  # with a name that is no account, which never leaves the broker
    ACCESS_REFUSED = auto()
    RESOURCE_LOCKED = auto()
    PRECONDITION_FAILED = auto()
    NOT_IMPLEMENTED = auto()
    INTERNAL_ERROR = auto()


@dataclass(frozen=True, slots=True)
class ClientRefusal:
    """The latest of `count` that an account got for one cause, since the previous sample."""

    cause: RefusalCause
    client: Client
    count: int
    vhost: str = ""
    operation: str = ""  # such as queue.declare
    reason: str = ""  # RabbitMQ's, which may name the account


@dataclass(frozen=True, slots=True)
class MemberSample:
    """Sizes are bytes. None is unknown."""

    node: str
    seconds: float | None = None  # that its rates cover; None in its first sample, which has none
    counts_messages: bool = True  # `collect_statistics` is `fine`
    unread: frozenset[str] = frozenset()  # the parts that failed: clients, room, queues, links
    disk_free: int | None = None
    disk_limit: int | None = None
    memory_used: int | None = None
    memory_limit: int | None = None
    log_bytes: int | None = None  # of the write-ahead log that its quorum queues share
    log_limit: int = 0  # at which that is flushed
    live_bytes: int = 0  # what the flush will keep on disk
    unflushed_memory: int = 0  # what the flush will free
    bounded_streams: tuple[LimitUsage, ...] = ()
    descriptors: LimitUsage | None = None
    processes: LimitUsage | None = None
    queue_count: int = 0
    most_connections: tuple[ClientShare, ...] = ()
    most_channels: tuple[ClientShare, ...] = ()
    dropped_at_limit: int = 0  # by a delivery limit without a dead-letter exchange, since the previous sample
    footprints: tuple[Footprint, ...] | None = None  # the largest, from the second sample that weighs the queues
    refusals: tuple[ClientRefusal, ...] | None = ()  # the commonest


@dataclass(frozen=True, slots=True)
class DroppingExchange:
    vhost: str
    name: str
    drop_rate: float
    had_subscriber: bool  # a lasting queue or an exchange is or was bound to it
    publishers: tuple[ClientShare, ...] = ()


@dataclass(frozen=True, slots=True)
class ClientSample:
    account: str
    address: str | None  # None for the sum of the account's least busy addresses
    connections: int = 0
    channels: int = 0
    connect_rate: float = 0.0
    channel_rate: float = 0.0
    publish_rate: float = 0.0
    deliver_rate: float = 0.0
    main_connections: Mapping[str, str] = field(default_factory=dict)  # by field: the name that has most of it
    is_worker: bool = False  # the account has the tag of our workers


class LimitScope(StrEnum):
    ACCOUNT = auto()
    VHOST = auto()
    MEMBER = auto()
    CONNECTION = auto()


@dataclass(frozen=True, slots=True)
class LimitSample:
    scope: LimitScope
    name: str
    measure: str  # connections or channels
    used: int
    limit: int
    users: tuple[ClientShare, ...]  # the largest


@dataclass(frozen=True, slots=True)
class DownLink:
    type: SubjectType
    vhost: str
    name: str  # of the shovel, or of the federation's upstream
    reason: str = ""  # it names no account
    reply: str = ""  # of a broker, which may name one


@dataclass(frozen=True, slots=True)
class Sample:
    members: tuple[MemberSample, ...]
    down: frozenset[str] = frozenset()  # members that cannot be reached, or are starting or stopping
    silent: frozenset[str] = frozenset()  # others that gave no answer
    queues: tuple[QueueSample, ...] = ()  # all but those that are known to be empty and idle
    omitted_queues: int = 0  # the least busy of very many
    policies: tuple[PolicySample, ...] = ()
    exchanges: tuple[DroppingExchange, ...] = ()
    clients: tuple[ClientSample, ...] = ()
    limits: tuple[LimitSample, ...] = ()
    links: tuple[DownLink, ...] = ()
    intended: object = None  # the value of that global parameter
    is_converting: bool = False  # according to the operation record in Redis
    is_changing: bool = False  # an operation or a rollout runs, or the accounts have yet to be made
