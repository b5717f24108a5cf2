"""The report that the lease holder publishes about the workload: warnings, resource usage and the busiest users.

The rules in `cluster/workload` make it, and `status`, `top`, the page, the metrics and notifications show it.

Most names in it are chosen by clients. Sentences and remedies are safe to print. A field that holds only a name has it
as the broker does, so whoever shows it has to escape it. Times are Unix seconds, and rates are per second.
"""

from dataclasses import dataclass, field, replace
from enum import StrEnum, auto

from rmqcluster.base.commands import PLAIN, Command, Shell

STALE_SECONDS = 120.0  # an older report says nothing about the present

Points = tuple[tuple[int, int], ...]  # pairs of time and value, oldest first


class WarningKind(StrEnum):
    """The kinds of warning, most urgent first. The values are stored and label metrics, so none is ever renamed."""

    ALARM = auto()  # a member's disk or memory will reach its alarm
    RESOURCES = auto()  # a member is running out of file descriptors or Erlang processes
    DROPPED = auto()  # messages are being discarded
    UNACKNOWLEDGED = auto()  # a consumer holds messages without acknowledging them
    REDELIVERY = auto()  # messages are delivered again and again
    BACKLOG = auto()  # messages pile up in a queue
    CONNECTIONS = auto()  # connections or channels churn, leak, or approach a limit
    LINK = auto()  # a shovel or a federation link is down
    REFUSED = auto()  # the brokers keep refusing a client's logins or requests
    DEAD_LETTERS = auto()  # a queue holds dead letters that it cannot pass on


class SubjectType(StrEnum):
    QUEUE = auto()
    EXCHANGE = auto()
    ACCOUNT = auto()
    SHOVEL = auto()
    FEDERATION = auto()
    RESOURCE = auto()  # such as `disk`, on whichever member has least of it, or the connections of a vhost


@dataclass(frozen=True, slots=True, order=True)
class Subject:
    """The thing that a warning is about."""

    type: SubjectType
    vhost: str  # "" for an account or a resource
    name: str


@dataclass(frozen=True, slots=True, order=True)
class Client:
    """An application that uses the brokers, as far as they can identify it."""

    account: str
    address: str = ""
    connection: str = ""  # the name that the application gave to its connection


@dataclass(frozen=True, slots=True)
class RemedyStep:
    """One step of a remedy: what to do and what follows from it, and optionally something to paste."""

    text: str
    command: str = ""  # the arguments after `rmqcluster`, quoted for a shell
    row: str = ""  # JSON for the definitions file
    names_client: bool = False  # it names an account, address or connection, so anonymous readers do not get it

    def to_paste(self, shell: Shell = PLAIN) -> str:
        """Return the command as it is typed in this shell, or else the row, or "" if the step has neither."""
        return Command(self.command).written_for(shell) if self.command else self.row


@dataclass(frozen=True, slots=True)
class FollowUp:
    """The state that a rule keeps in its warning, so that it can check the warning later, even on another member."""

    scale: int | None = None  # the index of the time window on which a forecast is based
    measure: str = ""  # what leaks ("connections" or "channels"), or the cause of refusals
    address: str = ""  # the client address from which they leak
    peak: int | None = None  # the highest count of a backlog or a leak
    holders: tuple[str, ...] = ()  # the id of each `MessageHolder` that acknowledges nothing
    is_limit: bool = False  # connections or channels are close to a limit


@dataclass(frozen=True, slots=True)
class WorkloadWarning:
    """One active warning about what an application does, with its cause and its remedy."""

    kind: WarningKind
    subject: Subject
    text: str  # what happens, without naming any account, address or connection
    culprit: str = ""  # a sentence that does name them
    clients: tuple[Client, ...] = ()  # the clients that `culprit` names
    remedy: tuple[RemedyStep, ...] = ()
    member: str = ""  # the member whose answer is needed to check the warning
    queues: tuple[Subject, ...] = ()  # the queues that cause an alarm, the main cause first
    pause_seconds: float = 0.0  # the warning ends once its cause has been seen to be absent for longer than this
    id: str = ""  # stays the same for as long as the warning lasts
    since: float = 0.0  # when it was raised
    confirmed: bool = True  # False while its cause cannot be observed
    ends_at: float | None = None  # while its cause is seen to be absent: when it will end at the latest
    backlog: Points = ()  # the number of messages over time in its queue, or in the first of `queues`
    follow_up: FollowUp = field(default_factory=FollowUp)

    def anonymous(self) -> "WorkloadWarning":
        """Return a copy that names no account, address or connection."""
        subject = replace(self.subject, name="") if self.subject.type is SubjectType.ACCOUNT else self.subject
        remedy = tuple(step for step in self.remedy if not step.names_client)
        return replace(self, subject=subject, culprit="", clients=(), remedy=remedy, follow_up=FollowUp())


