"""The immutable records that describe what one member knows at one moment.

The central one is `Observation`, which `supervisor/agent/memory.py` builds in every tick and on which the rules decide.
It combines a `StoreView` (one reading of Redis, with each node's `Announcement`), the `Disk`, and the `BrokerState`.
The rules answer with a `Decision`.

Times are in seconds. Unless a comment says otherwise, a point in time is monotonic and has a meaning only within one
process. In a `bool | None`, None means unknown, which differs from False. Elsewhere it may also mean "there is none".

An *instance* is one run of a supervisor, with its own id. The *founder* is the node that created the cluster. A broker
*lists* the nodes that it regards as members, whether they run or not. A *long action* is one that runs in a thread
beside the supervisor's loop, such as provisioning.
"""

import functools
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any, TypeVar

from rmqcluster.base.config.policy import JoinMode as JoinMode
from rmqcluster.base.config.policy import Policy as Policy
from rmqcluster.cluster.core.backoff import IneffectiveAction, RuleStreak
from rmqcluster.cluster.core.disk import Disk as Disk
from rmqcluster.cluster.core.disk import DiskHealth, FileCheck
from rmqcluster.cluster.core.disk import DiskKind as DiskKind
from rmqcluster.cluster.core.disk import DiskReport as DiskReport
from rmqcluster.cluster.core.disk import Marker as Marker
from rmqcluster.cluster.core.disk import Stage as Stage
from rmqcluster.cluster.core.founding_facts import Founding
from rmqcluster.cluster.core.links import Aside, LinkFindings, LinkView
from rmqcluster.cluster.core.logins import LoginCheck
from rmqcluster.cluster.core.operations import Operation, OperationWatch
from rmqcluster.cluster.core.progress import WorkProgress
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.core.queues.plugin_data import PluginData
from rmqcluster.cluster.core.queues.single_copies import OnlyCopies, SingleCopies
from rmqcluster.cluster.core.remarks import Blocker, Code, Hold, QueueNote
from rmqcluster.cluster.core.replay_log import ReplayLogState
from rmqcluster.cluster.core.risks import BackupFacts, TlsState

T = TypeVar("T")


class BrokerPhase(StrEnum):
    """The state of the broker's process, as its supervisor sees it."""

    DOWN = "down"
    STARTING = "starting"
    READY = "ready"
    STOPPING = "stopping"


class Purpose(StrEnum):
    """Why the broker is booted, which determines its generated configuration."""

    FOUND = "found"  # to create a new cluster
    JOIN = "join"  # to join a cluster, or a founding that is under way
    DATA = "data"  # to run with the data that is already on its disk


@dataclass(frozen=True, slots=True)
class View:
    """The nodes that one broker lists as members, those of them that it sees running, and the resource alarms."""

    members: frozenset[str]
    running: frozenset[str]
    alarms: tuple[str, ...] = ()  # such as "disk rabbit@a" or "memory rabbit@b"

    def sees_majority(self) -> bool:
        """Tell whether this broker sees a majority of its listed members running."""
        return len(self.running & self.members) > len(self.members) // 2


