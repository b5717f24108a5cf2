"""Decides which of the working instance's local points another host copies, and which of its own it keeps. Pure.

The copy expires points by the same rules as their source. That the source lacks a point is never enough to remove it,
so a blank or damaged source removes nothing.

A host may have points that the source has never had, as when it has worked before. Their numbers may be in use there.
So they are *set aside*, as a repository of their own, in which they go on ageing. The working host copies that
repository, and the others copy it from there.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TypeVar

from rmqcluster.backups.deciding import expiry, rules
from rmqcluster.backups.model.summary import PointSummary
from rmqcluster.cluster.core.points import PointCopy

K = TypeVar("K")
Points = Sequence[PointSummary]  # in the order of their numbers
HEARD_SECONDS = 180  # A host reports about once a minute, so one that has been silent for so long may be gone.


@dataclass(frozen=True, slots=True)
class Holdings:
    """The points of one volume."""

    points: Points = ()
    needs: Mapping[int, Collection[str]] = field(default_factory=dict)  # the names of each one's objects
    sizes: Mapping[str, int] = field(default_factory=dict)  # of the objects that are there


@dataclass(frozen=True, slots=True)
class CopyPlan:
    going: frozenset[int]  # own points, to be removed first
    wanted: tuple[int, ...]  # the source's points that this host is to have, the most urgent first
    is_cramped: bool = False  # Some points go or are not wanted only for lack of room.


def _identities(points: Points) -> set[tuple[int, float]]:
    return {(point.number, point.at.timestamp()) for point in points}


def _merged(own: Points, theirs: Points) -> Points:
    return sorted({point.number: point for point in (*own, *theirs)}.values(), key=lambda point: point.number)


def forked(own: Points, theirs: Points) -> set[int]:
    """Return the own points to set aside: those after the last common one, if the source has gone on without them."""
    common = max((number for number, _ in _identities(own) & _identities(theirs)), default=0)
    if not theirs or theirs[-1].number <= common:
        return set()
    times = {point.number: point.at for point in theirs}
    return {point.number for point in own if point.number > common or times.get(point.number, point.at) != point.at}


def plan(own: Holdings, source: Holdings, usable_bytes: int, needed: Collection[int]) -> CopyPlan:
    """Return what to remove and to copy, once nothing is `forked`. Restores need the points in `needed`.

    The own newest point stays until a later one has arrived, unless that one fits only in its place.
    """
    offered = {point.number for point in source.points}
    points = _merged(own.points, source.points)
    if not points:
        return CopyPlan(frozenset(), ())
    newest, held = points[-1], {point.number for point in own.points}
    last_held = {max(held)} if held else set()
    outlived = expiry.expired(points) - offered - {*needed} - last_held
    all_needs, sizes = {**source.needs, **own.needs}, {**own.sizes, **source.sizes}
    needs = {point.number: all_needs[point.number] for point in points if point.number not in outlived}
    for staying in ({*needed} & held | last_held, {*needed} & held):
        fixed = {name for number in (newest.number, *staying) for name in needs[number]}
        if newest.number in held or sum(sizes.get(name, 0) for name in fixed) <= usable_bytes:
            crowded = expiry.crowded_out(needs, sizes, newest, usable_bytes, staying)
            dropped = outlived | crowded
            first = {newest.number, *expiry.protected(newest)}
            wanted = sorted(offered - dropped, key=lambda number: (number in first, number), reverse=True)
            return CopyPlan(frozenset(dropped & held), tuple(wanted), bool(crowded))
    return plan(own, Holdings(), usable_bytes, needed)  # Nothing makes room for a point that cannot fit.


def leaving_aside(aside: Holdings, elapsed_seconds: float, room_bytes: int, needed: Collection[int]) -> CopyPlan:
    """Return the points that go, of some that were set aside so long ago on the running clock."""
    if not aside.points:
        return CopyPlan(frozenset(), ())
    newest = aside.points[-1]
    now = newest.running_seconds + max(0, elapsed_seconds)
    # They age as if later points had followed them. Those would have pinned any of the last few for a loss that was
    # reported late, so all of these count as pinned.
    unsettled = (point.number for point in aside.points[-rules.SEARCHED_POINTS :])
    later = replace(
        newest,
        number=newest.number + 1,
        running_seconds=now,
        pins=expiry.carried_pins(newest.pins, (), now),
        kept=(*newest.kept, *unsettled) if elapsed_seconds <= expiry.PINNED_SECONDS else (),
    )
    outlived = expiry.expired([*aside.points, later]) - {*needed}
    needs = {point.number: aside.needs[point.number] for point in aside.points if point.number not in outlived}
    crowded = expiry.crowded_out(needs, aside.sizes, later, room_bytes, needed)
    return CopyPlan(frozenset(outlived | crowded), (), bool(crowded))


def has_more(own: Points, theirs: Points) -> bool:
    """Tell whether a copy keeps points that its source lacks, and which therefore nobody copies."""
    expired = expiry.expired(_merged(own, theirs))
    return bool({point.number for point in own} - {point.number for point in theirs} - expired)


def reported(ages: Mapping[PointCopy, float]) -> PointCopy | None:
    """Return the newest copy that a host has lately reported, with what any host has said of its earlier points.

    `ages` has each other host's last report, with the seconds since then.
    """
    if not (heard := [copy for copy, seconds in ages.items() if seconds <= HEARD_SECONDS]):
        return None
    newest = max(heard, key=lambda copy: copy.number)
    sole_host = max(copy.sole_host for copy in heard)
    return replace(newest, cramped_host=max(copy.cramped_host for copy in heard), sole_host=sole_host)


def has_point(points: Points, number: int, stamp: float) -> bool:
    return (number, stamp) in _identities(points)


def ahead(own: Points, others: Mapping[K, Points], last: tuple[int, float] | None) -> K | None:
    """Return the host from which to copy before this one works, or None if none is ahead of it.

    That is one whose points continue the own ones, or include the `last` that the cluster has heard of.
    """

    def has_last(points: Points) -> bool:
        return last is not None and has_point(points, *last)

    def is_ahead(theirs: Points) -> bool:
        if not theirs or _identities(theirs[-1:]) <= _identities(own):
            return False
        return not forked(own, theirs) or (has_last(theirs) and not has_last(own))

    hosts = [host for host, theirs in others.items() if is_ahead(theirs)]
    return max(hosts, key=lambda host: (has_last(others[host]), others[host][-1].number), default=None)
