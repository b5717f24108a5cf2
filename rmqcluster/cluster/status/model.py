"""The records of a status: `Sources` is what could be read, and `Status` is what follows from it. Pure.

The callers read Redis, and may ask brokers and supervisors directly. They get a verdict with its reasons, what happens
by itself (`next`) and what the operator should do (`do`). `members.py` makes the rows, `summary.py` and its checks make
the sentences, and `text.py` formats them for a terminal. None mostly means unknown. For something that may be absent,
such as a hold, a pause or a heartbeat, it also means that there is none.
"""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from enum import StrEnum

from rmqcluster.base.commands import PLAIN, Command, Here, Shell
from rmqcluster.cluster.core.disk import TOLERATED_STATES
from rmqcluster.cluster.core.links import LinkFindings, LinkReport
from rmqcluster.cluster.core.logins import LoginCheck
from rmqcluster.cluster.core.model import Announcement, Policy, StoreView, View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.overlay import Overlay
from rmqcluster.cluster.core.progress import WorkProgress
from rmqcluster.cluster.core.queues.single_copies import SingleCopies
from rmqcluster.cluster.core.records import STOPPING, Moved, Past
from rmqcluster.cluster.core.remarks import QueueNote, RemarkPart
from rmqcluster.cluster.core.risks import Risk, RiskKind
from rmqcluster.cluster.core.task_health import TaskHealth
from rmqcluster.cluster.core.workload.report import WorkloadReport
from rmqcluster.cluster.status.progress_text import progress_line
from rmqcluster.cluster.status.warnings import warnings_json
from rmqcluster.errors import ExitCode

DONT = "DON'T "  # the prefix of an item in `do` that warns against an action


class Verdict(StrEnum):
    HEALTHY = "healthy"
    DEGRADED = "degraded"
    UNAVAILABLE = "unavailable"
    UNKNOWN = "unknown"

    @property
    def exit_code(self) -> ExitCode:
        """The exit code of `status`: 0 if healthy, 1 if degraded, and 2 if unavailable or unknown."""
        if self is Verdict.HEALTHY:
            return ExitCode.OK
        return ExitCode.DEGRADED if self is Verdict.DEGRADED else ExitCode.UNAVAILABLE


@dataclass(frozen=True, slots=True)
class ProxyCount:
    """How many proxies of a stack or a demo run, and how many should. The members do not know that."""

    running: int
    wanted: int


