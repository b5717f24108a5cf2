"""A counter on each disk tells an old copy from the disk itself, and never calls a good disk old."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import generations as g
from rmqcluster.cluster.core.model import (
    BrokerPhase,
    Disk,
    DiskKind,
    DiskReport,
    Marker,
    Observation,
    Stage,
    StoreView,
    View,
)
from rmqcluster.cluster.rules.announcement import announced_id
from rmqcluster.cluster.rules.lost_disks import was_never_committed
from tests.support.builders.rule_builder import (
    ALL,
    BLANK,
    ID,
    NOW,
    OTHER_ID,
    A,
    B,
    C,
    committed,
    member,
    observe,
    says,
    serving,
    stored,
)

Counters = tuple[tuple[str, int], ...]


def disk(generation: int | None, *remembers: tuple[str, int]) -> Disk:
    return Disk(True, Marker(ID, Stage.MEMBER, 1, members=(A, B, C), generations=remembers), 1, generation)


def booting(node: str, generation: int | None, *remembers: tuple[str, int], **changes: Any) -> Any:
    """A member whose broker is down, with its data."""
    known = {"disk": DiskKind.DATA, "cluster_id": ID, "generation": generation, "generations": remembers}
    return says(node, **{**known, **changes})


def seen(generation: int | None, *announced: Any, hints: dict[str, int] | None = None, **changes: Any) -> Observation:
    """A member whose broker is down, with this counter on its disk."""
    return observe(disk(generation), store=stored(*announced, generations=hints or {}), **changes)


PEER = {"store": None, "peer_disks": {B: DiskReport(ID, 3, ((A, 9),))}}
STALE_JOIN = Disk(True, Marker(OTHER_ID, Stage.JOINING, 1), 1, 8)
ALL_RESTORED = seen(8, booting(B, 3, (A, 10)), booting(C, 3), hints=dict.fromkeys(ALL, 50))
WENT_BACK = {
    "a peer announces that it remembers more": (seen(8, booting(B, 3, (A, 9))), True),
    "one of two remembers more": (seen(8, booting(B, 3, (A, 7)), booting(C, 3, (A, 9))), True),
    "a peer answers so, Redis is silent": (observe(disk(8), **PEER), True),
    "its own marker remembers that it was told so": (observe(disk(8, (A, 9))), True),
    "all remember it as it is": (seen(9, booting(B, 3, (A, 9))), False),
    "it has counted on since": (seen(10, booting(B, 3, (A, 9))), False),
    "no counter is unknown": (seen(None, booting(B, 3, (A, 9))), False),
    "nobody is heard": (seen(8), False),
    "another cluster's member of that name": (seen(8, booting(B, 3, (A, 9), cluster_id=OTHER_ID)), False),
    "a joiner's, whose name is listed by members of another cluster than it was to join": (
        observe(STALE_JOIN, store=stored(booting(B, 3, (A, 9), listed=ALL))),
        True,
    ),
    "a joiner's, whom nobody there lists": (observe(STALE_JOIN, store=stored(booting(B, 3, (A, 9)))), False),
    "Redis alone": (seen(8, hints={A: 9}), False),
    "no data, no old copy": (replace(observe(BLANK), store=stored(booting(B, 3, (A, 9)))), False),
    "a majority is older than Redis knows": (seen(8, booting(B, 3, (A, 9)), hints={A: 50, B: 50}), True),
    "all are older than Redis knows": (ALL_RESTORED, False),
    "one other is older than Redis knows": (seen(8, booting(B, 3, (A, 9)), hints={A: 8, B: 50}), True),
}


@pytest.mark.parametrize(("o", "expected"), WENT_BACK.values(), ids=WENT_BACK)
def test_a_disk_behind_another_disks_memory_went_back(o: Observation, expected: bool) -> None:
    """S4: known, and by a disk of the same cluster; where all went back together it was done on purpose."""
    assert g.went_back(o) is expected
    assert (replace(o.disk, went_back=g.went_back(o)).kind is DiskKind.AMNESIC) is expected


JOINING = replace(disk(8), marker=Marker(ID, Stage.JOINING, 1, members=(A, B, C)))
WAITING = [says(n, disk=DiskKind.UNCOMMITTED, cluster_id=ID, broker=BrokerPhase.DOWN, mutual=None) for n in (B, C)]
ENDED = {
    "all expected members are heard, none has data": (stored(*WAITING), True),
    "one is not heard: it may have the proof": (stored(WAITING[0]), False),
    "a member has data": (stored(WAITING[0], member(C)), False),
    "a member has lost its data": (stored(WAITING[0], says(C, disk=DiskKind.AMNESIC)), False),
    "the record says that it was": (committed(*WAITING), False),
    "Redis is silent": (None, False),
}


@pytest.mark.parametrize(("store", "expected"), ENDED.values(), ids=ENDED)
def test_a_founding_is_over_only_when_nobody_could_know_better(store: StoreView | None, expected: bool) -> None:
    """An old copy of a joiner's disk is held like a member's until it is known that nothing was committed."""
    assert was_never_committed(observe(JOINING, store=store)) is expected
    assert not was_never_committed(observe(disk(8), store=store))


def test_an_old_copy_of_a_joiner_proves_no_commit() -> None:
    """S1: others take the id that a lost member's disk announces for that of a committed cluster."""
    assert announced_id(observe(replace(JOINING, went_back=True))) is None
    assert announced_id(observe(JOINING)) == ID
    assert announced_id(observe(replace(disk(8), went_back=True))) == ID


