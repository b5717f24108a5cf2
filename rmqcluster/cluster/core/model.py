"""What a member knows at one moment: immutable records, no behaviour beyond named questions.

Times are seconds; `now` is monotonic and local to one process. `None` is unknown, which is never read as `False`.
Words: *member* one supervisor with its broker; *node name* `rabbit@host`; *master* the proven member that others join
through; *founder* who created the cluster; *announcement* what a supervisor publishes in Redis, with a TTL; *view*
whom a broker lists and sees running; *marker* our record on the volume; *epoch* rises with every claim and lease.
"""

import functools
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any, TypeVar

from rmqcluster.base.config.policy import JoinMode as JoinMode
from rmqcluster.base.config.policy import Policy as Policy
from rmqcluster.cluster.core.certificates import TlsState
from rmqcluster.cluster.core.disk import Disk as Disk
from rmqcluster.cluster.core.disk import DiskHealth, FileCheck
from rmqcluster.cluster.core.disk import DiskKind as DiskKind
from rmqcluster.cluster.core.disk import DiskReport as DiskReport
from rmqcluster.cluster.core.disk import Marker as Marker
from rmqcluster.cluster.core.disk import Stage as Stage
from rmqcluster.cluster.core.founding_facts import Founding
from rmqcluster.cluster.core.logins import LoginCheck
from rmqcluster.cluster.core.operations import Operation
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.core.queues.plugin_data import PluginData
from rmqcluster.cluster.core.queues.single_copies import OnlyCopies, SingleCopies
from rmqcluster.cluster.core.remarks import Blocker, Code, Hold, QueueNote
from rmqcluster.cluster.core.risks import LastBackup

T = TypeVar("T")


class BrokerPhase(StrEnum):
    DOWN = "down"
    STARTING = "starting"
    READY = "ready"
    STOPPING = "stopping"


class Purpose(StrEnum):
    """Why the broker is booted; decides what the generated configuration says."""

    FOUND = "found"
    JOIN = "join"
    DATA = "data"


@dataclass(frozen=True, slots=True)
class View:
    """Whom one broker lists as members, and whom of them it sees running."""

    members: frozenset[str]
    running: frozenset[str]
    alarms: tuple[str, ...] = ()  # "disk rabbit@a", "memory rabbit@b"

    def sees_majority(self) -> bool:
        """Does this broker see most of the members that it lists?"""
        return len(self.running & self.members) > len(self.members) // 2


