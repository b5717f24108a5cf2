"""One `Sample` of what applications do to the brokers, as the meters in all brokers deliver it.

The rules in `cluster/workload` turn samples into warnings. Rates are per second, measured since the previous sample.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum, auto

from rmqcluster.cluster.core.workload.report import Client, LimitUsage, Subject, SubjectType


@dataclass(frozen=True, slots=True)
class ClientShare:
    """One client's part of a rate or a count."""

    client: Client
    amount: float


@dataclass(frozen=True, slots=True)
class MessageHolder:
    """A channel whose oldest unacknowledged delivery from a queue is still the same as in the previous sample."""

    id: str  # identifies the channel and that delivery
    client: Client | None
    messages: int  # how many unacknowledged messages it holds
    held_seconds: int  # for how long that delivery has been its oldest
    silent_seconds: int  # the time since it last settled any message of this queue, at most `held_seconds`
    is_channel: bool = True  # False for a consumer of AMQP 1.0 or MQTT, and for a local shovel


class DeadEndCause(StrEnum):
    """Why dead letters do not arrive."""

    NO_EXCHANGE = auto()
    NO_ROUTE = auto()
    CYCLE = auto()  # they would return to a queue that they have left without being rejected
    FULL = auto()  # the target refuses them
    DROPS_HEAD = auto()  # the target deletes its oldest messages to take them
    UNAVAILABLE = auto()
    UNKNOWN = auto()  # the process that forwards them did not say


class DeadLetterStrategy(StrEnum):
    """How a queue passes its dead letters on."""

    AT_MOST_ONCE = auto()
    AT_LEAST_ONCE = auto()
    FALLEN_BACK = auto()  # at-most-once, because at-least-once was asked for without `reject-publish`
    DISABLED = auto()  # only in RabbitMQ's counts: there is no dead-letter exchange, or it does not exist


@dataclass(frozen=True, slots=True)
class DeadEnd:
    """The place on their route that a queue's dead letters do not get past."""

    cause: DeadEndCause
    exchange: str  # the queue's dead-letter exchange
    strategy: DeadLetterStrategy = DeadLetterStrategy.AT_MOST_ONCE
    target: str = ""  # the queue that does not keep them
    keys: tuple[str, ...] = ()  # some of the routing keys that end here, if they are known
    is_partial: bool = False  # dead letters with other keys do not end here
    is_exchange_fixed: bool = False  # it is set by an argument of the queue, which no policy overrides
    is_key_fixed: bool = False  # likewise
    # The exchange's type and other properties, as in a definitions file.
    declaration: Mapping[str, object] = field(default_factory=dict, hash=False)


@dataclass(frozen=True, slots=True)
class DeadLetterCount:
    """How many messages the queues of one type have dead-lettered on a member, during the last three samples."""

    type: str
    strategy: DeadLetterStrategy
    reason: str  # rejected, expired, maxlen or delivery_limit
    count: int


@dataclass(frozen=True, slots=True)
class QueueSample:
    """The counts, rates and settings of one queue."""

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
    disk_bytes: int | None = None  # its size on its leader; measured only if it has `holders`
    deliveries: int = 0  # for a quorum queue: the most redeliveries of any message that is held, or next in line
    lowest_moves: int = 0  # for a classic queue: how often its oldest held message was seen to be delivered again
    head_expires: bool = False  # its first messages have an expiry time
    has_ttl: bool = False
    dead_letters: bool = False  # it has a dead-letter exchange
    drops_head: bool = False  # it discards its oldest messages at a length limit
    delivery_limit: int | None = None
    policy: str = ""  # the name of the policy that applies to it
    # An `overflow` setting that no policy can override, because it is a classic queue's argument or comes from an
    # operator policy.
    fixed_overflow: str = ""
    max_length: int | None = None  # its limit on ready messages
    is_exclusive: bool = False
    is_auto_delete: bool = False
    has_single_active_consumer: bool = False
    held_dead_letters: int = 0  # those that it keeps until they arrive; they are not among its `messages`
    held_at: DeadEnd | None = None  # where the oldest of them has been waiting since the previous sample
    lost_at: DeadEnd | None = None  # where its dead letters are lost, if it has any

    @property
    def subject(self) -> Subject:
        return Subject(SubjectType.QUEUE, self.vhost, self.name)

    @property
    def messages(self) -> int:
        return self.ready + self.unacknowledged


@dataclass(frozen=True, slots=True)
class PolicySample:
    """A RabbitMQ policy, which a remedy may have to extend."""

    vhost: str
    name: str
    priority: int
    definition: Mapping[str, object]


@dataclass(frozen=True, slots=True)
class Segments:
    """The files in which a stream keeps its messages on one member, without their indexes."""

    count: int
    total_bytes: int
    newest_bytes: int
    full_bytes: int  # how large one gets
    size_limit: int | None = None  # the stream's `max-length-bytes`


@dataclass(frozen=True, slots=True)
class Footprint:
    """The disk space and memory that a queue takes on one member, and how fast they grow."""

    vhost: str
    name: str
    disk_bytes: int = 0
    disk_rate: float = 0.0
    memory_bytes: int = 0
    memory_rate: float = 0.0
    segments: Segments | None = None  # only for a stream