@dataclass(frozen=True, slots=True)
class Announcement:
    """What one supervisor publishes about itself in Redis. It expires after the TTL unless it is renewed.

    `cluster/rules/announcement.py` fills in most of it, and the agent the rest. Fields marked "lease holder only"
    describe the whole cluster, and other members leave them empty.
    """

    node: str
    instance: str  # unique to one run of a supervisor
    disk: DiskKind
    broker: BrokerPhase
    cluster_id: str | None = None
    host: str | None = None
    version: str | None = None  # RabbitMQ's version
    mutual: bool | None = None  # whether its membership is confirmed (`evidence.membership_confirmed`)
    view: View | None = None  # what its broker lists now; None when unknown
    listed: frozenset[str] = frozenset()  # the members that its broker lists now, or else those in its marker
    epoch_high: int = 0  # the highest epoch that its disk has recorded
    management: str | None = None  # "host:port" of the broker's management API
    http: str | None = None  # "host:port" of the supervisor
    state: str = ""  # a word or two for people, such as "joining"
    held: Hold | None = None  # why it waits for the operator, if it does
    # The members that were down when its broker last ran with a majority (see `mnesia.py`); None if unknown.
    missed: frozenset[str] | None = None
    wanted: str | None = None  # the stamp of what this member is configured to provision
    stamp: str | None = None  # the stamp that its broker has stored; "" if there is none, None if unknown
    # The hashes of its settings and its definitions file (see `differences.py`).
    origin: str = ""
    covers: tuple[str, ...] = ()  # the origins that count as provisioned by `stamp`
    drained: bool = False  # it is in maintenance mode, without clients or queue leaders
    notes: tuple[QueueNote, ...] = ()  # lease holder only: the results of its last queue inspection
    findings: tuple[Blocker, ...] = ()  # lease holder only: what blocks replacing each wiped or damaged member
    # Lease holder only: the instances that served when an inspection found all queues fully replicated. It is empty if
    # that is not the case now.
    whole: frozenset[str] = frozenset()
    trouble: str = ""  # what keeps this supervisor from working, as text
    crash_loop: bool = False  # its trouble is that its broker exits again and again
    size: int = 0  # the RMQCLUSTER_SIZE that it is configured with; 0 if unknown
    hosts: tuple[str, ...] = ()  # "NODE HOST" for each member: where its good disk was last seen
    inspected_seconds: int | None = None  # lease holder only: the age of its last inspection, rounded up
    beat_sequence: int = 0  # rises with every heartbeat, which shows others that this instance is alive
    generation: int | None = None  # its disk's generation; None if unknown
    generations: tuple[tuple[str, int], ...] = ()  # the highest generation that its disk has recorded for each node
    flags: frozenset[str] | None = None  # RabbitMQ's feature flags that are enabled on its disk; None if unknown
    # The time until its frozen broker is restarted, rounded up; None if no restart is planned.
    restart_seconds: int | None = None
    operations: frozenset[str] = frozenset()  # the kinds of operations that it knows
    adopting: bool = False  # its disk waits for the operator's consent to the adoption
    tls: TlsState | None = None  # None without TLS
    answers: bool | None = None  # whether its booted broker answers its supervisor; None if unknown
    single_copies: SingleCopies | None = None  # lease holder only
    plugin_data: PluginData | None = None  # lease holder only
    seen_cluster_id: str | None = None  # the id of a committed cluster that it has seen; None if it has a member's data
    cannot_boot: bool = False  # its broker cannot run with its data, which is moved aside if the member is replaced
    # Lease holder only: the queues that would be lost with each member that `replace` accepts.
    only_copies: tuple[OnlyCopies, ...] = ()
    damage: str = ""  # the evidence that its files are damaged
    accepted_damage: bool = False  # the operator has recently booted it with damaged files
    disk_health: DiskHealth | None = None
    stuck_queues: tuple[str, ...] = ()  # lease holder only: the labels of the first few stuck queues
    backups: BackupFacts | None = None  # lease holder only
    notifies: bool | None = None  # whether its notifications have a receiver; None if unknown
    accepted_rabbitmq: str | None = None  # the series whose missing protections its settings accept
    logins: tuple[LoginCheck, ...] | None = None  # empty if the check is off; None if unknown
    links: LinkFindings | None = None  # None while it knows of nothing wrong with any link
    reaches: tuple[str, ...] | None = None  # as in its `LinkReport`; None if it measures no links
    pending_version: str | None = None  # a newly installed RabbitMQ, for which the member has to be restarted
    progress: tuple[WorkProgress, ...] = ()  # its own long boot, and the copies that it follows
    was_killed_before: bool | None = None  # as in `BrokerState`; None if unknown
    applications: str = ""  # the hashes of its other settings and its applications' accounts
    release: str = ""  # the version of rmqcluster that it runs; "" if that is unknown
    unfinished_rollout: str | None = None  # lease holder only: describes the last rollout, if that stopped half-way
    ineffective: tuple[IneffectiveAction, ...] = ()  # its actions that report success and have no effect
    replay_log: ReplayLogState | None = None  # None if it keeps none
    site_phase: str = ""  # see `sites.py`; "" if that is unknown

    @property
    def has_identity(self) -> bool:
        """Whether the node's disk belongs to an existing cluster, so that no new cluster may be founded beside it."""
        return self.disk in (DiskKind.DATA, DiskKind.UNMARKED, DiskKind.AMNESIC, DiskKind.RENAMED)

    def without_view(self) -> "Announcement":
        """Return a copy that leaves open whether the broker answers, and whom it sees and reaches."""
        return replace(self, view=None, mutual=None, answers=None, reaches=None)


