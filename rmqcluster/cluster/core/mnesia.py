"""Decides which member may load Mnesia's tables after all members died at once, and some do not return. Pure.

Mnesia (RabbitMQ 3.10 to 4.2) loads a table only on a node that knows that it outlived all others, or when all are
present. Members that lost power at the same instant did not see each other stop, so two of three wait for the third for
ever (measured on 3.10.8). Yet everything that was committed under `pause_minority` is on a majority of the disks, so
every majority includes a member that was there to the end.

To find that member, each supervisor records in its marker whom its broker *missed*: the members that were down when it
last ran with a majority. A member that nobody missed has the newest data. Mnesia's own record is of no use, because it
forgets that a member stopped as soon as that member connects again (`mnesia_recover:log_mnesia_up`).
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.generations import is_current
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation, View

# Results of `why_not_load` that callers recognise.
STANDING = "RabbitMQ is stopped in it, and nothing starts it"
APART = "its Mnesia is connected to no other member"
PARTITIONED = "its Mnesia is partitioned from members that it is connected to"
AWAITS_ALL = "it stays paused until all members are present, although the partial partition has ended"
TABLES_SECONDS = 60.0  # how long the absent members are waited for
NOBODY_TO_COME_SECONDS = 10.0  # how long Mnesia is left to itself if the absent disks are known to be lost
Missed = Mapping[str, frozenset[str] | None]  # by member: whom it missed; None if that is unknown


@dataclass(frozen=True, slots=True)
class TableFacts:
    """What Mnesia reports about one member, and about the members to which it is connected."""

    members: frozenset[str] = frozenset()  # the members that have a copy of the schema
    connected: frozenset[str] = frozenset()  # the members whose Mnesia runs, this one included
    # By member: how many tables it could not load; None if unknown.
    waiting: Mapping[str, int | None] = field(default_factory=dict)
    stands: bool = False  # RabbitMQ neither runs nor boots, and does not wait for its peers in order to boot
    partitioned: bool = False  # it is connected again to members that it had taken for dead, and vice versa
    # Only while `pause_minority` has paused it. For it and each node that it reaches: the Erlang nodes to which that
    # one is connected, itself included. The set is empty if unknown.
    reaches: Mapping[str, frozenset[str]] = field(default_factory=dict)
    running: frozenset[str] = frozenset()  # those nodes in `reaches` on which RabbitMQ runs


def have_waited(o: Observation) -> bool:
    """Tell whether the booting broker's tables have waited long enough to be loaded by force.

    For a process that has not been ready yet this is always True, because the calling rule has already waited for
    `patience_seconds`. If only its application starts again, as after a pause, every check during that time must have
    had the same result.
    """
    tables_check = o.tables_check if o.tables_check is not None and o.tables_check.since >= o.broker.since else None
    return not o.broker.was_ready or (tables_check is not None and o.waited(tables_check.since, patience_seconds(o)))


def has_blank_disk(o: Observation, node: str) -> bool:
    """Tell whether `node` announces that its broker is down, and that its disk is blank, an old copy or damaged."""
    peer = evidence.others(o).get(node)
    if peer is None or peer.broker is not BrokerPhase.DOWN:
        return False
    return peer.disk in (DiskKind.BLANK, DiskKind.AMNESIC) or bool(peer.damage)


def patience_seconds(o: Observation) -> float:
    """Return how long a boot may wait for its tables. That is short if all absent disks are known to be lost."""
    others = frozenset(o.disk.marker.members if o.disk.marker is not None else ()) - {o.me}
    lost = {node for node in others if has_blank_disk(o, node)}
    present = {node for node, peer in evidence.others(o).items() if peer.broker is not BrokerPhase.DOWN}
    return NOBODY_TO_COME_SECONDS if lost and others <= lost | present else TABLES_SECONDS


def missed_now(view: View, before: tuple[str, ...] | None, *, is_confirmed: bool = False) -> tuple[str, ...] | None:
    """Return the members to record as missed in the marker: those that the broker sees down.

    A broker without a majority commits nothing, so the earlier record, `before`, then stays. A new member can be
    confirmed before it sees a majority running. It has then missed nobody, whereas None would keep all others waiting.
    """
    if view.sees_majority():
        return tuple(sorted(view.members - view.running))
    return () if before is None and is_confirmed else before


def announced_missed(o: Observation) -> frozenset[str] | None:
    """Return whom this member announces as missed, or None if that is unknown.

    From a joiner, None has to mean that it never ran with a majority (see `missed_with_joiners`). So it announces its
    record even while it cannot tell whether its disk is current, which every reader checks for itself.
    """
    return _recorded_missed(o) if o.disk.kind is DiskKind.UNCOMMITTED else missed_by(o)[o.me]


def _recorded_missed(o: Observation) -> frozenset[str] | None:
    marker = o.disk.marker
    return None if marker is None or marker.missed is None else frozenset(marker.missed)


def missed_by(o: Observation) -> Missed:
    """Return whom each member missed, according to this member's marker and the others' announcements.

    The entry is None for a disk that may be an old copy, because whom it missed since the copy is unknown.
    """
    missed_by_node = {node: peer.missed for node, peer in evidence.others(o).items()} | {o.me: _recorded_missed(o)}
    return {node: missed if is_current(o, node) else None for node, missed in missed_by_node.items()}


def missed_with_joiners(o: Observation) -> Missed:
    """Return `missed_by`, with entries for the joiners that never ran with a majority.

    Such a joiner's disk records nothing, which must not keep a majority waiting, so it counts as having missed nobody.
    Its tables may be incomplete, so it also counts as missed by this member, and never loads them first. If this member
    did not see it join, it counts as having missed itself, which leaves it out of the majority.
    """
    missed = missed_by(o)
    recorded_members = o.disk.marker.members if o.disk.marker is not None else ()
    if (own_missed := missed[o.me]) is None:
        return missed
    joiners = {
        node
        for node, peer in evidence.others(o).items()
        if peer.disk is DiskKind.UNCOMMITTED and peer.cluster_id == o.disk.cluster_id
        if peer.missed is None and is_current(o, node)
    }
    missed_by_joiners = {node: frozenset({node}.difference(recorded_members)) for node in joiners}
    return {**missed, **missed_by_joiners, o.me: own_missed | joiners}


def _could_resume(facts: TableFacts, me: str) -> bool:
    """Tell whether the paused member `me` waits for absent members that it does not need.

    Its side must be a majority whose members all reach each other and no other member, or the partition is still
    partial. RabbitMQ must run on one of them, because otherwise an absent member may have the newest tables.
    """
    side = facts.reaches.get(me, frozenset()) & facts.members
    is_closed = all(facts.reaches.get(node, frozenset()) & facts.members == side for node in side)
    return is_closed and len(facts.members) // 2 < len(side) < len(facts.members) and bool(side & facts.running)


def why_not_load(facts: TableFacts, missed: Missed, me: str) -> str:
    """Return why the member `me` may not load the tables from its own disk, or "" if it should.

    A majority must be connected and waiting. Of the members that none of them missed, the first by name loads. No
    member does if the newest disk is unknown.
    """
    if facts.stands:
        return STANDING
    if facts.partitioned:
        return PARTITIONED
    if _could_resume(facts, me):
        return AWAITS_ALL
    present = facts.connected & facts.members
    if present == {me} != facts.members:
        return APART
    if not facts.waiting.get(me):
        return "no table waits"
    counted = {node for node in present if node not in (missed.get(node) or ())}
    if me not in present or len(counted) <= len(facts.members) // 2:
        return f"a majority of {', '.join(sorted(facts.members))} is needed"
    silent = sorted(node for node in present if facts.waiting.get(node) is None or missed.get(node) is None)
    if silent:
        return f"no answer from {', '.join(silent)}"
    loaded = sorted(node for node in present if facts.waiting[node] == 0)
    if loaded:
        return f"{', '.join(loaded)} has its tables"
    outlived = {missed_node for node in present for missed_node in (missed[node] or frozenset()) & present}
    newest = sorted(present - outlived)
    if not newest:
        return f"each of {', '.join(sorted(present))} missed another at the end: the newest disk is unknown"
    return "" if newest[0] == me else f"{newest[0]} loads them"