class RefusalCause(StrEnum):
    """Why a broker refused a client. Apart from the two for logins, these are the names of AMQP's errors."""

    LOGIN = auto()
    UNKNOWN_LOGIN = auto()  # a login with a name that is no account; that name never leaves the broker
    ACCESS_REFUSED = auto()
    RESOURCE_LOCKED = auto()
    PRECONDITION_FAILED = auto()
    NOT_IMPLEMENTED = auto()
    INTERNAL_ERROR = auto()


@dataclass(frozen=True, slots=True)
class ClientRefusal:
    """The latest of `count` refusals that one account got for one cause since the previous sample."""

    cause: RefusalCause
    client: Client
    count: int
    vhost: str = ""
    operation: str = ""  # such as queue.declare
    reason: str = ""  # RabbitMQ's own text, which may name the account


@dataclass(frozen=True, slots=True)
class MemberSample:
    """One member's use of its resources. Sizes are in bytes, and None means unknown."""

    node: str
    seconds: float | None = None  # the time that its rates cover; None in its first sample, which has no rates
    counts_messages: bool = True  # its `collect_statistics` is `fine`, which message rates need
    unread: frozenset[str] = frozenset()  # the parts of the meter that failed: clients, room, queues or links
    disk_free: int | None = None
    disk_limit: int | None = None
    memory_used: int | None = None
    memory_limit: int | None = None
    log_bytes: int | None = None  # the size of the write-ahead log that its quorum queues share
    log_limit: int = 0  # the size at which that log is flushed
    live_bytes: int = 0  # what the flush will keep on disk
    unflushed_memory: int = 0  # what the flush will free
    # The size of each stream that has a size limit, and how large it can get.
    bounded_streams: tuple[LimitUsage, ...] = ()
    descriptors: LimitUsage | None = None
    processes: LimitUsage | None = None
    queue_count: int = 0
    most_connections: tuple[ClientShare, ...] = ()  # the clients with the most connections
    most_channels: tuple[ClientShare, ...] = ()  # the clients with the most channels
    # How many messages were dropped since the previous sample, because they reached a delivery limit and had no
    # dead-letter exchange.
    dropped_at_limit: int = 0
    # The largest queues' footprints, which are known from the second sample that measures the queues' files.
    footprints: tuple[Footprint, ...] | None = None
    refusals: tuple[ClientRefusal, ...] | None = ()  # the most frequent ones
    version: str = ""  # of RabbitMQ
    dead_lettered: tuple[DeadLetterCount, ...] = ()


@dataclass(frozen=True, slots=True)
class DroppingExchange:
    """An exchange that discards messages because it cannot route them."""

    vhost: str
    name: str
    drop_rate: float
    had_subscriber: bool  # a lasting queue or an exchange is bound to it, or was earlier
    publishers: tuple[ClientShare, ...] = ()


@dataclass(frozen=True, slots=True)
class ClientSample:
    """The connections, channels and rates of one account from one address."""

    account: str
    address: str | None  # None for the sum of the account's least busy addresses
    connections: int = 0
    channels: int = 0
    connect_rate: float = 0.0
    channel_rate: float = 0.0
    publish_rate: float = 0.0
    deliver_rate: float = 0.0
    # By the name of a field above: the connection name that accounts for more than half of it.
    main_connections: Mapping[str, str] = field(default_factory=dict)
    is_worker: bool = False  # the account has the tag of rmqcluster's task workers


class LimitScope(StrEnum):
    """What a limit on connections or channels applies to."""

    ACCOUNT = auto()
    VHOST = auto()
    MEMBER = auto()
    CONNECTION = auto()


@dataclass(frozen=True, slots=True)
class LimitSample:
    """How much of one limit on connections or channels is in use."""

    scope: LimitScope
    name: str
    measure: str  # "connections" or "channels"
    used: int
    limit: int
    users: tuple[ClientShare, ...]  # the clients that use most of it


@dataclass(frozen=True, slots=True)
class DownLink:
    """A shovel or a federation link that does not run."""

    type: SubjectType
    vhost: str
    name: str  # the name of the shovel, or of the federation's upstream
    reason: str = ""  # why it is down, without naming any account
    reply: str = ""  # a broker's own reply, which may name an account


@dataclass(frozen=True, slots=True)
class Sample:
    """Everything that was measured in the whole cluster at one time."""

    members: tuple[MemberSample, ...]
    down: frozenset[str] = frozenset()  # members that cannot be reached, or are starting or stopping
    silent: frozenset[str] = frozenset()  # other members that gave no answer
    queues: tuple[QueueSample, ...] = ()  # all but those that are known to be empty and idle
    omitted_queues: int = 0  # how many of the least busy queues were left out, because there are very many
    policies: tuple[PolicySample, ...] = ()
    exchanges: tuple[DroppingExchange, ...] = ()
    clients: tuple[ClientSample, ...] = ()
    limits: tuple[LimitSample, ...] = ()
    links: tuple[DownLink, ...] = ()
    intended: object = None  # the value of the global parameter that `intended.py` reads
    is_converting: bool = False  # a conversion is under way, according to the operation record in Redis
    is_changing: bool = False  # an operation or a rollout is under way, or the accounts are yet to be created
    receiving: frozenset[str] = frozenset()  # members to which replicas are being copied
    settling: frozenset[str] = frozenset()  # members that have lately booted or received replicas
    has_routes: bool = True  # the routes of dead letters could be followed, so the queues' `lost_at` is known
