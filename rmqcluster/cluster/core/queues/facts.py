"""Queues and their replicas as one inspection found them, and the questions that decisions ask about them. Pure.

A *replica* is a voter of a quorum queue or a replica of a stream; a classic queue lives on one node alone. The
*target* of a queue is how many replicas it should have: its own declared number, else the default. A queue that
RabbitMQ reconciles itself (its own target for continuous membership reconciliation) is never grown here.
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

METADATA_STORE = "the metadata store"
LASTING_SECONDS = 60.0  # how long evidence must last before anything destructive is advised
P = ParamSpec("P")
T = TypeVar("T")
STUCK_SECONDS = 10.0
STRANDED_SECONDS = 4.0  # what the janitors get to remove a lost member's temporary queues
STREAM_START_SECONDS = 120.0  # a stream's replica shows no progress while it starts
CRASH_LOOP_STARTS = 3  # RabbitMQ never gives up on a replica that takes seconds to crash
GAP_SECONDS = 90.0  # inspections further apart say nothing about the time between them


def cache_last(function: Callable[P, T]) -> Callable[P, T]:
    """Reuses the last result while the arguments stay the same: every tick asks about the same queue inspection.

    `lru_cache` would hash every queue at each call, whereas tuples compare identical elements at no cost.
    """
    last: tuple[object, T] | None = None

    @functools.wraps(function)
    def cached(*args: P.args, **kwargs: P.kwargs) -> T:
        nonlocal last
        known, key = last, (args, kwargs)  # read once: other threads call it too
        result = known[1] if known is not None and known[0] == key else function(*args, **kwargs)
        last = (key, result)
        return result

    return cached


class QueueKind(StrEnum):
    QUORUM = "quorum"
    STREAM = "stream"
    CLASSIC = "classic"


@dataclass(frozen=True, slots=True)
class QueueFacts:
    """One queue. `online` and `caught_up` are subsets of `members`; a node that could not be asked is in neither."""

    vhost: str
    name: str
    kind: QueueKind
    durable: bool = True
    leader: str | None = None  # of a classic queue: the node it lives on, up or down
    members: frozenset[str] = frozenset()
    online: frozenset[str] = frozenset()  # members whose replica runs
    caught_up: frozenset[str] = frozenset()  # members that have reached the leader's earlier commit index
    declared_target: int | None = None  # x-quorum-initial-group-size, x-initial-cluster-size
    reconciled: bool = False  # RabbitMQ grows it itself
    messages: int = 0  # ready for delivery
    size_bytes: int = 0  # of all its messages
    limit: int | None = None  # x-max-length, if publishers are refused beyond it
    dead_letters: bool = False  # another queue's dead letters are routed here
    behind: frozenset[tuple[str, int]] = frozenset()  # replicas that lag or do not answer, each with its position
    unresponsive: frozenset[str] = frozenset()  # those of them that did not answer, or as leader committed nothing
    stuck: frozenset[str] = frozenset()  # replicas on running members that stood still over several inspections
    stays_leaderless: bool = False  # for LASTING_SECONDS, though a majority of its members runs
    unacknowledged: int = 0
    auto_delete: bool = False
    mirrored: bool = False  # a classic queue of RabbitMQ 3 with a synchronised mirror
    on_purpose: bool = False  # the operator has marked it as needing no second copy
    # Node and Raft index of each action that the stream coordinator awaits and nobody works on. None: not known.
    lost_actions: frozenset[tuple[str, int]] | None = None
    untracked: bool = False  # the same lost action was in several inspections
    unproven: frozenset[str] = frozenset()  # replicas that are back, and have not yet caught up or advanced
    ids: frozenset[int] = frozenset()  # a queue that is declared again under its name shares none. Empty: unknown
    is_young: bool = False  # it was declared a moment ago, and may be gone as soon

    @property
    def label(self) -> str:
        """`/fog tasks`."""
        return f"{self.vhost} {self.name}"

    @property
    def is_replicated(self) -> bool:
        return self.kind is not QueueKind.CLASSIC

    def is_interrupted_stream(self, running: frozenset[str]) -> bool:
        """Is it a stream whose writer or replica is missing on the `running` members?"""
        if self.kind is not QueueKind.STREAM or not self.members & running:
            return False
        return self.leader is None or not self.members & running <= self.online


@dataclass(frozen=True, slots=True)
class MemberDisk:
    """The disk of one member, measured before replicas are added."""

    spare_bytes: int  # what is free above the limit of its alarm
    machine: str = ""  # members on one machine may share their disk
    replica_bytes: Mapping[tuple[str, str], int] = field(default_factory=dict)  # by virtual host and name


@dataclass(frozen=True, slots=True)
class QueueReport:
    """All queues but exclusive ones, and the members that the queried broker lists and sees running."""

    queues: tuple[QueueFacts, ...] = ()
    members: frozenset[str] = frozenset()
    running: frozenset[str] = frozenset()
    drained: frozenset[str] = frozenset()  # in maintenance: they get no leader and no new replica
    room: Mapping[str, tuple[float, float]] = field(default_factory=dict)  # "disk rabbit@a": bytes free, and the limit
    absent: tuple[str, ...] = ()  # queues that the definitions file declares and that do not exist
    # The stamp of the last provisioning; accounts, permissions and queues that were ever provisioned and still exist.
    provisioned: tuple[str, frozenset[tuple[str, str, str]]] = ("", frozenset())
    leftovers: tuple[str, ...] = ()  # those of them that are no longer configured
    other_leftovers: tuple[str, ...] = ()  # of the kinds that `provision --prune` does not remove
    drift: tuple[str, ...] = ()  # rows that are not as the definitions say, and wait for the operator
    needs_provisioning: bool = False  # an exchange or a binding is missing, or the cluster's record is out of date
    backup_at: float | None = None  # Unix time of the last backup; None if there was none
    migration: MigrationFacts | None = None
    plugin_data: PluginData = field(default_factory=PluginData)
    disks: Mapping[str, MemberDisk] = field(default_factory=dict)  # of the members that were measured and answered
    down_parts: tuple[DownPart, ...] = ()
    # By kind of repair and label of what it was for: the age in seconds of each try that still counts. None: unknown.
    repair_tries: Mapping[tuple[str, str], tuple[float, ...]] | None = field(default_factory=dict)
    stranded: tuple[StrandedQueues, ...] = ()
    accepted_damage: frozenset[str] = frozenset()  # members that the operator has booted with damaged files


@dataclass(frozen=True, slots=True)
class Growth:
    """Replicas to add on one node, in one virtual host."""

    kind: QueueKind
    node: str
    vhost: str
    names: frozenset[str] = field(default_factory=frozenset)


@dataclass(frozen=True, slots=True)
class Move:
    """A leader to move."""

    vhost: str
    name: str
    source: str
    to: str


def target(queue: QueueFacts, default: int = 3, members: int = 0) -> int:
    """How many replicas it should have among so many `members`; for a queue that is not replicated, what it has.

    An AMQP client can read a stream only through a member that has a replica, so by default all get one.
    """
    if not queue.is_replicated:
        return 1
    if queue.reconciled:
        return max(1, len(queue.members))
    if queue.declared_target is not None:
        return queue.declared_target
    return max(default, members) if queue.kind is QueueKind.STREAM else default


def strays(report: QueueReport) -> tuple[tuple[QueueFacts, str], ...]:
    """Replicas on nodes that are no longer members of the cluster: what an interrupted forget leaves.

    A queue without a leader cannot remove any.
    """
    able = (q for q in sorted(report.queues, key=_order) if q.is_replicated and q.leader is not None)
    return tuple((q, node) for q in able for node in sorted(q.members - report.members))


def replicas_on(report: QueueReport, node: str) -> tuple[str, ...]:
    """The queues and streams that list a replica on `node`, member or not."""
    return tuple(q.label for q in sorted(report.queues, key=_order) if q.is_replicated and node in q.members)


@cache_last
def rebalance_moves(report: QueueReport, running: frozenset[str]) -> tuple[Move, ...]:
    """Leader moves that balance the number of quorum queue leaders on `running` nodes; () when they are balanced.

    A leader moves only to a caught-up replica on a running node, so a queue with one replica stays where it is and
    does not count towards its node's movable load. No other queue moves to make up for young ones.
    """
    counts: Counter[str | None] = Counter()
    quorum = [q for q in sorted(report.queues, key=_order) if q.kind is QueueKind.QUORUM]
    moves = _balance([q for q in quorum if not q.is_young], counts, running)
    return moves + _balance([q for q in quorum if q.is_young], counts, running)


@cache_last
def is_worth_rebalancing(report: QueueReport, running: frozenset[str]) -> bool:
    """Would a queue move that is not young? Short-lived ones would call for one rebalance after another."""
    young = {(q.vhost, q.name) for q in report.queues if q.is_young}
    return any((move.vhost, move.name) not in young for move in rebalance_moves(report, running))


def _balance(queues: list[QueueFacts], counts: Counter[str | None], running: frozenset[str]) -> tuple[Move, ...]:
    """Adds the leaders of these queues to `counts`, where the returned moves put them."""
    counts.update(q.leader for q in queues)
    at = {q: q.leader for q in queues if q.leader}
    changed = True
    while changed:  # each move makes the sum of squares smaller, so this ends
        changed = False
        for queue, source in at.items():
            choice = min(queue.caught_up & running - {source}, key=lambda n: (counts[n], n), default=None)
            if choice is not None and (source not in running or counts[choice] + 1 < counts[source]):
                counts[source] -= 1
                counts[choice] += 1
                at[queue] = choice
                changed = True
    return tuple(Move(q.vhost, q.name, str(q.leader), to) for q, to in at.items() if to != q.leader)


@cache_last
def all_caught_up(report: QueueReport, running: frozenset[str]) -> bool:
    """Does every queue have a leader, and has every replica on a running member caught up with it?

    A queue without a majority of its replicas on running members is left out: it waits for an absent one.
    """
    able = [q for q in report.queues if q.is_replicated and len(q.members & running) > len(q.members) // 2]
    return all(q.leader is not None and q.members & running <= q.caught_up for q in able)


def critical_without(report: QueueReport, node: str, *, in_the_end: bool = False) -> tuple[str, ...]:
    """Queues that would have no majority of voters on other, caught-up members without `node`.

    `in_the_end`: those that would have none even if every replica on a running member had caught up.
    A queue whose only replica is on `node` is not among them: waiting does not help it (`dies_with` names it).
    """
    found = [q.label for q in sorted(report.queues, key=_order) if _needs(q, report, node, in_the_end)]
    left = report.running & report.members - {node}
    if len(report.members) > 1 and node in report.members and len(left) <= len(report.members) // 2:
        found.append(METADATA_STORE)
    return tuple(found)


def lost_with(report: QueueReport, node: str) -> tuple[str, ...]:
    """What may not be given up with the disk of `node` without consent: queues, and the Mnesia tables of plugins."""
    tables = report.plugin_data.only_on(frozenset({node}))
    return (*dies_with(report, node), *(table.label for table in tables if table.in_mnesia))


def dies_with(report: QueueReport, node: str) -> tuple[str, ...]:
    """The queues that are lost with the disk of `node`: durable classic queues on it, and sole replicas."""
    return tuple(
        queue.label
        for queue in sorted(report.queues, key=_order)
        if (queue.members == {node} if queue.is_replicated else queue.durable and queue.leader == node)
    )


def short(report: QueueReport, default: int = 3) -> tuple[QueueFacts, ...]:
    """Queues with fewer running replicas than they should have on the present members.

    A stream is not short of further replicas that it never got: they serve its readers, not its redundancy.
    """
    size, replicated = len(report.members), (q for q in report.queues if q.is_replicated)
    return tuple(q for q in replicated if len(q.online) < max(min(target(q, default), size), len(q.members)))


def leaderless(report: QueueReport) -> tuple[QueueFacts, ...]:
    return tuple(q for q in report.queues if q.is_replicated and q.leader is None)


def stalled(report: QueueReport) -> tuple[QueueFacts, ...]:
    """Queues that have a leader and confirm nothing: it is stuck, or too many of its followers are."""
    stuck = (q for q in sorted(report.queues, key=_order) if q.stuck)
    return tuple(q for q in stuck if q.leader in q.stuck or len(q.online - q.stuck) <= len(q.members) // 2)


def untracked_streams(report: QueueReport) -> tuple[str, ...]:
    """Names the streams with a replica or a writer that the stream coordinator has lost track of."""
    return tuple(sorted(queue.label for queue in report.queues if queue.untracked))


def _order(queue: QueueFacts) -> tuple[str, str]:
    return queue.vhost, queue.name


def _needs(queue: QueueFacts, report: QueueReport, node: str, in_the_end: bool) -> bool:
    if not queue.is_replicated or node not in queue.members or len(queue.members) == 1:
        return False
    there = queue.members - report.drained if in_the_end else queue.online & queue.caught_up
    return len(there & report.running - {node}) <= len(queue.members) // 2


def wanted(queue: QueueFacts, report: QueueReport, default: int) -> int:
    """Its target, limited by the number of members; existing replicas are never too many."""
    members = len(report.members)
    return max(min(target(queue, default, members), members), len(queue.members))


class QueueHistory:
    """Since when each symptom is in every inspection. A single one cannot tell it from load or an election."""

    def __init__(self) -> None:
        self._since: dict[tuple[object, ...], float] = {}
        self._starts: dict[str, frozenset[str]] = {}  # the processes of each replica that has not finished loading
        self._unproven: dict[tuple[str, str, str], int | None] = {}  # each with its first position since it was down
        self._last_at = 0.0

    def judge(self, report: QueueReport, now: float) -> QueueReport:
        """The report with `stuck`, `unproven`, `untracked`, `stays_leaderless` and `lasting` filled in."""
        nodes = (report.members, report.running, report.drained)  # after a change, elections and starts take time
        before = self._since if now - self._last_at <= GAP_SECONDS else {}
        since: dict[tuple[object, ...], float] = {}
        usable = report.running - report.drained

        def lasts(seconds: float, *symptom: object) -> bool:
            since[symptom] = before.get(symptom, now)
            return now - since[symptom] >= seconds

        def judged(queue: QueueFacts) -> QueueFacts:
            name = (queue.vhost, queue.name)
            if len(queue.members & usable) <= len(queue.members) // 2:
                return queue  # it waits for an absent member, or is not replicated
            lasting = [action for action in queue.lost_actions or () if lasts(STUCK_SECONDS, name, action, nodes)]
            if lasting:
                queue = replace(queue, untracked=True)
            if queue.leader is None:
                return replace(queue, stays_leaderless=lasts(LASTING_SECONDS, name, nodes))
            stuck = {node for node, index in queue.behind if lasts(STUCK_SECONDS, name, node, index)}
            down = queue.members & usable - queue.online
            stuck |= {node for node in down if lasts(LASTING_SECONDS, name, node, nodes)}
            if queue.kind is QueueKind.STREAM:
                starting = queue.online - queue.caught_up - {node for node, _ in queue.behind}
                stuck |= {node for node in starting if lasts(STREAM_START_SECONDS, name, node, "starting")}
            return replace(queue, stuck=frozenset(stuck), caught_up=queue.caught_up - stuck) if stuck else queue

        starts: dict[str, frozenset[str]] = {}

        def judged_part(part: DownPart) -> DownPart:
            lasting = lasts(STUCK_SECONDS, part.label, part.state)
            if part.kind is PartKind.REPLICA and part.state is PartState.STARTING:
                earlier = self._starts.get(part.label, frozenset()) if before else frozenset()
                starts[part.label] = earlier if len(earlier) >= CRASH_LOOP_STARTS else earlier | {part.process}
                lasting = lasting and len(starts[part.label]) >= CRASH_LOOP_STARTS
            is_hung = part.work is not None and lasts(HUNG_SECONDS, part.label, "work", part.work // WORK_STEP)
            return replace(part, lasting=lasting, is_hung=is_hung)

        queues = self._with_unproven(tuple(map(judged, report.queues)))
        parts = tuple(judged_part(part) for part in report.down_parts if part.node in usable)
        stranded = tuple(
            replace(left, is_recent=not lasts(STRANDED_SECONDS, "stranded", left.node)) for left in report.stranded
        )
        self._since, self._starts, self._last_at = since, starts, now
        return replace(report, queues=queues, down_parts=parts, stranded=stranded)

    def _with_unproven(self, queues: tuple[QueueFacts, ...]) -> tuple[QueueFacts, ...]:
        """Under load some replicas always lag. One that was down has to show that it works."""
        before = self._unproven
        self._unproven = {}

        def judged(queue: QueueFacts) -> QueueFacts:
            positions = dict(queue.behind)
            unproven = set()
            for node in queue.members - queue.caught_up:
                replica = (queue.vhost, queue.name, node)
                if node not in queue.online or node in queue.stuck:
                    self._unproven[replica] = None
                elif replica in before and before[replica] in (None, positions.get(node)):
                    self._unproven[replica] = positions.get(node)
                    unproven.add(node)
            return replace(queue, unproven=frozenset(unproven)) if unproven else queue

        return tuple(judged(queue) if queue.is_replicated else queue for queue in queues)