AT_BOOT = {
    "compared": (seen(9, booting(B, 3, (A, 9))), False, 10),
    "compared only with Redis, which may be as old": (seen(9, hints={A: 9}), False, None),
    "the only member, compared with Redis": (
        seen(9, hints={A: 7}).but(disk=Disk(True, Marker(ID, Stage.MEMBER, 1, members=(A,)), 1, 9)),
        False,
        10,
    ),
    "nobody was heard": (seen(9), False, None),
    "no counter": (seen(None, booting(B, 3, (A, 9))), False, None),
    "behind Redis": (seen(8, hints={A: 9}), False, None),
    "restored on purpose": (ALL_RESTORED, False, 50 + g.NEW_DISK_STEP),
    "the first disk of a name": (observe(BLANK), True, 1),
    "a new disk of a known name": (
        replace(observe(), store=committed(generations={A: 40})),
        True,
        40 + g.NEW_DISK_STEP,
    ),
    "a new disk, the members remember more": (
        replace(observe(), store=committed(member(B, generations=((A, 50),)), generations={A: 40})),
        True,
        50 + g.NEW_DISK_STEP,
    ),
    "a disk of another cluster than the one whose members remember its name": (
        observe(STALE_JOIN, store=stored(booting(B, 3, (A, 50)))),
        True,
        50 + g.NEW_DISK_STEP,
    ),
    "joins again with the same disk": (seen(9, booting(B, 3, (A, 9))), True, 10),
}


@pytest.mark.parametrize(("o", "new_disk", "expected"), AT_BOOT.values(), ids=AT_BOOT)
def test_a_boot_is_counted_once_it_was_compared(o: Observation, new_disk: bool, expected: int | None) -> None:
    """An old copy that hears nobody does not catch up; what is remembered of its name never condemns a new disk."""
    assert g.at_boot(o, new_disk) == expected


def running(generation: int | None, *announced: Any, **changes: Any) -> Observation:
    return serving(disk=disk(generation), store=committed(*announced, **changes))


