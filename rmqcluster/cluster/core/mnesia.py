"""Which member may load the metadata after all members died at once and some never return. Pure.

Mnesia (3.10 to 4.2) loads a table where it knows that it outlived all others that have it, or when all are there.
Members that lost power at the same instant did not see each other stop, so two of three wait for the third for
ever (measured on 3.10.8), though all that was committed under `pause_minority` is on a majority of the disks: each
majority holds a member that was there to the end.

The supervisors' own disks know which members were there to the end: Mnesia forgets that a member stopped as soon as it
is connected again (`mnesia_recover:log_mnesia_up`), long before the question arises.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.generations import is_current
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation, View

STANDING = "RabbitMQ is stopped in it, and nothing starts it"
APART = "its Mnesia is connected to no other member"
PARTITIONED = "its Mnesia is partitioned from members that it is connected to"
TABLES_SECONDS = 60.0  # how long the last member may be waited for
NOBODY_TO_COME_SECONDS = 10.0  # how long Mnesia is left to itself if no further disk can come
Missed = Mapping[str, frozenset[str] | None]  # member -> whom it missed when it last ran with a majority; None unknown


@dataclass(frozen=True, slots=True)
class TableFacts:
    """What Mnesia reports on one member and on the members it is connected to."""

    members: frozenset[str] = frozenset()  # those that have a copy of the schema
    connected: frozenset[str] = frozenset()  # members whose Mnesia runs, myself included
    waiting: Mapping[str, int | None] = field(default_factory=dict)  # member -> tables that it could not load
    stands: bool = False  # RabbitMQ neither runs nor boots, and does not wait for its peers to boot again
    partitioned: bool = False  # connected to members again that it had taken for dead, and they it


def have_waited(o: Observation) -> bool:
    """Not those of an application that only just resumes: every check until now has to have found the same."""
    tables_check = o.tables_check if o.tables_check is not None and o.tables_check.since >= o.broker.since else None
    return not o.broker.was_ready or (tables_check is not None and o.waited(tables_check.since, patience_seconds(o)))


def has_blank_disk(o: Observation, node: str) -> bool:
    """Does this member announce that its disk is without usable data, and its broker down?"""
    said = e.others(o).get(node)
    if said is None or said.broker is not BrokerPhase.DOWN:
        return False
    return said.disk in (DiskKind.BLANK, DiskKind.AMNESIC) or bool(said.damage)


def patience_seconds(o: Observation) -> float:
    """How long a boot may wait for its tables: briefly if the disks that are missing are known to be lost."""
    others = frozenset(o.disk.marker.members if o.disk.marker is not None else ()) - {o.me}
    lost = {n for n in others if has_blank_disk(o, n)}
    here = {n for n, said in e.others(o).items() if said.broker is not BrokerPhase.DOWN}
    return NOBODY_TO_COME_SECONDS if lost and others <= lost | here else TABLES_SECONDS


def missed_now(view: View, before: tuple[str, ...] | None) -> tuple[str, ...] | None:
    """What my disk remembers: whom my broker misses; without a majority it commits nothing, and `before` stays."""
    return tuple(sorted(view.members - view.running)) if view.sees_majority() else before


def missed_by(o: Observation) -> Missed:
    """What my disk and the announcements say. What a possibly old copy of a disk missed since is unknown."""
    mine = o.disk.marker.missed if o.disk.marker is not None else None
    said = {n: a.missed for n, a in e.others(o).items()} | {o.me: None if mine is None else frozenset(mine)}
    return {n: missed if is_current(o, n) else None for n, missed in said.items()}


def missed_with_joiners(o: Observation) -> Missed:
    """As `missed_by`, and I have outlived each member that I saw join and that never finished a boot.

    Its disk records nothing, which must not keep a majority waiting. Its copy may be partial, so it never loads.
    """
    missed, seen = missed_by(o), o.disk.marker.members if o.disk.marker is not None else ()
    if (mine := missed[o.me]) is None:
        return missed
    joiners = {
        node
        for node, said in e.others(o).items()
        if node in seen and said.disk is DiskKind.UNCOMMITTED and said.cluster_id == o.disk.cluster_id
        if not said.listed and is_current(o, node)
    }
    return {**missed, **dict.fromkeys(joiners, frozenset[str]()), o.me: mine | joiners}


def why_not_load(facts: TableFacts, missed: Missed, me: str) -> str:
    """Why I may not load the tables from my own disk; "" if I should. No member loads if the newest disk is unknown."""
    if facts.stands:
        return STANDING
    if facts.partitioned:
        return PARTITIONED
    present = facts.connected & facts.members
    if present == {me} != facts.members:
        return APART
    if not facts.waiting.get(me):
        return "no table waits"
    if me not in present or len(present) <= len(facts.members) // 2:
        return f"a majority of {', '.join(sorted(facts.members))} is needed"
    silent = sorted(n for n in present if facts.waiting.get(n) is None or missed.get(n) is None)
    if silent:
        return f"no answer from {', '.join(silent)}"
    loaded = sorted(n for n in present if facts.waiting[n] == 0)
    if loaded:
        return f"{', '.join(loaded)} has its tables"
    older = {away for n in present for away in (missed[n] or frozenset()) & present}
    newest = sorted(present - older)
    if not newest:
        return f"each of {', '.join(sorted(present))} missed another at the end: the newest disk is unknown"
    return "" if newest[0] == me else f"{newest[0]} loads them"