@dataclass(frozen=True, slots=True)
class Claim:
    """One instance's temporary right to found the cluster."""

    cluster_id: str
    node: str
    instance: str
    epoch: int


@dataclass(frozen=True, slots=True)
class Record:
    """The record in Redis that says that the cluster exists.

    It may be lost or outdated, so a cluster id on a majority of the disks outranks it.
    """

    cluster_id: str
    epoch: int
    founder: str


@dataclass(frozen=True, slots=True)
class Lease:
    """One instance's temporary right to act for the whole cluster."""

    node: str
    instance: str
    epoch: int


@dataclass(frozen=True, slots=True)
class NameOwner:
    """The instance that currently uses a node name, and the number of its last heartbeat.

    This exposes two supervisors that were started under the same name.
    """

    instance: str
    sequence: int


@dataclass(frozen=True, slots=True)
class ChangeNote:
    """A note in Redis that a planned change, such as a rollout, is under way.

    It postpones work such as a rebalance or `finalize`, and lets the status tell expected absences from faults. Unlike
    an operation's record, it is no lock.
    """

    text: str
    node: str = ""  # the member that is being restarted now
    command: str = ""  # lets a command that may run within another change recognise its own note


@dataclass(frozen=True, slots=True)
class StoreView:
    """One reading of the cluster's keys in Redis. The history and the workload report are read separately."""

    members: frozenset[str] = frozenset()  # the registered members
    master: str | None = None
    record: Record | None = None  # the committed cluster
    claim: Claim | None = None
    lease: Lease | None = None
    operation: Operation | None = None
    operation_left_seconds: float = 0.0  # the time until the operation's deadline
    operation_age_seconds: float = 0.0  # the time since it was requested, measured by Redis' clock alone
    owner: NameOwner | None = None  # the owner of the reader's own node name
    announcements: Mapping[str, Announcement] = field(default_factory=dict)
    strangers: frozenset[str] = frozenset()  # nodes whose announcement is unsigned, or signed with another cookie
    record_is_foreign: bool = False  # there is a cluster record, but it was not signed with our cookie
    heartbeats: Mapping[str, float] = field(default_factory=dict)  # by node: seconds until its heartbeat expires
    # By node: the highest generation of its disk that Redis has seen. The members' own records outrank this hint.
    generations: Mapping[str, int] = field(default_factory=dict)
    epoch: int = 0
    roll_call_seconds: float = 0.0  # how long ago the roll call began
    written: Mapping[str, float] = field(default_factory=dict)  # by node: the time of its last write, by Redis' clock
    # Set if Redis recently went back to an older copy. No operation but `recover` begins until the epoch has risen
    # above this one.
    went_back_epoch: int | None = None
    paused: str | None = None  # if the automatic actions are paused: until when, by whom and why
    next_expiry_seconds: float | None = None  # the time until the first heartbeat, claim or lease expires
    at: float = 0.0  # when the reading was requested
    warnings: tuple[str, ...] = ()
    change: ChangeNote | None = None
    schedulers: int | None = None  # how many task schedulers `up` has deployed in the stack


@dataclass(frozen=True, slots=True)
class Exit:
    """How the broker process last ended, with the broker's own reason if it gave one."""

    status: int | None
    reason: str
    configuration: bool = False  # the configuration is at fault, so a boot fails alike until a file changes
    at: float = 0.0
    damage: str = ""  # which of its own files the booting broker could not read


