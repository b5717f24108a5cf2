"""The result of a queue inspection (`QueueReport`), and the conclusions that decisions draw from it. Pure.

A *replica* is a voter of a quorum queue, or a replica of a stream; a classic queue lives on one node alone. A queue's
`members` are the nodes that have its replicas. Its *target* is how many replicas it should have: its own declared
number, or else the default. A queue that RabbitMQ *reconciles* has its own target for continuous membership
reconciliation, so rmqcluster adds replicas to it only when members retire or replicas are spread. A *label* names a
queue as "VHOST NAME".

One inspection cannot tell a fault from load or an election. `QueueHistory` compares successive ones for that.
"""

import functools
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import ParamSpec, TypeVar

from rmqcluster.cluster.core.queues.migration import MigrationFacts
from rmqcluster.cluster.core.queues.parts import HUNG_SECONDS, WORK_STEP, DownPart, PartKind, PartState
from rmqcluster.cluster.core.queues.plugin_data import PluginData
from rmqcluster.cluster.core.queues.temporary import StrandedQueues

METADATA_STORE = "the metadata store"  # stands for Mnesia or Khepri in a list of queues' labels
LASTING_SECONDS = 60.0  # how long evidence must last before anything destructive is advised
P = ParamSpec("P")
T = TypeVar("T")
STUCK_SECONDS = 10.0  # how long a replica may stand still, or a part of a broker be down, before that is a fault
STRANDED_SECONDS = 4.0  # how long the janitors get to remove a lost member's temporary queues
STREAM_START_SECONDS = 120.0  # how long a stream's replica may take to start; it shows no progress meanwhile
# How many starts of a replica count as a crash loop. RabbitMQ itself never gives up on a replica that takes seconds to
# crash.
CRASH_LOOP_STARTS = 3
GAP_SECONDS = 90.0  # inspections that are further apart say nothing about the time between them

ReplicaName = tuple[str, str, str]  # its virtual host, its queue's name, and its node


def cache_last(function: Callable[P, T]) -> Callable[P, T]:
    """Decorate a function so that its last result is reused while its arguments stay equal.

    Every tick asks about the same queue inspection. `lru_cache` would hash every queue at each call, whereas comparing
    tuples costs nothing if their elements are identical.
    """
    last: tuple[object, T] | None = None

    @functools.wraps(function)
    def cached(*args: P.args, **kwargs: P.kwargs) -> T:
        nonlocal last
        previous = last  # Read it only once, because another thread may replace it.
        key = (args, kwargs)
        result = previous[1] if previous is not None and previous[0] == key else function(*args, **kwargs)
        last = (key, result)
        return result

    return cached


class QueueKind(StrEnum):
    QUORUM = "quorum"
    STREAM = "stream"
    CLASSIC = "classic"