@dataclass(frozen=True, slots=True)
class Sources:
    """Everything that could be read about the cluster, from which a status is made. None means unknown."""

    policy: Policy
    store: StoreView | None = None
    store_age_seconds: float = 0.0  # how long ago `store` was read
    store_address: str = "redis"
    store_trouble: str = ""  # why `store` is None
    store_fix: str = ""  # what to do about that, if it is known
    store_refuses: bool = False  # Redis answers, but cannot be used until an operator acts
    store_unreachable: bool = False  # a supervisor can make no connection to Redis
    store_lost_seconds: float | None = None  # how long Redis has been unreadable
    last_contact_seconds: float | None = None  # since the last timely reply of Redis
    # The answers of brokers that were asked directly, which are newer than the copies in Redis.
    views: Mapping[str, View] = field(default_factory=dict)
    reports: Mapping[str, Announcement] = field(default_factory=dict)  # from supervisors that were asked directly
    # Management addresses by node name, known from elsewhere than Redis.
    management: Mapping[str, str] = field(default_factory=dict)
    named: frozenset[str] = frozenset()  # further members known to a supervisor
    past: Past = field(default_factory=Past)  # a summary of the history
    cluster_id: str | None = None  # if it is known from elsewhere than Redis
    # For each member that is known not to run, the command that starts it.
    start_commands: Mapping[str, str | Command] = field(default_factory=dict)
    # The shell for which the commands in the advice are written.
    operator_shell: Shell = field(default_factory=lambda: Here.shell)
    workload: WorkloadReport | None = None
    stopped_services: tuple[str, ...] = ()  # workers and other services for tasks that should run, and do not
    has_unloaded_project: bool = False  # the development worker cannot load the project, and waits for a fix
    swarm_error: str = ""  # why it is unknown which services have stopped
    proxies: ProxyCount | None = None
    tasks: TaskHealth = field(default_factory=TaskHealth)
    is_plain_container: bool = False  # Compose or a plain stack file runs the members
    ignores_logins: bool = False  # set by a rollout, which must be able to restart members that refuse logins
    link_reports: Mapping[str, LinkReport] = field(default_factory=dict)  # the recent ones that a supervisor has
    overlay: Overlay = field(default_factory=Overlay)  # only a Swarm manager knows it


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """One member's row in the status. None means that a value is unknown, or that the member has none."""

    node: str
    role: str = "member"  # or "master"
    registered: bool | None = None
    heartbeat_age_seconds: float | None = None
    running: bool | None = None
    mutual: bool | None = None  # it and a majority of the members list each other
    state: str | None = None
    version: str | None = None  # of RabbitMQ
    http: str | None = None  # the address of its supervisor
    management: str | None = None  # the address of its broker's management API
    held: str | None = None  # why it is held, and what to do about that
    held_kind: str | None = None  # a `HoldKind`
    drained: bool | None = None  # shown as its state, and not in the JSON
    tls: str | None = None  # its TLS mode, `both` or `only`
    certificate_days: int | None = None  # whole days left
    ca_days: int | None = None
    public_certificate_days: int | None = None
    expiring: tuple[str, ...] | None = None  # which of these three certificates expire soon, each as a `RiskKind`
    disk_state: str | None = None  # a `DiskState`
    disk_path: str | None = None
    host: str | None = None
    logins: tuple[LoginCheck, ...] | None = None  # empty if the check is off
    links: LinkFindings | None = None  # what it has found wrong with the links of all members
    expired: tuple[str, ...] | None = None  # like `expiring`, for the certificates that have expired
    reaches: tuple[str, ...] | None = None  # the peers that have lately acknowledged a large packet from it
    held_parts: tuple[RemarkPart, ...] | None = None  # `held` as data

    @property
    def has_failed_disk(self) -> bool:
        return self.disk_state is not None and self.disk_state not in TOLERATED_STATES

    @property
    def serves(self) -> bool:
        """Whether its broker runs, and is not known to be outside the cluster or to have a failed disk.

        This is also true for a member that is drained or refuses logins; see `takes_clients` and `logins`.
        """
        return self.running is True and self.mutual is not False and not self.has_failed_disk

    @property
    def limps(self) -> bool:
        """Whether it reports a fault of its own that the absence of another member would not end."""
        return self.links is not None and self.links.has_fault(self.node) and self.links.limping in (None, self.node)

    @property
    def takes_clients(self) -> bool:
        """Whether it is neither drained nor stopping."""
        return not self.drained and self.state != STOPPING

    @property
    def proven(self) -> bool:
        """Whether it is confirmed, is registered and has a heartbeat. These are the members that `wait` counts."""
        return self.mutual is True and self.registered is True and self.heartbeat_age_seconds is not None

    def as_json(self) -> dict[str, object]:
        return {name: value for name, value in asdict(self).items() if name != "drained"}


@dataclass(frozen=True, slots=True)
class Claims:
    """What the evidence allows to be said about clients. `claims.py` decides it. False means "not known"."""

    serving: tuple[str, ...] = ()  # the members that are known to serve clients
    # The other members that are open to clients, by the evidence that they lack.
    unconfirmed_logins: tuple[str, ...] = ()
    unconfirmed_links: tuple[str, ...] = ()
    is_unaffected: bool = False  # all members serve, and no alarm blocks publishers
    can_consume: bool = False  # some members serve, with all their listeners and vhosts
    can_publish: bool = False  # the same, and no alarm blocks publishers

    @property
    def open_members(self) -> frozenset[str]:
        """The members that run, and are not known to turn clients away."""
        return frozenset((*self.serving, *self.unconfirmed_logins, *self.unconfirmed_links))

    @property
    def doubt(self) -> str:
        """A sentence that says what is not known, or "" if all open members are known to serve."""
        questions = []
        if self.unconfirmed_logins:
            place = " everywhere" if len(self.unconfirmed_logins) < len(self.open_members) else ""
            questions.append(f"logins work{place}")
        if self.unconfirmed_links:
            questions.append("messages cross the links")
        return f"Not known: whether {' and '.join(questions)}." if questions else ""

    def as_json(self) -> dict[str, object]:
        return {
            "served_by": list(self.serving),
            "unconfirmed_logins": list(self.unconfirmed_logins),
            "unconfirmed_links": list(self.unconfirmed_links),
        }