@dataclass(frozen=True, slots=True)
class Announcement:
    """What one supervisor publishes about itself in Redis; it expires after the TTL."""

    node: str
    instance: str  # unique to one run of a supervisor
    disk: DiskKind
    broker: BrokerPhase
    cluster_id: str | None = None
    host: str | None = None
    version: str | None = None  # of RabbitMQ
    mutual: bool | None = None
    view: View | None = None  # what its broker lists now; None when unknown
    listed: frozenset[str] = frozenset()  # what its broker lists now or listed last (from the marker)
    epoch_high: int = 0
    management: str | None = None  # "host:port" of the broker's management API
    http: str | None = None  # "host:port" of the supervisor
    state: str = ""  # one word for people
    held: Hold | None = None
    missed: frozenset[str] | None = None  # of its marker: whom its data may have outlived; None unknown
    wanted: str | None = None  # stamp of what this member is configured to provision
    stamp: str | None = None  # stamp of what its broker carries; "" when there is none; None unknown
    origin: str = ""  # of its settings and definitions file (`cluster/core/differences.py`); empty from older releases
    covers: tuple[str, ...] = ()  # the origins that `stamp` stands for
    drained: bool = False  # in maintenance: no client, no leader
    notes: tuple[QueueNote, ...] = ()  # of the lease holder: the results of its last queue inspection
    findings: tuple[Blocker, ...] = ()  # of the lease holder: why each wiped member is not replaced yet
    whole: frozenset[str] = frozenset()  # of the lease holder: the instances when all queues were last fully replicated
    trouble: str = ""  # what keeps this supervisor from working, as text
    crash_loop: bool = False  # its trouble is that its broker exits again and again
    size: int = 0  # the RMQCLUSTER_SIZE that it is configured with; 0 unknown
    hosts: tuple[str, ...] = ()  # "node host": where each member's good disk was last seen
    inspected_seconds: int | None = None  # of the lease holder: since its last queue inspection, rounded up
    beat_sequence: int = 0  # rises with every heartbeat: if it stops, the owner is dead
    generation: int | None = None  # of its disk; None unknown
    generations: tuple[tuple[str, int], ...] = ()  # what its disk remembers of the others' disks
    flags: frozenset[str] | None = None  # RabbitMQ's feature flags that are enabled on its disk; None unknown
    restart_seconds: int | None = None  # until its frozen broker is restarted, rounded up; None: no restart is coming
    operations: frozenset[str] = frozenset()  # the kinds of operations that it knows; empty from older releases
    adopting: bool = False  # its disk waits for the operator's consent to the adoption
    tls: TlsState | None = None  # None without TLS
    answers: bool | None = None  # does its ready broker answer its supervisor? None unknown
    single_copies: SingleCopies | None = None  # of the lease holder. No note: older releases would be degraded by it
    plugin_data: PluginData | None = None  # of the lease holder, likewise
    seen_cluster_id: str | None = None  # a committed cluster that it has met, unless it has a member's data
    cannot_boot: bool = False  # its broker cannot run with a member's data, which it moves aside if it is replaced
    only_copies: tuple[OnlyCopies, ...] = ()  # of the lease holder, for each member that `replace` accepts
    damage: str = ""  # the evidence that its files are damaged
    accepted_damage: bool = False  # the operator has lately booted it with damaged files
    disk_health: DiskHealth | None = None
    stuck_queues: tuple[str, ...] = ()  # of the lease holder: the labels of the first few
    last_backup: LastBackup | None = None  # of the lease holder; also None if there was none
    logins: tuple[LoginCheck, ...] | None = None  # empty if the check is off; None from older releases

    @property
    def has_identity(self) -> bool:
        """Is there data behind this announcement that a founding must not ignore?"""
        return self.disk in (DiskKind.DATA, DiskKind.UNMARKED, DiskKind.AMNESIC, DiskKind.RENAMED)


@dataclass(frozen=True, slots=True)
class Claim:
    """The right to found, for a limited time."""

    cluster_id: str
    node: str
    instance: str
    epoch: int


@dataclass(frozen=True, slots=True)
class Record:
    """The committed cluster. Redis's copy may be lost or stale; a majority of the disks outranks it."""

    cluster_id: str
    epoch: int
    founder: str


@dataclass(frozen=True, slots=True)
class Lease:
    """The right to act for the cluster, for a limited time."""

    node: str
    instance: str
    epoch: int


@dataclass(frozen=True, slots=True)
class NameOwner:
    """Who uses a node name: the instance, and the last heartbeat sequence that it wrote."""

    instance: str
    sequence: int


@dataclass(frozen=True, slots=True)
class ChangeNote:
    """Names a planned change that is under way. It only postpones a rebalance, so it may be lost."""

    text: str
    node: str = ""  # the member that is being restarted now
    command: str = ""  # set by one that may run within another change, to recognise its own note