@dataclass(frozen=True, slots=True)
class QueueFacts:
    """One queue or stream, as an inspection found it.

    `online` and `caught_up` are subsets of `members`. A node that could not be asked is in neither.
    """

    vhost: str
    name: str
    kind: QueueKind
    durable: bool = True
    leader: str | None = None  # for a classic queue, the node that it lives on, even if that is down
    members: frozenset[str] = frozenset()  # the nodes that have a replica
    online: frozenset[str] = frozenset()  # members whose replica runs
    caught_up: frozenset[str] = frozenset()  # members that have reached the leader's earlier commit index
    declared_target: int | None = None  # from x-quorum-initial-group-size or x-initial-cluster-size
    reconciled: bool = False  # RabbitMQ adds its replicas itself
    messages: int = 0  # ready for delivery
    size_bytes: int = 0  # the size of all its messages
    limit: int | None = None  # x-max-length, if publishers are refused beyond it
    dead_letters: bool = False  # another queue's dead letters are routed here
    # Each replica that lags or does not answer, as its node and its position in the log.
    behind: frozenset[tuple[str, int]] = frozenset()
    # Those in `behind` that did not answer, or that lead and committed nothing.
    unresponsive: frozenset[str] = frozenset()
    stuck: frozenset[str] = frozenset()  # running members whose replica stood still over several inspections
    stays_leaderless: bool = False  # it has had no leader for LASTING_SECONDS, though most of its members run
    unacknowledged: int = 0
    auto_delete: bool = False
    mirrored: bool = False  # it is a classic queue of RabbitMQ 3 with a synchronised mirror
    on_purpose: bool = False  # the operator has marked it as needing no second copy
    # For a stream, the node and Raft index of each action that the stream coordinator awaits but that nobody
    # works on. None if that is unknown.
    lost_actions: frozenset[tuple[str, int]] | None = None
    untracked: bool = False  # the stream has had the same lost action in several inspections
    unproven: frozenset[str] = frozenset()  # members whose replica is back, but has not yet caught up or advanced
    # The ids of its replicas, or none if unknown. A queue that is declared again under the same name shares none of
    # them.
    ids: frozenset[int] = frozenset()
    is_young: bool = False  # it was declared a moment ago, and may be deleted just as soon
    incomplete: frozenset[str] = frozenset()  # members whose replica has yet to finish a large copy
    held_back: int = 0  # the dead letters and delayed retries that a quorum queue keeps from its consumers
    had_no_room: bool = False  # it was declared as classic because no further quorum queue fitted into memory
    stays_classic: bool = False  # it needs a feature of classic queues, so `convert --all` leaves it as it is

    @property
    def length(self) -> int:
        """The number of messages that count towards its `limit`."""
        return self.messages + self.held_back

    @property
    def label(self) -> str:
        """The virtual host and the name, as in "/fog tasks"."""
        return f"{self.vhost} {self.name}"

    @property
    def is_replicated(self) -> bool:
        return self.kind is not QueueKind.CLASSIC

    def is_interrupted_stream(self, running: frozenset[str]) -> bool:
        """Tell whether this is a stream whose writer, or one of whose replicas on a `running` member, is down.

        A stream without any replica on a running member does not count.
        """
        if self.kind is not QueueKind.STREAM or not self.members & running:
            return False
        return self.leader is None or not self.members & running <= self.online