@dataclass(frozen=True, slots=True)
class OperationStatus:
    """The current operation, as the JSON shows it. `since` is in Unix seconds, by the clock of Redis."""

    kind: OperationKind
    subject: str  # "" for the whole cluster
    by: str  # who requested it
    since: float
    seconds_left: float
    epoch: int


@dataclass(frozen=True, slots=True)
class PointGap:
    """Something that a restore point lacks."""

    kind: str  # a `GapKind`
    queues: int
    messages: int
    text: str  # the object of "it lacks"


@dataclass(frozen=True, slots=True)
class PointStatus:
    """The newest restore point."""

    number: int
    at: float  # Unix seconds
    age_seconds: float
    place: str  # the destination, or the host whose local volume has it
    is_local: bool  # it would be lost with the site
    gaps: tuple[PointGap, ...]
    also_on: str | None = None  # a second host whose local volume has it


@dataclass(frozen=True, slots=True)
class BackupStatus:
    """What is known about backups and restore points. None means that there is no such thing."""

    text: str  # the line of `status`
    age_seconds: float | None  # of the newest backup, or point that is not local
    messages_age_seconds: float | None  # of the newest one with the messages of all quorum queues and streams
    every_seconds: float | None  # the backup service's interval
    last_point: PointStatus | None
    complete_point_age_seconds: float | None  # of the newest point that lacks nothing that could be saved
    obstacle: str | None  # the `ObstacleKind` that has stopped the last attempt
    oldest_point_age_seconds: float | None = None  # how far back the points reach
    replay_reach_seconds: int | None = None  # how far back the replay log does
    standby_behind_seconds: float | None = None  # the age of the newest point that the standby has followed


