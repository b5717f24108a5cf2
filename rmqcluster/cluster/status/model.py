"""The state of the cluster as seen from here: one record made from everything that could be read.

Pure: the callers bring what they read (Redis, brokers asked directly, supervisors asked directly) and get a
verdict with its reasons, what happens by itself (`next`) and what the operator should type (`do`). The rows are made
in `members.py`, the sentences in `summary.py` and the checks that it calls, the text for a terminal in `text.py`.
Unknown is `None` and counts as neither good nor bad.
"""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from enum import StrEnum

from rmqcluster.base.commands import PLAIN, Command, Here, Shell
from rmqcluster.cluster.core.disk import TOLERATED_STATES
from rmqcluster.cluster.core.logins import LoginCheck
from rmqcluster.cluster.core.model import Announcement, Policy, StoreView, View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.single_copies import SingleCopies
from rmqcluster.cluster.core.records import STOPPING, Moved, Past
from rmqcluster.cluster.core.remarks import QueueNote
from rmqcluster.cluster.core.risks import Risk, RiskKind
from rmqcluster.cluster.core.task_health import TaskHealth
from rmqcluster.cluster.core.workload.report import WorkloadReport
from rmqcluster.cluster.status.warnings import warnings_json
from rmqcluster.errors import ExitCode

DONT = "DON'T "  # begins an item of `do` that must not be typed


class Verdict(StrEnum):
    HEALTHY = "healthy"
    DEGRADED = "degraded"
    UNAVAILABLE = "unavailable"
    UNKNOWN = "unknown"

    @property
    def exit_code(self) -> ExitCode:
        """0 healthy, 1 degraded, 2 unavailable or unknown."""
        if self is Verdict.HEALTHY:
            return ExitCode.OK
        return ExitCode.DEGRADED if self is Verdict.DEGRADED else ExitCode.UNAVAILABLE


@dataclass(frozen=True, slots=True)
class ProxyCount:
    """The proxies of a stack or a demo, which the members do not know."""

    running: int
    wanted: int


@dataclass(frozen=True, slots=True)
class Sources:
    """Everything that could be read. All ages are seconds; None is unknown."""

    policy: Policy
    store: StoreView | None = None
    store_age_seconds: float = 0.0  # of `store`
    store_address: str = "redis"
    store_trouble: str = ""  # why `store` is None
    store_fix: str = ""  # what to do about that, if it is known
    store_lost_seconds: float | None = None  # how long it has been None
    last_contact_seconds: float | None = None  # since the last timely reply of Redis
    views: Mapping[str, View] = field(default_factory=dict)  # brokers asked directly: newer than Redis' copies
    reports: Mapping[str, Announcement] = field(default_factory=dict)  # supervisors asked directly
    management: Mapping[str, str] = field(default_factory=dict)  # addresses from other sources than Redis
    named: frozenset[str] = frozenset()  # further members known to a supervisor
    past: Past = field(default_factory=Past)
    cluster_id: str | None = None  # from another source than Redis
    postgres: str = ""  # the released form of `tasks.postgres`, if something is wrong
    tasks_lost: str = ""  # that of `tasks.lost_at`
    start_commands: Mapping[str, str | Command] = field(default_factory=dict)  # of members that are known not to run
    operator_shell: Shell = field(default_factory=lambda: Here.shell)  # for which the advice is written
    workload: WorkloadReport | None = None
    stopped_services: tuple[str, ...] = ()  # workers and other services for tasks that should run, and do not
    has_unloaded_project: bool = False  # the development worker waits for a correction
    swarm_error: str = ""  # why it is unknown which services have stopped
    proxies: ProxyCount | None = None
    tasks: TaskHealth = field(default_factory=TaskHealth)
    is_plain_container: bool = False  # Compose or a plain stack file runs the members
    ignores_logins: bool = False  # for a rollout, which has to be able to restart members that refuse them


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """One member as it is shown. None is unknown."""

    node: str
    role: str = "member"
    registered: bool | None = None
    heartbeat_age_seconds: float | None = None
    running: bool | None = None
    mutual: bool | None = None
    state: str | None = None
    version: str | None = None
    http: str | None = None
    management: str | None = None
    held: str | None = None
    held_kind: str | None = None
    drained: bool | None = None  # shown as its state, and not in the JSON
    tls: str | None = None  # `both` or `only`
    certificate_days: int | None = None  # whole days left
    ca_days: int | None = None
    public_certificate_days: int | None = None
    expiring: tuple[str, ...] | None = None  # which of those three are near their end, each a `RiskKind`
    disk_state: str | None = None  # a `DiskState`
    disk_path: str | None = None
    host: str | None = None
    logins: tuple[LoginCheck, ...] | None = None  # empty if the check is off

    @property
    def has_failed_disk(self) -> bool:
        return self.disk_state is not None and self.disk_state not in TOLERATED_STATES

    @property
    def serves(self) -> bool:
        """Its broker runs, and is not known to run outside the cluster or without its disk."""
        return self.running is True and self.mutual is not False and not self.has_failed_disk

    @property
    def takes_clients(self) -> bool:
        """It is neither in maintenance nor stopping."""
        return not self.drained and self.state != STOPPING

    @property
    def proven(self) -> bool:
        """Confirmed, registered and with a heartbeat: what `healthy` and `wait` count."""
        return self.mutual is True and self.registered is True and self.heartbeat_age_seconds is not None

    def as_json(self) -> dict[str, object]:
        return {name: value for name, value in asdict(self).items() if name != "drained"}