@dataclass(frozen=True, slots=True)
class Gauge:
    """A member's free disk space or used memory, and the limit of its alarm, in bytes.

    The alarm is raised when free disk space falls to its limit, or when used memory rises to it.
    """

    value: int
    limit: int
    history: Points = ()
    alarm_seconds: float | None = None  # the forecast time from the report to the alarm; None if none is in sight


@dataclass(frozen=True, slots=True)
class LimitUsage:
    """How much of a limited resource is in use."""

    used: int
    limit: int

    @property
    def share(self) -> float:
        """The used part of the limit. A limit of 0 counts as used up."""
        return self.used / self.limit if self.limit else 1.0


@dataclass(frozen=True, slots=True)
class MemberGauges:
    """One member's use of its resources. None means unknown."""

    node: str
    disk: Gauge | None = None
    memory: Gauge | None = None
    descriptors: LimitUsage | None = None
    processes: LimitUsage | None = None


@dataclass(frozen=True, slots=True)
class BusyQueue:
    """The figures of one of the busiest queues. None means unknown."""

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
    held_dead_letters: int | None = None


@dataclass(frozen=True, slots=True)
class BusyAccount:
    """The figures of one of the busiest accounts. None means unknown."""

    account: str
    address: str  # the busiest of its client addresses
    connections: int
    channels: int
    connect_rate: float | None
    publish_rate: float | None
    deliver_rate: float | None


@dataclass(frozen=True, slots=True)
class Unchecked:
    """Kinds of warning that could not be checked, and so may be missing from the report."""

    kinds: tuple[WarningKind, ...]
    reason: str


@dataclass(frozen=True, slots=True)
class WorkloadReport:
    """The active warnings and the latest figures, as the lease holder stores them in Redis."""

    serial: int  # rises with each report, whoever makes it
    at: float
    author: str  # the node that made it
    warnings: tuple[WorkloadWarning, ...] = ()  # most urgent first
    omitted: int = 0  # how many more warnings there are, beyond the limit for each kind
    unchecked: tuple[Unchecked, ...] = ()
    members: tuple[MemberGauges, ...] = ()
    queues: tuple[BusyQueue, ...] = ()  # busiest first
    accounts: tuple[BusyAccount, ...] = ()

    @property
    def has_figures(self) -> bool:
        """Whether the report has any measurement of a member, a queue or an account."""
        is_measured = any(member != MemberGauges(member.node) for member in self.members)
        return is_measured or bool(self.queues or self.accounts)

    def count(self, kind: WarningKind) -> int | None:
        """Count the warnings of this kind, without the `omitted` ones.

        Returns None if there are none, but that kind could not be checked.
        """
        count = sum(warning.kind is kind for warning in self.warnings)
        return count if count or not any(kind in gap.kinds for gap in self.unchecked) else None

    def anonymous(self) -> "WorkloadReport":
        """Return a copy that names no account, address or connection, for readers without the HTTP token."""
        return replace(self, warnings=tuple(warning.anonymous() for warning in self.warnings), accounts=())

    def outdated(self, reason: str) -> "WorkloadReport":
        """Return a copy without figures, in which all warnings are unconfirmed and all kinds unchecked for `reason`.

        The warnings stay, because they last until a member sees them end.
        """
        warnings = tuple(replace(warning, confirmed=False, ends_at=None) for warning in self.warnings)
        unchecked = (Unchecked(tuple(WarningKind), reason),)
        return replace(self, warnings=warnings, unchecked=unchecked, members=(), queues=(), accounts=())

    def aged(self, seconds: float) -> "WorkloadReport":
        """Return the report as it may be shown so many seconds after it was made: unchanged, or else outdated."""
        return self if seconds <= STALE_SECONDS else self.outdated("no member has reported for over two minutes")