@dataclass(frozen=True, slots=True)
class MemberDisk:
    """The disk of one member, measured before replicas are added."""

    spare_bytes: int  # the free space above the limit of its disk alarm
    machine: str = ""  # members on one machine may share their disk
    # The size of each replica's files, by virtual host and name.
    replica_bytes: Mapping[tuple[str, str], int] = field(default_factory=dict)
    # The same for its log, if known: the index or offset before its first entry, and the last one that is written.
    log_ranges: Mapping[tuple[str, str], tuple[int, int]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class CopyProgress:
    """How far one member is with the replicas that are being copied to it.

    The sizes include the queues that wait for their turn, and those that were finished since the member began to
    receive. They are estimates, and either may fall when a queue is worked off or a copy starts again.
    """

    copied_bytes: int
    total_bytes: int
    queues_left: int = 1  # how many queues and streams are being copied, or wait for their turn
    arriving_bytes: int = 0  # what is left of the copies that have begun, and do not hang


@dataclass(frozen=True, slots=True)
class QueueReport:
    """The result of one queue inspection.

    It has all queues except exclusive ones, the members that the queried broker lists and sees running, and whatever
    else the lease holder checks on that occasion.
    """

    queues: tuple[QueueFacts, ...] = ()
    members: frozenset[str] = frozenset()
    running: frozenset[str] = frozenset()
    drained: frozenset[str] = frozenset()  # members in maintenance, which get no leader and no new replica
    # By the name of an alarm, such as "disk rabbit@a": the bytes of free disk or of used memory, and the alarm's limit.
    room: Mapping[str, tuple[float, float]] = field(default_factory=dict)
    absent: tuple[str, ...] = ()  # queues that the definitions file declares, but that do not exist
    # The stamp of the last provisioning, and the accounts, permissions and queues that were ever provisioned and
    # still exist.
    provisioned: tuple[str, frozenset[tuple[str, str, str]]] = ("", frozenset())
    leftovers: tuple[str, ...] = ()  # the provisioned ones that are no longer configured
    other_leftovers: tuple[str, ...] = ()  # leftovers of the kinds that `provision --prune` does not remove
    drift: tuple[str, ...] = ()  # rows that differ from the definitions, and wait for the operator
    needs_provisioning: bool = False  # an exchange or a binding is missing, or the cluster's record is out of date
    backup_records: tuple[str, str] = ("", "")  # those of the last manual backup and of the backup service, as JSON
    migration: MigrationFacts | None = None
    plugin_data: PluginData = field(default_factory=PluginData)
    disks: Mapping[str, MemberDisk] = field(default_factory=dict)  # by member, if it was measured and answered
    down_parts: tuple[DownPart, ...] = ()  # the vhosts, listeners, replicas and plugins that do not work
    # By the kind of repair and the label of what was repaired: the age in seconds of each try that still counts.
    # None if the tries are unknown.
    repair_tries: Mapping[tuple[str, str], tuple[float, ...]] | None = field(default_factory=dict)
    stranded: tuple[StrandedQueues, ...] = ()  # the temporary queues that lost members have left behind
    accepted_damage: frozenset[str] = frozenset()  # members that the operator has booted with damaged files
    copied_at: float = 0.0  # when an inspection last found that a replica was added, or that a copy had advanced
    copies: Mapping[str, CopyProgress] = field(default_factory=dict)  # by receiving member, until it has everything
    receiving: frozenset[ReplicaName] = frozenset()  # the replicas whose copy has advanced lately
    # The members that cannot choose the type of a queue whose declaration names none, though a vhost needs that.
    without_type_choice: frozenset[str] = frozenset()
    # The replicas that a member has, but that their quorum queue does not list: an addition or a removal was cut short.
    unlisted: frozenset[ReplicaName] = frozenset()
    # RabbitMQ's reason for each replica that could not be added or settled, when growth was last given up.
    refusals: Mapping[ReplicaName, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Growth:
    """The queues of one kind, in one virtual host, that are to get a replica on `node`."""

    kind: QueueKind
    node: str
    vhost: str
    names: frozenset[str] = field(default_factory=frozenset)


@dataclass(frozen=True, slots=True)
class Move:
    """A planned move of one queue's leader, from the node `source` to the node `to`."""

    vhost: str
    name: str
    source: str
    to: str


def target(queue: QueueFacts, default: int = 3, members: int = 0) -> int:
    """Return how many replicas the queue should have in a cluster of so many `members`.

    A classic queue has one, and a reconciled queue keeps what it has. An AMQP client can read a stream only through a
    member that has a replica, so by default every member gets one. Without `members`, a stream's target is only what it
    needs for redundancy. The result may be more than `members`; `wanted` applies that limit.
    """
    if not queue.is_replicated:
        return 1
    if queue.reconciled:
        return max(1, len(queue.members))
    if queue.declared_target is not None:
        return queue.declared_target
    return max(default, members) if queue.kind is QueueKind.STREAM else default


def strays(report: QueueReport) -> tuple[tuple[QueueFacts, str], ...]:
    """Return each replica that is listed on a node that is no longer a member, as its queue and that node.

    An interrupted `forget` leaves these. Queues without a leader are left out, because they cannot remove a replica.
    """
    with_leader = (
        queue for queue in sorted(report.queues, key=_order) if queue.is_replicated and queue.leader is not None
    )
    return tuple((queue, node) for queue in with_leader for node in sorted(queue.members - report.members))


def replicas_on(report: QueueReport, node: str) -> tuple[str, ...]:
    """Return the labels of the queues and streams that list a replica on `node`, whether or not it is a member."""
    return tuple(
        queue.label for queue in sorted(report.queues, key=_order) if queue.is_replicated and node in queue.members
    )


@cache_last
def rebalance_moves(report: QueueReport, running: frozenset[str]) -> tuple[Move, ...]:
    """Return the moves that balance the number of quorum queue leaders on the `running` nodes; none if balanced.

    A leader moves only to a caught-up replica on a running node, so a queue with one replica stays where it is. Young
    queues are balanced last, so that no other queue moves to make up for them.
    """
    leader_counts: Counter[str | None] = Counter()
    quorum_queues = [queue for queue in sorted(report.queues, key=_order) if queue.kind is QueueKind.QUORUM]
    moves = _balance([queue for queue in quorum_queues if not queue.is_young], leader_counts, running)
    return moves + _balance([queue for queue in quorum_queues if queue.is_young], leader_counts, running)


@cache_last
def is_worth_rebalancing(report: QueueReport, running: frozenset[str]) -> bool:
    """Tell whether a rebalance would move any queue that is not young.

    Short-lived queues would otherwise call for one rebalance after another.
    """
    young = {(queue.vhost, queue.name) for queue in report.queues if queue.is_young}
    return any((move.vhost, move.name) not in young for move in rebalance_moves(report, running))


def _balance(queues: list[QueueFacts], counts: Counter[str | None], running: frozenset[str]) -> tuple[Move, ...]:
    """Return the moves that balance these queues' leaders, and add the leaders to `counts` where they end up."""
    counts.update(queue.leader for queue in queues)
    placement = {queue: queue.leader for queue in queues if queue.leader}
    changed = True
    while changed:  # This ends, because each move lowers the sum of the squared counts.
        changed = False
        for queue, source in placement.items():
            least_loaded = min(
                queue.caught_up & running - {source}, key=lambda node: (counts[node], node), default=None
            )
            if least_loaded is not None and (source not in running or counts[least_loaded] + 1 < counts[source]):
                counts[source] -= 1
                counts[least_loaded] += 1
                placement[queue] = least_loaded
                changed = True
    return tuple(
        Move(queue.vhost, queue.name, str(queue.leader), destination)
        for queue, destination in placement.items()
        if destination != queue.leader
    )


@cache_last
def all_caught_up(report: QueueReport, running: frozenset[str]) -> bool:
    """Tell whether every replicated queue has a leader, and every replica on a `running` member has caught up.

    A queue without a majority of its replicas on running members is left out, since it waits for an absent member.
    """
    with_majority = [
        queue
        for queue in report.queues
        if queue.is_replicated and len(queue.members & running) > len(queue.members) // 2
    ]
    return all(queue.leader is not None and queue.members & running <= queue.caught_up for queue in with_majority)


def critical_without(report: QueueReport, node: str, *, in_the_end: bool = False) -> tuple[str, ...]:
    """Return the labels of the queues that would have no majority of caught-up replicas without `node`.

    `METADATA_STORE` is added if the cluster itself would lose its majority. With `in_the_end`, every replica on a
    running member that is not drained counts as caught up, which gives the queues for which waiting does not help.

    A queue whose only replica is on `node` is never included; `dies_with` returns those.
    """
    labels = [queue.label for queue in sorted(report.queues, key=_order) if _needs(queue, report, node, in_the_end)]
    remaining = report.running & report.members - {node}
    if len(report.members) > 1 and node in report.members and len(remaining) <= len(report.members) // 2:
        labels.append(METADATA_STORE)
    return tuple(labels)


def lost_with(report: QueueReport, node: str) -> tuple[str, ...]:
    """Return the labels of what may be given up with the disk of `node` only if the operator consents.

    Those are the queues, and the Mnesia tables of plugins, that have no other copy.
    """
    tables = report.plugin_data.only_on(frozenset({node}))
    return (*dies_with(report, node), *(table.label for table in tables if table.in_mnesia))


def dies_with(report: QueueReport, node: str) -> tuple[str, ...]:
    """Return the labels of the queues that count as lost with `node`: durable classic queues, and single replicas.

    Every durable classic queue on `node` is included, even one that is mirrored or marked as classic on purpose.
    """
    return tuple(
        queue.label
        for queue in sorted(report.queues, key=_order)
        if (queue.members == {node} if queue.is_replicated else queue.durable and queue.leader == node)
    )


def short(report: QueueReport, default: int = 3) -> tuple[QueueFacts, ...]:
    """Return the queues that have fewer running replicas than they should have on the present members.

    An incomplete replica gives no redundancy yet.
    A stream is not short of extra replicas that it never got, because those serve its readers, not its redundancy.
    """
    member_count = len(report.members)
    replicated = (queue for queue in report.queues if queue.is_replicated)
    return tuple(
        queue
        for queue in replicated
        if len(queue.online) < len(queue.members)
        or len(queue.online - queue.incomplete) < min(target(queue, default), member_count)
    )


def leaderless(report: QueueReport) -> tuple[QueueFacts, ...]:
    """Return the quorum queues and streams that have no leader."""
    return tuple(queue for queue in report.queues if queue.is_replicated and queue.leader is None)


def stalled(report: QueueReport) -> tuple[QueueFacts, ...]:
    """Return the queues that have a leader but confirm nothing, because it or too many of its followers are stuck."""
    with_stuck_replica = (queue for queue in sorted(report.queues, key=_order) if queue.stuck)
    return tuple(
        queue
        for queue in with_stuck_replica
        if queue.leader in queue.stuck or len(queue.online - queue.stuck) <= len(queue.members) // 2
    )


def untracked_streams(report: QueueReport) -> tuple[str, ...]:
    """Return the labels of the streams with a replica or a writer that the stream coordinator has lost track of."""
    return tuple(sorted(queue.label for queue in report.queues if queue.untracked))


def _order(queue: QueueFacts) -> tuple[str, str]:
    return queue.vhost, queue.name


def _needs(queue: QueueFacts, report: QueueReport, node: str, in_the_end: bool) -> bool:
    """Tell whether the queue needs its replica on `node` for a majority. See `critical_without`."""
    if not queue.is_replicated or node not in queue.members or len(queue.members) == 1:
        return False
    voters = queue.members - report.drained if in_the_end else queue.online & queue.caught_up
    return len(voters & report.running - {node}) <= len(queue.members) // 2


def wanted(queue: QueueFacts, report: QueueReport, default: int) -> int:
    """Return the queue's target, but no more than the cluster has members, and no fewer than the replicas it has."""
    member_count = len(report.members)
    return max(min(target(queue, default, member_count), member_count), len(queue.members))


class QueueHistory:
    """Tracks since when each symptom has appeared in every inspection.

    A single inspection cannot tell a fault from load or an election, so a symptom counts only once it has lasted.
    """

    def __init__(self) -> None:
        self._since: dict[tuple[object, ...], float] = {}  # by symptom: when it was first seen
        # By the label of each replica that has not finished loading: the Erlang processes that it has had.
        self._starts: dict[str, frozenset[str]] = {}
        # The replicas that were down or stuck, by virtual host, queue and node. Each has its first position in
        # the log since it came back, or None until then.
        self._unproven: dict[ReplicaName, int | None] = {}
        self._last_at = 0.0

    def judge(self, report: QueueReport, now: float) -> QueueReport:
        """Record an inspection, and return its report with the fields filled in that depend on earlier ones.

        Those are `stuck`, `unproven`, `untracked` and `stays_leaderless` of queues, `lasting` and `is_hung` of parts,
        and `is_recent` of stranded queues. A stuck replica also stops counting as `caught_up`, and the parts of members
        that are down or drained are dropped.
        """
        # This is part of some symptoms, so that their time starts again when the members change. Elections and
        # starts take a while after that.
        membership = (report.members, report.running, report.drained)
        previous_since = self._since if now - self._last_at <= GAP_SECONDS else {}
        since: dict[tuple[object, ...], float] = {}
        usable = report.running - report.drained

        def lasts(seconds: float, *symptom: object) -> bool:
            """Record that the symptom is present now, and tell whether it has lasted for so many seconds."""
            since[symptom] = previous_since.get(symptom, now)
            return now - since[symptom] >= seconds

        def judged(queue: QueueFacts) -> QueueFacts:
            """Return the queue with those of its symptoms marked that have lasted."""
            name = (queue.vhost, queue.name)
            if len(queue.members & usable) <= len(queue.members) // 2:
                return queue  # It waits for an absent member, or is not replicated.
            lasting_actions = [
                action for action in queue.lost_actions or () if lasts(STUCK_SECONDS, name, action, membership)
            ]
            if lasting_actions:
                queue = replace(queue, untracked=True)
            if queue.leader is None:
                return replace(queue, stays_leaderless=lasts(LASTING_SECONDS, name, membership))
            stuck = {node for node, index in queue.behind if lasts(STUCK_SECONDS, name, node, index)}
            down = queue.members & usable - queue.online
            stuck |= {node for node in down if lasts(LASTING_SECONDS, name, node, membership)}
            if queue.kind is QueueKind.STREAM:
                # One that its writer cannot reach is started again and again, and so is down in between.
                starting = (queue.online | down) - queue.caught_up - {node for node, _ in queue.behind}
                stuck |= {node for node in starting if lasts(STREAM_START_SECONDS, name, node, "starting")}
            stuck = {node for node in stuck if (*name, node) not in report.receiving}
            return replace(queue, stuck=frozenset(stuck), caught_up=queue.caught_up - stuck) if stuck else queue

        starts: dict[str, frozenset[str]] = {}

        def judged_part(part: DownPart) -> DownPart:
            """Return the part with `lasting` and `is_hung` filled in."""
            is_lasting = lasts(STUCK_SECONDS, part.label, part.state)
            if part.kind is PartKind.REPLICA and part.state is PartState.STARTING:
                earlier = self._starts.get(part.label, frozenset()) if previous_since else frozenset()
                starts[part.label] = earlier if len(earlier) >= CRASH_LOOP_STARTS else earlier | {part.process}
                is_lasting = is_lasting and len(starts[part.label]) >= CRASH_LOOP_STARTS
            is_hung = part.work is not None and lasts(HUNG_SECONDS, part.label, "work", part.work // WORK_STEP)
            return replace(part, lasting=is_lasting, is_hung=is_hung)

        queues = self._with_unproven(tuple(map(judged, report.queues)))
        parts = tuple(judged_part(part) for part in report.down_parts if part.node in usable)
        stranded = tuple(
            replace(leftover, is_recent=not lasts(STRANDED_SECONDS, "stranded", leftover.node))
            for leftover in report.stranded
        )
        self._since = since
        self._starts = starts
        self._last_at = now
        return replace(report, queues=queues, down_parts=parts, stranded=stranded)

    def _with_unproven(self, queues: tuple[QueueFacts, ...]) -> tuple[QueueFacts, ...]:
        """Return the queues with `unproven` filled in: the replicas that were down, and have not advanced since.

        Under load some replicas always lag, so lagging alone is no fault. But a replica that was down has to show that
        it works again.
        """
        previous = self._unproven
        self._unproven = {}

        def judged(queue: QueueFacts) -> QueueFacts:
            positions = dict(queue.behind)
            unproven = set()
            for node in queue.members - queue.caught_up:
                replica = (queue.vhost, queue.name, node)
                if node not in queue.online or node in queue.stuck:
                    self._unproven[replica] = None
                elif replica in previous and previous[replica] in (None, positions.get(node)):
                    self._unproven[replica] = positions.get(node)
                    unproven.add(node)
            return replace(queue, unproven=frozenset(unproven)) if unproven else queue

        return tuple(judged(queue) if queue.is_replicated else queue for queue in queues)