@dataclass(frozen=True, slots=True)
class Status:
    """The verdict on a cluster, with its reasons and advice.

    `as_json` gives what `status --json` and `/status` print.
    """

    verdict: Verdict
    headline: str
    reasons: tuple[str, ...]  # why the cluster is not healthy
    next: tuple[str, ...]  # what happens by itself
    do: tuple[str, ...]  # what the operator should do, each as an `Advice`
    cluster_id: str | None
    size: int
    epoch: int | None
    master: str | None
    paused: str | None
    members: tuple[MemberStatus, ...]
    redis_reachable: bool | None
    redis_last_contact_seconds: float | None
    redis_warnings: tuple[str, ...] = ()
    operation: OperationStatus | None = None
    moved: Moved | None = None  # the move that brought the master label to where it is
    notes: tuple[str, ...] = ()  # facts that do not affect the verdict, and are left out of the JSON
    findings: tuple[tuple[str, str], ...] = ()  # each reason, paired with its advice
    inspected_seconds: float | None = None  # since the queues were last inspected
    alarms: tuple[str, ...] = ()  # such as "disk rabbit@a"
    lacking: str = ""  # why no member may be stopped now; "" when all serve and all replicas have caught up
    # What `wait --whole` still waits for. That is full replication, and the end of all problems but those that a
    # restart may fix.
    not_whole: str = ""
    change: str | None = None  # the planned change that is under way, and its progress
    versions: frozenset[str] = frozenset()  # of RabbitMQ, among the members
    pending_flags: frozenset[str] | None = None  # feature flags that `finalize` would enable
    essential: frozenset[str] = frozenset()  # the facts and advice that the text never leaves out
    unconverted: frozenset[str] = frozenset()  # members that serve without a supervisor while adoption is pending
    dont: tuple[str, ...] = ()  # what must not be done; `do` has these too, each with the prefix DONT
    queue_notes: tuple[QueueNote, ...] = ()
    redis_trouble: str = ""  # why Redis is not reachable
    redis_fix: str = ""
    single_copies: SingleCopies | None = None
    operator_shell: Shell = PLAIN  # the shell for which the commands in the advice are written
    workload: WorkloadReport | None = None  # its warnings change neither the verdict nor the exit code
    risks: Mapping[RiskKind, Risk | None] = field(default_factory=dict)  # as `risks.judged` returns them
    warning_notes: tuple[tuple[str, str], ...] = ()  # those of `notes` that need action, each with its remedy
    proxies: ProxyCount | None = None
    tasks: TaskHealth = field(default_factory=TaskHealth)
    affects_only_tasks: bool = False  # all that is wrong concerns tasks or their database
    missing_services: tuple[str, ...] = ()
    links: LinkFindings = field(default_factory=LinkFindings)
    claims: Claims = field(default_factory=Claims)
    progress: tuple[WorkProgress, ...] = ()  # the copies and the long boots that are under way
    backups: BackupStatus | None = None
    notifies: bool | None = None  # whether notifications have a receiver
    unfinished_rollout: str | None = None  # describes the last rollout, if that has stopped half-way
    closed: str | None = None  # the role of a site that admits no application, or `asking`

    @property
    def exit_code(self) -> ExitCode:
        return self.verdict.exit_code

    @property
    def proven(self) -> tuple[str, ...]:
        """The names of the members that are confirmed, are registered and have a heartbeat."""
        return tuple(member.node for member in self.members if member.proven)

    @property
    def to_do(self) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """The items of `do` in two groups: what to do, and what not to do."""
        forbidden = {DONT + item for item in self.dont}
        return tuple(item for item in self.do if item not in forbidden), self.dont

    def as_json(self) -> dict[str, object]:
        """Return the status as JSON. Users rely on these keys and their order, and on null for what is unknown."""
        return {
            "verdict": self.verdict.value,
            "reasons": list(self.reasons),
            "next": list(self.next),
            "do": list(self.do),
            "cluster_id": self.cluster_id,
            "size": self.size,
            "epoch": self.epoch,
            "master": self.master,
            "paused": self.paused,
            "members": [member.as_json() for member in self.members],
            "redis": {
                "reachable": self.redis_reachable,
                "last_contact_seconds": self.redis_last_contact_seconds,
                "warnings": list(self.redis_warnings),
                "trouble": self.redis_trouble,
                "fix": self.redis_fix,
            },
            "operation": asdict(self.operation) if self.operation else None,
            "change": self.change,
            "lacking": self.lacking,
            "single_copies": self.single_copies and _single_copies_json(self.single_copies),
            **warnings_json(self.workload, self.operator_shell),
            "proxies": self.proxies and asdict(self.proxies),
            "tasks": self.tasks.report and self.tasks.report.state.value,
            "changed_by_hand": None,  # only a Swarm manager knows that, and fills it in
            "link_faults": [asdict(fault) | {"text": str(fault)} for fault in self.links.faults],
            "set_aside": self.links.aside,
            "clients": self.claims.as_json(),
            "progress": [asdict(work) | {"text": progress_line(work)} for work in self.progress],
            "backups": self.backups and asdict(self.backups),
            "risks": [{"kind": kind.value, "text": risk.text} for kind, risk in self.risks.items() if risk],
            "notifies": self.notifies,
            "unfinished_rollout": self.unfinished_rollout,
            "closed": self.closed,
        }


def _single_copies_json(copies: SingleCopies) -> dict[str, object]:
    return asdict(copies) | {
        "largest": list(copies.largest),
        "by_member": list(map(asdict, copies.by_member)),
        "without_type_choice": list(copies.without_type_choice),
        "at_risk": copies.at_risk and asdict(copies.at_risk) | {"largest": list(copies.at_risk.largest)},
    }