KNOWS = {"generation": 3, "generations": ((A, 9),)}
RUNNING = {
    "a minute has passed": (running(9, member(B, **KNOWS)), NOW - 60.0, 69),
    "my broker misses a member": (running(9, member(B, **KNOWS)).but(view=View(ALL, ALL - {C})), NOW - 5.0, 10),
    "a member's heartbeat is late": (running(9, member(B, **KNOWS), heartbeats={B: 10.0, C: 8.0}), NOW - 5.0, 10),
    "a member is drained": (running(9, member(B, **KNOWS), member(C, drained=True)), NOW - 5.0, 10),
    "a member has just returned": (running(9, member(B, **KNOWS)).but(members_changed_at=NOW), NOW - 5.0, 10),
    "not yet": (running(9, member(B, **KNOWS)), NOW - 59.0, None),
    "no counter, all who run are heard": (running(None, member(B), member(C)), NOW - 59.0, 1),
    "no counter, others remember one": (running(None, member(B, **KNOWS), member(C)), NOW - 59.0, 10),
    "no counter, somebody is not heard": (running(None, member(B)), NOW - 60.0, None),
    "Redis remembers more, the disks do not": (running(9, member(B), member(C), generations={A: 70}), NOW - 59.0, 71),
    "Redis remembers more, a disk is not heard": (running(9, member(B), generations={A: 70}), NOW - 60.0, None),
    "just tried": (running(None, member(B), member(C)), NOW - 4.0, None),
    "an old copy": (serving(disk=replace(disk(8), went_back=True)), NOW - 60.0, None),
}


@pytest.mark.parametrize(("o", "counted_at", "expected"), RUNNING.values(), ids=RUNNING)
def test_the_minutes_of_a_broker_are_counted(o: Observation, counted_at: float, expected: int | None) -> None:
    """Every minute, or heartbeat while a member is away; a disk without a counter gets one once it was compared."""
    assert g.while_running(o, counted_at) == expected


def test_the_highest_generation_heard_is_remembered() -> None:
    """Of each other member of my cluster, asked directly or not, and never a lower one again."""
    others = booting(B, 3), booting(C, 9, cluster_id=OTHER_ID)
    o = observe(disk(8, (B, 5), ("rabbit@gone", 2)), store=stored(*others), peer_disks={C: DiskReport(ID, 4)})

    assert g.memory(o) == ((B, 5), (C, 4), ("rabbit@gone", 2))


def test_what_made_a_disk_old_is_remembered_on_it() -> None:
    """The peer that knew may be gone at the next start: the copy itself says then that it is one."""
    o = seen(8, booting(B, 3, (A, 9)))
    o = replace(o, disk=replace(o.disk, went_back=True))
    marker = replace(o.disk.marker, generations=g.memory(o))  # type: ignore[type-var]

    assert g.went_back(replace(o, store=None, disk=Disk(True, marker, 1, 8)))


@pytest.mark.parametrize(("generation", "counts"), [(9, True), (None, False), (8, False)])
def test_an_unproven_disk_is_not_counted_for_a_majority(generation: int | None, counts: bool) -> None:
    """Two disks of three outrank Redis, if each is known to be as new as it was."""
    others = booting(B, generation, (C, 4)), booting(C, 4, (B, 9))
    o = observe(store=stored(*others))

    assert e.majority_cluster_id(o) == (ID if counts else None)


@pytest.mark.parametrize(("ids", "winner"), [((ID, OTHER_ID, OTHER_ID), OTHER_ID), ((ID, OTHER_ID), None)])
def test_most_of_the_mutual_members_decide_the_id(ids: tuple[str, ...], winner: str | None) -> None:
    """Neither the first name nor the first id does; where two clusters are named equally often, nobody is foreign."""
    names = (B, C, "rabbit@d")
    o = observe(store=stored(*(member(n, cluster_id=one) for n, one in zip(names, ids, strict=False))))

    assert e.majority_cluster_id(o) == winner


def test_views_do_not_matter_to_an_old_copy() -> None:
    """A broker that runs on an old copy sees everybody, and its disk still went back."""
    o = serving(disk=disk(8), store=committed(member(B, generations=((A, 9),))), view=View(ALL, ALL))

    assert g.went_back(o)