@dataclass(frozen=True, slots=True)
class StoreView:
    """One reading of everything that Redis holds under the prefix."""

    members: frozenset[str] = frozenset()
    master: str | None = None
    record: Record | None = None
    claim: Claim | None = None
    lease: Lease | None = None
    operation: Operation | None = None
    operation_left_seconds: float = 0.0  # until its deadline
    operation_age_seconds: float = 0.0  # since it was requested, only by the clock of Redis
    owner: NameOwner | None = None  # of my own node name
    announcements: Mapping[str, Announcement] = field(default_factory=dict)
    strangers: frozenset[str] = frozenset()  # nodes that announce themselves with another cookie's signature, or none
    record_is_foreign: bool = False  # there is one, which was not written with our cookie
    heartbeats: Mapping[str, float] = field(default_factory=dict)  # node -> seconds the heartbeat still lives
    generations: Mapping[str, int] = field(default_factory=dict)  # node -> the highest generation of its disk: a hint
    epoch: int = 0
    roll_call_seconds: float = 0.0  # how long ago the oldest roll call of an empty store began
    written: Mapping[str, float] = field(default_factory=dict)  # node -> its last write, by the clock of Redis
    went_back_epoch: int | None = None  # Redis went back lately; nothing disruptive begins up to this epoch
    paused: str | None = None
    next_expiry_seconds: float | None = None  # the soonest end of a heartbeat, claim or lease that was read
    at: float = 0.0  # monotonic time at which the reading was asked for
    warnings: tuple[str, ...] = ()
    change: ChangeNote | None = None
    schedulers: int | None = None  # that a stack's `up` has deployed


@dataclass(frozen=True, slots=True)
class Exit:
    """How the broker process last ended, with the broker's own reason if it gave one."""

    status: int | None
    reason: str
    configuration: bool = False  # will fail the same way until a file changes
    at: float = 0.0
    damage: str = ""  # which of its own files a boot could not make sense of


@dataclass(frozen=True, slots=True)
class BrokerState:
    """This member's own broker process, as its supervisor sees it."""

    phase: BrokerPhase = BrokerPhase.DOWN
    since: float = 0.0
    purpose: Purpose | None = None
    target: str | None = None  # the member that a joiner boots against
    cluster_id: str | None = None  # the cluster or founding that this boot is meant for
    exits: tuple[Exit, ...] = ()  # unexpected exits, oldest first; cleared once a boot has lasted for a minute
    version: str | None = None
    stamp: str | None = None  # provisioning stamp found in the broker; "" when there is none; None unknown
    broker_cluster_id: str | None = None  # RabbitMQ's own id of the cluster
    covers: tuple[str, ...] = ()  # the origins that `stamp` stands for
    was_ready: bool = False  # this boot was up before: what starts again now has stopped its application
    waits_for: str = ""  # what a starting broker says it waits for
    was_killed: bool = False  # a process that waits for its disk outlives SIGKILL
    progressed_at: float = 0.0  # when it last wrote a new kind of line while it was starting
    was_starved: bool = False  # it was lately refused a file: no space, inode, quota or descriptor


@dataclass(frozen=True, slots=True)
class TablesCheck:
    """What the checks of my broker's Mnesia tables find, and since when every check finds the same."""

    why_not: str
    since: float


@dataclass(frozen=True, slots=True)
class Silence:
    """What members that are taken for lost answer to direct requests, in rounds without a gap."""

    asked: frozenset[str]
    since: float  # when the first round without any answer was asked
    at: float  # when the last round was asked
    answers: tuple[str, ...] = ()  # what answered in the last round, as text


class _Answered:
    """What was asked about a record already; no field of it."""

    __slots__ = ("answers",)
    answers: dict[object, Any]