@dataclass(frozen=True, slots=True)
class OperationStatus:
    """The operation under way, as it is in the JSON. `since` is Unix seconds by the clock of Redis."""

    kind: OperationKind
    subject: str  # "" for the whole cluster
    by: str
    since: float
    seconds_left: float
    epoch: int


@dataclass(frozen=True, slots=True)
class Status:
    """The contract of `status --json` and `/status`, with a headline for people.

    `notes` are facts that degrade nothing; only the text shows them.
    """

    verdict: Verdict
    headline: str
    reasons: tuple[str, ...]
    next: tuple[str, ...]
    do: tuple[str, ...]  # each is an `Advice`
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
    moved: Moved | None = None
    notes: tuple[str, ...] = ()
    findings: tuple[tuple[str, str], ...] = ()  # each reason with its command
    inspected_seconds: float | None = None  # since the queues were last inspected
    alarms: tuple[str, ...] = ()  # "disk rabbit@a"
    lacking: str = ""  # why no member may be stopped now; "" when all serve and all replicas have caught up
    not_whole: str = ""  # what `wait --whole` waits for: also health, except what restarts fix
    change: str | None = None  # the planned change that is under way, and its progress
    versions: frozenset[str] = frozenset()  # of RabbitMQ, among the members
    pending_flags: frozenset[str] | None = None  # feature flags that `finalize` would enable
    essential: frozenset[str] = frozenset()  # reasons and commands that the text never leaves out
    unconverted: frozenset[str] = frozenset()  # members that serve without a supervisor while adoption is pending
    dont: tuple[str, ...] = ()  # what must not be typed; `do` has these too, behind DONT
    queue_notes: tuple[QueueNote, ...] = ()
    redis_trouble: str = ""  # why Redis is not reachable
    redis_fix: str = ""
    single_copies: SingleCopies | None = None
    operator_shell: Shell = PLAIN  # for which its commands are written
    workload: WorkloadReport | None = None  # its warnings change neither the verdict nor the exit code
    risks: Mapping[RiskKind, Risk | None] = field(default_factory=dict)  # as `risks.judged` returns them
    warning_notes: tuple[tuple[str, str], ...] = ()  # those of `notes` that need action, each with its remedy
    proxies: ProxyCount | None = None
    tasks: TaskHealth = field(default_factory=TaskHealth)
    affects_only_tasks: bool = False  # nothing is wrong but with tasks or their database
    missing_services: tuple[str, ...] = ()

    @property
    def exit_code(self) -> ExitCode:
        return self.verdict.exit_code

    @property
    def proven(self) -> tuple[str, ...]:
        """Node names of the members that are confirmed, registered and have a heartbeat."""
        return tuple(member.node for member in self.members if member.proven)

    @property
    def to_do(self) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """`do` in two parts: what to type, and what not to."""
        forbidden = {DONT + item for item in self.dont}
        return tuple(item for item in self.do if item not in forbidden), self.dont

    def as_json(self) -> dict[str, object]:
        """The contract's JSON: these keys, this order, unknown as null."""
        single = self.single_copies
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
            "single_copies": single and asdict(single) | {"largest": list(single.largest)},
            **warnings_json(self.workload, self.operator_shell),
            "proxies": self.proxies and asdict(self.proxies),
            "tasks": self.tasks.report and self.tasks.report.state.value,
            "changed_by_hand": None,  # only a Swarm manager knows that, and fills it in
        }