@dataclass(frozen=True, slots=True)
class BrokerState:
    """This member's own broker process, as its supervisor sees it."""

    phase: BrokerPhase = BrokerPhase.DOWN
    since: float = 0.0  # when the current phase began
    purpose: Purpose | None = None
    target: str | None = None  # the member through which it joins
    cluster_id: str | None = None  # the cluster or founding for which it was booted
    exits: tuple[Exit, ...] = ()  # unexpected exits, oldest first; cleared once a boot has lasted for a minute
    version: str | None = None
    stamp: str | None = None  # the stamp that the broker has stored; "" if there is none, None if unknown
    broker_cluster_id: str | None = None  # RabbitMQ's own id of the cluster
    covers: tuple[str, ...] = ()  # the origins that count as provisioned by `stamp` (see `differences.py`)
    was_ready: bool = False  # this process was ready before, so STARTING means that only its application starts again
    waits_for: str = ""  # what a starting broker says it waits for
    was_killed: bool = False  # it has had SIGKILL, which a process outlives while it waits for its disk
    progressed_at: float = 0.0  # when its boot last advanced
    was_starved: bool = False  # it recently could not create a file, for lack of space, inodes, quota or descriptors
    boot: WorkProgress | None = None  # how far it has come, while a boot takes long
    stop_progressed_at: float = 0.0  # when it last worked while it was shutting down; 0 if it has not
    was_killed_before: bool = False  # the last broker that served on this disk did not finish its shutdown


@dataclass(frozen=True, slots=True)
class TablesCheck:
    """Why the booting broker's Mnesia tables were not loaded, and since when every check has given that reason."""

    why_not: str
    since: float
    confirmed_seconds: float = 0.0  # from the first of those checks to the last; one that failed does not count


@dataclass(frozen=True, slots=True)
class Silence:
    """The result of probing the members that the operator has declared lost, in rounds that follow without a gap."""

    asked: frozenset[str]  # the members that were probed
    since: float  # when the present run of unanswered rounds began
    at: float  # when the last round began
    answers: tuple[str, ...] = ()  # a description of each sign of life in the last round


class _Answered:
    """A base class that gives a frozen record the cache of `once`, without making that cache a dataclass field."""

    __slots__ = ("answers",)
    answers: dict[object, Any]