@dataclass(frozen=True, slots=True)
class Observation(_Answered):
    """Everything that one decision may depend on."""

    now: float
    policy: Policy
    me: str
    instance: str
    started_at: float
    disk: Disk
    broker: BrokerState
    store: StoreView | None  # None: not one timely reading so far, or the last is older than allowed
    store_since: float = 0.0  # since when the store has been continuously in its state (readable, or None)
    steady_since: float | None = None  # start of the present run of timely replies without a gap
    store_trouble: str = ""
    store_fix: str = ""
    store_refused: bool = False  # Redis answers, but not to us: a wrong password or missing permission
    view: View | None = None  # whom my own broker lists; None unknown
    probe_failed: bool = False  # the last request to my own broker got no answer
    frozen_since: float | None = None  # since when every tick has found my broker frozen
    smaller_side_since: float | None = None  # the same of my broker on the smaller side of a partition
    unchecked_since: float | None = None
    fails_alone_since: float | None = None  # the same of my disk being unusable while a majority's are sound
    disk_health: DiskHealth | None = None
    files: FileCheck | None = field(default_factory=FileCheck)  # None: not checked since the broker's exit
    damage_accepted_at: float | None = None  # when the operator last chose to boot with my files as they are
    peer_views: Mapping[str, View] = field(default_factory=dict)  # asked of peers directly, when Redis is silent
    peer_disks: Mapping[str, DiskReport] = field(default_factory=dict)  # the same of their supervisors
    silence: Silence | None = None  # of the members that the operator gave up; None: not asked yet, or not possible
    host: str | None = None
    seen_cluster_id: str | None = None  # a committed id this process has met; it takes no part in a founding beside one
    claim_safe_until: float = 0.0  # until when my claim can be trusted without asking Redis again
    owner_moved_at: float = 0.0  # when the owner of my name last sent a heartbeat, or was first seen
    owner_moves: int = 0  # how many heartbeats it has sent while I watched
    stop_asked_at: float | None = None
    stop_signalled: bool = False
    stop_killed: bool = False
    busy: str | None = None  # the long action under way, if any
    wanted_stamp: str | None = None  # hash of what should be provisioned; None when nothing is configured
    act_failed_at: float | None = None  # when the last long action failed; None after a success
    tables_asked_at: float | None = None  # when it was last checked whether the tables of my booting broker wait
    tables_check: TablesCheck | None = None  # what the checks of my starting broker find
    failures: int = 0  # how many failed in a row
    provision_failed_at: float | None = None
    hopeless_since: float = 0.0  # since when no node founds or can be joined, and my broker is down
    predecessor: str | None = None  # the instance that held the data directory's lock before; proven dead
    was_registered: bool = False  # my last write carried a heartbeat
    founding: Founding = field(default_factory=Founding)
    strayed: bool = False  # this disk's broker was seen up outside the cluster it was to join (evidence.strayed)
    lease_since: float | None = None  # since when my lease has been mine
    roll_calls: int = 0  # how many began in quick succession
    suspects: frozenset[str] = frozenset()  # members already reported as running without a heartbeat
    operation_read_late_seconds: float = 0.0  # how old the current one already was at my last reading without it
    handled: frozenset[str] = frozenset()  # operations that this process has begun to carry out
    queues: QueueReport | None = None  # the result of the last queue inspection; None: none yet, or out of date
    queues_at: float = 0.0
    converting_at: float = 0.0  # when a conversion, or the step of a migration, was last seen; 0: never
    members_changed_at: float = 0.0  # when the registered, live and serving members last changed
    last_silence: tuple[float, float] | None = None  # from when until when a member was unheard, without a restart
    rebalanced_at: float = 0.0
    missed_since: Mapping[str, float] = field(default_factory=dict)  # members that my broker misses, since when
    drained: bool = False
    is_full: bool = False  # my broker is known to have reached its `connection_max`
    stop_prepared: bool = False  # leaders were moved away, or an attempt was made

    def __post_init__(self) -> None:
        object.__setattr__(self, "answers", {})

    def waited(self, since: float, seconds: float) -> bool:
        """Have so many seconds passed since `since`? Every condition that waits asks here, so `explain` can show it."""
        return self.now - since >= seconds

    def but(self, **changes: Any) -> "Observation":
        """The same with other facts, to see what would follow from them."""
        return replace(self, **changes)


def once(question: Callable[[Observation], T]) -> Callable[[Observation], T]:
    """Answers a question about an observation once: the rules ask the same again and again."""

    @functools.wraps(question)
    def ask(o: Observation) -> T:
        if question not in (answers := o.answers):
            answers[question] = question(o)
        return answers[question]  # type: ignore[no-any-return]

    return ask


@dataclass(frozen=True, slots=True)
class Decision:
    """What to do now, by which rule, and why; `actions` are carried out in order."""

    rule: int
    reason: str
    actions: tuple[object, ...] = ()
    state: str = ""  # one word for status
    held: Hold | None = None  # when the operator must decide
    code: Code | None = None
