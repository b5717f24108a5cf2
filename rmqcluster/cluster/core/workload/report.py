"""What the lease holder publishes about the workload: warnings, each member's room, and the busiest users.

Clients choose most names in here. Sentences and steps are printable; the fields that hold only a name are as the broker
has them, and have to be escaped by whoever shows them. Times are Unix seconds, and rates are per second.
"""

from dataclasses import dataclass, field, replace
from enum import StrEnum, auto

from rmqcluster.base.commands import PLAIN, Command, Shell

STALE_SECONDS = 120.0  # an older report says nothing about the present

Points = tuple[tuple[int, int], ...]  # time and value, oldest first


class WarningKind(StrEnum):
    """Most urgent first. The values are stored, and are labels of metrics, so none is ever renamed."""

    ALARM = auto()  # a member's disk or memory will reach its alarm
    RESOURCES = auto()  # file descriptors or Erlang processes
    DROPPED = auto()
    UNACKNOWLEDGED = auto()
    REDELIVERY = auto()
    BACKLOG = auto()
    CONNECTIONS = auto()
    LINK = auto()
    REFUSED = auto()


class SubjectType(StrEnum):
    QUEUE = auto()
    EXCHANGE = auto()
    ACCOUNT = auto()
    SHOVEL = auto()
    FEDERATION = auto()
    RESOURCE = auto()  # such as `disk`, on whichever member has least of it, or a vhost's connections


@dataclass(frozen=True, slots=True, order=True)
class Subject:
    type: SubjectType
    vhost: str  # "" for an account or a resource
    name: str


@dataclass(frozen=True, slots=True, order=True)
class Client:
    account: str
    address: str = ""
    connection: str = ""  # the name that the application gave it


@dataclass(frozen=True, slots=True)
class RemedyStep:
    """A part of a remedy: what to do and what follows from it, then what to paste."""

    text: str
    command: str = ""  # the words after `rmqcluster`, quoted for a shell
    row: str = ""  # JSON for the definitions file
    names_client: bool = False

    def to_paste(self, shell: Shell = PLAIN) -> str:
        return Command(self.command).written_for(shell) if self.command else self.row


@dataclass(frozen=True, slots=True)
class FollowUp:
    """What a rule needs in order to follow its warning, also on another member."""

    scale: int | None = None  # the window that shows a forecast
    measure: str = ""  # what leaks, connections or channels; or the cause of refusals
    address: str = ""  # from which they leak
    peak: int | None = None  # of a backlog or a leak
    holders: tuple[str, ...] = ()  # the ids of those that acknowledge nothing
    is_limit: bool = False  # connections or channels are close to a limit

    def as_basis(self) -> str:
        leak = (self.measure, self.address) if self.measure else ()
        return " ".join(str(part) for part in (self.scale, *leak, self.peak, *self.holders) if part is not None)


@dataclass(frozen=True, slots=True)
class WorkloadWarning:
    kind: WarningKind
    subject: Subject
    text: str  # what happens; it names no account, address or connection
    culprit: str = ""  # a sentence that does
    clients: tuple[Client, ...] = ()  # those of `culprit`
    remedy: tuple[RemedyStep, ...] = ()
    member: str = ""  # without whose answer it cannot be checked
    queues: tuple[Subject, ...] = ()  # that cause an alarm, the main cause first
    basis: str = ""  # `follow_up` as text, only for members of release 0.12
    pause_seconds: float = 0.0  # it ends when its cause has been seen to be absent for longer
    id: str = ""  # the same from its beginning to its end
    since: float = 0.0  # when it was raised
    confirmed: bool = True  # False while its cause cannot be observed
    ends_at: float | None = None  # at the latest, while its cause is seen to be absent
    backlog: Points = ()  # the messages in its queue, or in the first of `queues`
    follow_up: FollowUp = field(default_factory=FollowUp)

    def anonymous(self) -> "WorkloadWarning":
        subject = replace(self.subject, name="") if self.subject.type is SubjectType.ACCOUNT else self.subject
        remedy = tuple(step for step in self.remedy if not step.names_client)
        return replace(self, subject=subject, culprit="", clients=(), remedy=remedy, basis="", follow_up=FollowUp())


@dataclass(frozen=True, slots=True)
class Gauge:
    """Bytes. The alarm is raised when free disk space falls to its limit, or when used memory rises to it."""

    value: int
    limit: int
    history: Points = ()
    alarm_seconds: float | None = None  # from the time of the report; None if no alarm is in sight


@dataclass(frozen=True, slots=True)
class LimitUsage:
    used: int
    limit: int

    @property
    def share(self) -> float:
        return self.used / self.limit if self.limit else 1.0


@dataclass(frozen=True, slots=True)
class MemberGauges:
    """None is unknown."""

    node: str
    disk: Gauge | None = None
    memory: Gauge | None = None
    descriptors: LimitUsage | None = None
    processes: LimitUsage | None = None


@dataclass(frozen=True, slots=True)
class BusyQueue:
    vhost: str
    name: str
    type: str
    ready: int | None
    unacknowledged: int | None
    consumers: int | None
    publish_rate: float | None
    deliver_rate: float | None
    ack_rate: float | None
    redeliver_rate: float | None


@dataclass(frozen=True, slots=True)
class BusyAccount:
    account: str
    address: str  # the busiest one
    connections: int
    channels: int
    connect_rate: float | None
    publish_rate: float | None
    deliver_rate: float | None


@dataclass(frozen=True, slots=True)
class Unchecked:
    """Warnings of these kinds may be missing."""

    kinds: tuple[WarningKind, ...]
    reason: str


@dataclass(frozen=True, slots=True)
class WorkloadReport:
    serial: int  # rises with each report, whoever makes it
    at: float
    author: str  # node name
    warnings: tuple[WorkloadWarning, ...] = ()  # most urgent first
    omitted: int = 0  # further warnings, beyond the limit for each kind
    unchecked: tuple[Unchecked, ...] = ()
    members: tuple[MemberGauges, ...] = ()
    queues: tuple[BusyQueue, ...] = ()  # busiest first
    accounts: tuple[BusyAccount, ...] = ()

    @property
    def has_figures(self) -> bool:
        is_measured = any(member != MemberGauges(member.node) for member in self.members)
        return is_measured or bool(self.queues or self.accounts)

    def count(self, kind: WarningKind) -> int | None:
        """None if there is no such warning, but that could not be checked."""
        count = sum(warning.kind is kind for warning in self.warnings)
        return count if count or not any(kind in gap.kinds for gap in self.unchecked) else None

    def anonymous(self) -> "WorkloadReport":
        """For readers without the token."""
        return replace(self, warnings=tuple(warning.anonymous() for warning in self.warnings), accounts=())

    def outdated(self, reason: str) -> "WorkloadReport":
        """Its warnings stand until a member sees them end. Its figures do not."""
        warnings = tuple(replace(warning, confirmed=False, ends_at=None) for warning in self.warnings)
        unchecked = (Unchecked(tuple(WarningKind), reason),)
        return replace(self, warnings=warnings, unchecked=unchecked, members=(), queues=(), accounts=())

    def aged(self, seconds: float) -> "WorkloadReport":
        """As it may be shown so long after it was made."""
        return self if seconds <= STALE_SECONDS else self.outdated("no member has reported for over two minutes")