@dataclass(frozen=True, slots=True)
class Observation(_Answered):
    """Everything on which the decisions of one tick may depend.

    "The broker" and "the disk" are those of this member. A field that ends in `_since` holds the time since which its
    condition has been true without interruption.
    """

    now: float
    policy: Policy
    me: str  # this member's node name
    instance: str
    started_at: float  # when this supervisor started
    disk: Disk
    broker: BrokerState
    store: StoreView | None  # the last reading of Redis; None if there is none yet, or if it is too old
    store_since: float = 0.0  # since when Redis has been readable, or since when `store` has been None
    steady_since: float | None = None  # since when Redis has replied in time without a gap
    store_trouble: str = ""  # why Redis cannot be read
    store_fix: str = ""  # what the operator can do about that
    store_refused: bool = False  # Redis answers, but refuses our password or a permission
    store_unreachable: bool = False  # no connection to Redis can be made
    view: View | None = None  # what the broker says about the cluster; None if unknown
    probe_failed: bool = False  # the last request to the broker got no answer
    frozen_since: float | None = None  # the broker looks frozen
    smaller_side_since: float | None = None  # the broker seems to be on the smaller side of a partition
    unchecked_since: float | None = None  # the check of the broker's files is pending
    fails_alone_since: float | None = None  # the disk is unusable, while those of a majority are sound
    has_data_since: float | None = None  # the disk has a broker's data
    disk_health: DiskHealth | None = None
    # The result of checking the broker's files; None if they were not checked since the broker last exited.
    files: FileCheck | None = field(default_factory=FileCheck)
    damage_accepted_at: float | None = None  # when the operator last chose to boot with damaged files
    # The views of other brokers, asked directly because Redis is silent or in doubt.
    peer_views: Mapping[str, View] = field(default_factory=dict)
    # What other supervisors say of their disks, also asked directly.
    peer_disks: Mapping[str, DiskReport] = field(default_factory=dict)
    silence: Silence | None = None  # the probes of members declared lost; None if not yet made, or impossible
    host: str | None = None  # the id of the machine that this member runs on
    # The id of a committed cluster that this process has seen. It then takes no part in founding another one.
    seen_cluster_id: str | None = None
    claim_safe_until: float = 0.0  # until when our claim can be trusted without asking Redis again
    owner_moved_at: float = 0.0  # when another owner of our node name last sent a heartbeat, or was first seen
    owner_moves: int = 0  # how many of that owner's heartbeats we have seen
    stop_asked_at: float | None = None  # when this supervisor was asked to stop
    stop_signalled: bool = False  # the broker has had SIGTERM for that stop
    stop_killed: bool = False  # the broker has had SIGKILL for that stop
    busy: str | None = None  # the long action under way, if any
    wanted_stamp: str | None = None  # the stamp of what should be provisioned; None if nothing is configured
    act_failed_at: float | None = None  # when the last long action failed; None after a success
    tables_asked_at: float | None = None  # when the booting broker's Mnesia tables were last checked
    tables_check: TablesCheck | None = None  # why those tables were not loaded
    failures: int = 0  # how many long actions have failed in a row
    provision_failed_at: float | None = None
    provisioned_at: float = 0.0  # when this supervisor last provisioned; 0 if never
    streaks: Mapping[int, RuleStreak] = field(default_factory=dict)  # by rule: its attempts for a cause that remains
    hopeless_since: float = 0.0  # the broker is down, and there is neither a founding nor a member to join
    predecessor: str | None = None  # the instance that held the data directory's lock before us, and so is dead
    was_registered: bool = False  # our last write to Redis included a heartbeat
    founding: Founding = field(default_factory=Founding)
    strayed: bool = False  # the broker was seen outside the cluster that it was to join (`evidence.strayed`)
    joined_at: float = 0.0  # when a join by command last ended; 0 if never
    lease_since: float | None = None  # this instance holds the lease
    roll_calls: int = 0  # how many roll calls have begun in quick succession
    suspects: frozenset[str] = frozenset()  # the suspects that were already reported
    # How old the current operation already was at our last reading that lacked it (`evidence.operation_read_late`).
    operation_read_late_seconds: float = 0.0
    handled: frozenset[str] = frozenset()  # the steps of operations that this process has begun (`operations.step`)
    queues: QueueReport | None = None  # the last queue inspection; None if there is none, or it is outdated
    queues_at: float = 0.0  # when that inspection began
    converting_at: float = 0.0  # when a conversion or another operation run by a command was last seen; 0 if never
    members_changed_at: float = 0.0  # when the set of serving members last changed
    # The start and end of the last silence from which a member came back without a restart.
    last_silence: tuple[float, float] | None = None
    rebalanced_at: float = 0.0  # the time of the inspection on which the last rebalance was based
    missed_since: Mapping[str, float] = field(default_factory=dict)  # by member: since when the broker sees it down
    drained: bool = False  # the broker is in maintenance mode
    is_full: bool = False  # the broker is known to have reached its `connection_max`
    stop_prepared: bool = False  # the step that moves queue leaders away before the stop is done
    links: LinkView = field(default_factory=LinkView)
    faulty_since: float | None = None  # this member stalls, or has a bad link to another
    faulty_at: float = 0.0  # when that was last the case
    aside: Aside | None = None
    was_unprovisioned: bool = False  # its broker last had no stamp, and no other lease holder was seen since
    operation_watch: OperationWatch | None = None
    first_rebalanced_at: float = 0.0  # `rebalanced_at` of the first rebalance after the members changed

    def __post_init__(self) -> None:
        object.__setattr__(self, "answers", {})

    def waited(self, since: float, seconds: float) -> bool:
        """Tell whether `seconds` have passed since the time `since`.

        Every condition that waits should use this method, so that `explain` can show what it waits for.
        """
        return self.now - since >= seconds

    def but(self, **changes: Any) -> "Observation":
        """Return a copy with some fields changed, to find out what the rules would decide then."""
        return replace(self, **changes)


def once(question: Callable[[Observation], T]) -> Callable[[Observation], T]:
    """Decorate a function of an observation, so that it is computed only once for each observation.

    Many rules ask the same questions within a tick. The result is stored in the observation, and must not be changed.
    """

    @functools.wraps(question)
    def ask(o: Observation) -> T:
        if question not in (answers := o.answers):
            answers[question] = question(o)
        return answers[question]  # type: ignore[no-any-return]

    return ask


@dataclass(frozen=True, slots=True)
class Decision:
    """The outcome of a table of rules: the number of the rule that matched, its reason, and the actions in order."""

    rule: int
    reason: str
    actions: tuple[object, ...] = ()
    state: str = ""  # a word or two that `status` shows for this member
    held: Hold | None = None  # set if the member has to wait for the operator
    code: Code | None = None  # marks the decisions that other code has to recognise
    is_settled: bool = False  # the broker has finished booting, and nothing is urgent
    paused: tuple[int, ...] = ()  # the rules that match, but wait because their actions have had no effect
