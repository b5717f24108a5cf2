"""A member's broker boots, serves, and is stopped only on the word of other brokers."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.mnesia import APART, STANDING
from rmqcluster.cluster.core.model import (
    Announcement,
    Disk,
    DiskKind,
    Marker,
    NameOwner,
    Observation,
    Policy,
    Purpose,
    Stage,
    TablesCheck,
    View,
)
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.records import Identity
from rmqcluster.cluster.rules.announcement import announcement, marker_due
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    ALL,
    ALONE,
    DATA,
    DOWN,
    FORGOTTEN,
    ID,
    KNOWS_ALL,
    NOW,
    OTHER_ID,
    READY,
    STARTING,
    TOGETHER,
    UNMARKED,
    A,
    B,
    C,
    broker,
    committed,
    member,
    observe,
    operation,
    says,
    serving,
    stored,
)


def test_602_takes_the_name_while_running() -> None:
    """602: a member that started without Redis takes its name from its dead predecessor."""
    store = committed(owner=NameOwner("another", 5))

    fires(602, serving(store=store, owner_moved_at=NOW - 10.0), act.TakeOwnership)


def test_604_tells_of_a_twin() -> None:
    """604: a live instance beats under this name elsewhere: said, and the broker stays."""
    fires(604, serving(store=committed(owner=NameOwner("another", 5)), owner_moved_at=NOW))


def strange(**changes: Any) -> Observation:
    """Data of another cluster than the one whose members are here."""
    return observe(replace(DATA, marker=Marker(OTHER_ID, Stage.MEMBER, 1)), store=committed(), **changes)


def unlisted(**changes: Any) -> Observation:
    """Data of this cluster, whose members no longer list this node."""
    return observe(DATA, store=committed(member(B, {B, C}), member(C, {B, C})), **changes)


def test_605_starts_again_what_does_not_resume() -> None:
    """605: a broker that stopped its application, with nothing in it to start that, is restarted, heard or not."""
    standing = replace(broker(STARTING, Purpose.DATA), was_ready=True, since=NOW - 30.0)
    seen = {"tables_check": TablesCheck(STANDING, NOW - 10.0), "tables_asked_at": NOW - 10.0}
    fires(605, observe(DATA, broker=standing, **seen, store=None), act.KillBroker)
    fires(605, observe(DATA, broker=replace(standing, purpose=Purpose.JOIN), **seen), act.KillBroker)
    fires(610, observe(DATA, broker=standing, **seen, busy="join"))
    for other in (None, TablesCheck(APART, NOW - 10.0), TablesCheck(STANDING, NOW - 40.0)):
        fires(610, observe(DATA, broker=standing, **{**seen, "tables_check": other}))
    fires(610, observe(DATA, broker=replace(standing, was_ready=False), **seen))


def test_606_stops_a_stranger_that_boots() -> None:
    """606: the brokers of another cluster say themselves that they do not know it: the boot ends, the disk stays."""
    disk = replace(DATA, marker=Marker(OTHER_ID, Stage.MEMBER, 1, members=(A, B, C)))
    booting = observe(disk, store=committed(), broker=broker(STARTING, Purpose.DATA))
    without_me = View(frozenset({B, C}), frozenset({B, C}))

    assert fires(606, replace(booting, peer_views={B: without_me, C: without_me}), act.StopBroker).held
    for said in ({}, {B: TOGETHER, C: TOGETHER}, {B: without_me, C: TOGETHER}):
        fires(610, replace(booting, peer_views=said))  # a forged or stale Redis alone stops nobody


def test_607_starts_again_what_never_gets_to_its_peers() -> None:
    """607: a boot whose Mnesia stays connected to nobody while its peers run is begun again."""
    booting = replace(broker(STARTING, Purpose.DATA), since=NOW - 130.0)
    asked = {"broker": booting, "tables_asked_at": NOW - 10.0}

    fires(607, observe(DATA, **asked, tables_check=TablesCheck(APART, NOW - 61.0), store=committed()), act.KillBroker)
    for other in (
        TablesCheck(APART, NOW - 59.0),
        None,
        TablesCheck(APART, NOW - 140.0),
        TablesCheck(STANDING, NOW - 61.0),
    ):
        fires(610, observe(DATA, **asked, tables_check=other, store=committed()))
    fires(
        610, observe(DATA, **asked, tables_check=TablesCheck(APART, NOW - 61.0), busy="load tables", store=committed())
    )
    resumes = replace(booting, was_ready=True, purpose=Purpose.JOIN)
    seen = {**asked, "broker": resumes, "tables_check": TablesCheck(APART, NOW - 61.0)}
    fires(607, observe(DATA, **seen, store=committed()), act.KillBroker)
    nobody_runs = stored(member(B, ALL, view=View(ALL, frozenset({B}))))
    fires(610, observe(DATA, **asked, tables_check=TablesCheck(APART, NOW - 61.0), store=nobody_runs))


def test_606_stops_a_forgotten_one_that_boots() -> None:
    """606: a forgotten disk would wait for members that do not wait for it; their brokers say so themselves."""
    booting = {"broker": broker(STARTING, Purpose.DATA)}
    without_me = View(frozenset({B, C}), frozenset({B, C}))

    assert fires(606, unlisted(**booting, peer_views={B: without_me, C: without_me}), act.StopBroker).held
    for said in ({}, {B: TOGETHER, C: TOGETHER}, {B: without_me, C: TOGETHER}):
        fires(610, unlisted(**booting, peer_views=said))  # announced before it joined: Redis alone stops nobody (S3)


def test_609_looks_whether_the_metadata_waits_for_ever() -> None:
    """609: a boot with data that takes a minute: is it a majority that waits for who never returns (B5)?"""
    booting = replace(broker(STARTING, Purpose.DATA), since=NOW - 61.0)

    fires(609, observe(DATA, broker=booting, store=None), act.LoadTables)
    fires(609, observe(DATA, broker=booting, tables_asked_at=NOW - 21.0), act.LoadTables)
    for waits in ({"tables_asked_at": NOW - 19.0}, {"busy": "load tables"}):
        fires(610, observe(DATA, broker=booting, **waits))
    fires(610, observe(DATA, broker=replace(booting, since=NOW - 59.0)))


def test_609_waits_briefly_when_no_other_disk_can_come() -> None:
    """609: the minute is for a member that may bring a newer disk; one that lost its disk brings none."""
    disk = replace(DATA, marker=replace(DATA.marker, members=(A, B, C)))  # type: ignore[type-var]
    booting = replace(broker(STARTING, Purpose.DATA), since=NOW - 11.0)
    starts = member(B, ALL, broker=STARTING)

    fires(609, observe(disk, broker=booting, store=stored(starts, says(C))), act.LoadTables)
    for others in (
        (starts,),
        (says(C),),
        (starts, member(C, ALL, broker=STARTING)),
        (starts, member(C, ALL, broker=DOWN)),
    ):
        fires(610, observe(disk, broker=booting, store=stored(*others)))


def test_a_joiner_announces_whom_it_missed_before_it_knows_its_disk_to_be_current() -> None:
    """Otherwise its peers would take it for one that never ran with a majority, and might load older tables."""
    marker = Marker(ID, Stage.JOINING, 1, members=(A, B, C), missed=(B,))

    def announced(marker):
        o = observe(replace(KNOWS_ALL, marker=marker), store=None)
        return announcement(o, decide(MEMBER_RULES, o), Identity(A, o.instance), (), "").missed

    assert announced(marker) == {B}
    assert announced(replace(marker, missed=None)) is None
    assert announced(replace(marker, stage=Stage.MEMBER)) is None


def test_a_member_that_is_confirmed_before_it_sees_a_majority_records_that_it_missed_nobody() -> None:
    o = serving(disk=KNOWS_ALL, view=View(ALL, frozenset({A})))

    assert (o.disk.marker.missed, marker_due(o).missed) == (None, ())


def test_609_a_member_outlives_a_joiner_that_never_ran_with_a_majority() -> None:
    """609: such a disk has no record of whom it missed. It counts for the majority, and never loads the tables."""
    marker = Marker(ID, Stage.MEMBER, 1, members=(A, B, C), missed=(), generations=((B, 3),))
    joiner = says(B, disk=DiskKind.UNCOMMITTED, broker=STARTING, cluster_id=ID, generation=3, generations=((A, 5),))

    def asked(said: Announcement, mine: Marker = marker) -> object:
        booting = broker(STARTING, Purpose.DATA, since=NOW - 61.0)
        o = observe(Disk(True, mine, 1, generation=5), broker=booting, store=stored(said))
        return fires(609, o, act.LoadTables).actions[0].missed

    assert asked(joiner) == {A: {B}, B: frozenset()}
    assert asked(replace(joiner, listed=ALL)) == {A: {B}, B: frozenset()}, "it booted, but saw no majority"
    assert asked(replace(joiner, listed=ALL, missed=frozenset({A}))) == {A: frozenset(), B: {A}}
    for unknown in ({"disk": DiskKind.DATA}, {"generation": 2}, {"cluster_id": "another"}):
        assert asked(replace(joiner, **unknown))[B] is None, unknown
    assert asked(joiner, replace(marker, members=(A, C))) == {A: {B}, B: {B}}, "it joined after my end"
    assert asked(joiner, replace(marker, missed=None)) == {A: None, B: None}


def test_609_looks_whether_a_stopped_application_resumes() -> None:
    """609: whatever it was booted for, a broker that was ready and is not any more is looked into, and again."""
    stopped = replace(broker(STARTING, Purpose.JOIN), was_ready=True, since=NOW - 16.0)

    decision = fires(609, observe(DATA, broker=stopped), act.LoadTables)
    assert decision.actions == (act.LoadTables({}),), "what has not waited for a minute was to be loaded"
    fires(609, observe(DATA, broker=replace(stopped, since=NOW - 60.0), tables_asked_at=NOW - 21.0), act.LoadTables)
    waits = {
        "broker": replace(stopped, since=NOW - 90.0),
        "tables_check": TablesCheck("no answer from rabbit@b", NOW - 60.0),
    }
    assert fires(609, observe(DATA, **waits), act.LoadTables).actions != (act.LoadTables({}),), "it waits for ever"
    fires(610, observe(DATA, broker=stopped, tables_asked_at=NOW - 19.0))
    fires(610, observe(DATA, broker=stopped, busy="join"))
    fires(610, observe(DATA, broker=replace(stopped, since=NOW - 14.0)))


def test_610_waits_for_the_boot() -> None:
    """610: a member's broker that boots is waited for, and the missing are named."""
    disk = replace(DATA, marker=replace(DATA.marker, members=(A, B, C)))  # type: ignore[type-var]
    decision = fires(610, observe(disk, broker=broker(STARTING, Purpose.DATA)))

    assert B in decision.reason


def test_620_adopts_a_cluster_made_by_hand() -> None:
    """620: data without our marker that is confirmed gets one; nothing is reset."""
    up = broker(READY, Purpose.DATA, broker_cluster_id="rabbitmq's own id")
    o = observe(UNMARKED, broker=up, view=TOGETHER, store=committed())

    assert fires(620, o, act.WriteMarker).actions[0].cluster_id == ID  # type: ignore[attr-defined]


@pytest.mark.parametrize("kind", [OperationKind.DRAIN, OperationKind.REVIVE])
def test_628_refuses_what_it_read_late(kind: OperationKind) -> None:
    """628: maintenance that was asked for before this supervisor knew of it may be from an older copy of Redis."""
    o = serving(store=committed(operation=operation(kind)), operation_read_late_seconds=10.5)

    assert fires(628, o, act.EndOperation).actions[0].outcome == "refused"  # type: ignore[attr-defined]
    fires(630, replace(o, operation_read_late_seconds=10.0), act.Perform)
    fires(640, replace(o, handled=frozenset({"op-1"})))


@pytest.mark.parametrize("kind", [OperationKind.DRAIN, OperationKind.REVIVE])
def test_630_does_what_it_was_asked(kind: OperationKind) -> None:
    """630: maintenance is carried out by its subject, once."""
    o = serving(store=committed(operation=operation(kind)))

    fires(630, o, act.Perform)
    fires(640, replace(o, handled=frozenset({"op-1"})))


def test_640_is_proven_by_a_persons_word() -> None:
    """640: a recovered member that lists only itself is a member, and so are those who join it, one after another."""
    small = replace(DATA, marker=Marker(OTHER_ID, Stage.MEMBER, 1, members=(A,)))
    two = {"view": View(frozenset({A, B}), frozenset({A, B})), "policy": Policy(size=5)}
    b = member(B, {A, B}, cluster_id=OTHER_ID)

    fires(640, serving(disk=small, view=ALONE, store=stored(epoch=1)))
    fires(640, serving(disk=small, store=stored(b), **two))
    fires(640, serving(disk=replace(DATA, marker=Marker(OTHER_ID, Stage.MEMBER, 1)), store=stored(b), **two))
    assert decide(MEMBER_RULES, serving(disk=small, store=stored(), **two)).rule != 640


def test_640_needs_a_majority_of_those_that_ever_joined() -> None:
    """640: of a cluster for four that has three members, two serve on when the third is lost."""
    joined = replace(DATA, marker=Marker(ID, Stage.MEMBER, 1, members=(A, B, C)))
    without_c = View(ALL, frozenset({A, B}))
    seen = {"view": without_c, "policy": Policy(size=4), "store": committed(member(B, ALL, view=without_c))}

    fires(640, serving(disk=joined, **seen))
    assert decide(MEMBER_RULES, serving(disk=replace(DATA, marker=Marker(ID, Stage.JOINING, 1)), **seen)).rule != 640


def test_640_is_a_member() -> None:
    """640: mutual, nothing to do."""
    fires(640, serving())


def test_643_stops_a_stranger_whom_the_peers_do_not_know() -> None:
    """643: another cluster's members, asked directly, do not list it."""
    theirs = {"cluster_id": OTHER_ID}
    store = committed(member(B, {B, C}, **theirs), member(C, {B, C}, **theirs))

    fires(643, serving(**{**FORGOTTEN, "store": store}, disk=KNOWS_ALL), act.StopBroker)


def test_644_tells_of_a_running_stranger() -> None:
    """644: a broker of another cluster that runs is held with words and not touched."""
    assert fires(644, strange(broker=broker(READY, Purpose.DATA), view=TOGETHER)).held


def test_643_stops_who_was_forgotten_while_paused() -> None:
    """643: the peers' brokers, asked directly, do not list it: no client may connect."""
    fires(643, serving(**FORGOTTEN), act.StopBroker)
    fires(643, serving(**{**FORGOTTEN, "store": None}, disk=KNOWS_ALL), act.StopBroker)


@pytest.mark.parametrize(
    "views",
    [
        {},
        {B: View(frozenset({B}), frozenset({B})), C: TOGETHER},
        {B: View(frozenset({B, C}), frozenset({B}))},
    ],
    ids=["nobody was asked", "one still lists it", "the other sees no majority"],
)
def test_643_never_on_the_word_of_redis(views: dict[str, View]) -> None:
    """643: Redis may be stale or restored: it never stops a broker with data (S3)."""
    decision = decide(MEMBER_RULES, serving(**{**FORGOTTEN, "peer_views": views}))

    assert not any(isinstance(a, act.StopBroker | act.KillBroker) for a in decision.actions)


def test_644_tells_of_a_running_forgotten_one() -> None:
    """644: a running broker that the members no longer list is held with words and not touched."""
    assert fires(644, unlisted(broker=broker(READY, Purpose.DATA), view=TOGETHER)).held


def test_646_tells_what_unmarked_data_misses() -> None:
    """646: data made by hand is adopted only when proven, and says what that takes."""
    assert "RMQCLUSTER_SIZE" in fires(646, observe(UNMARKED, broker=broker(READY, Purpose.DATA), view=ALONE)).reason


def test_650_unknown_is_not_false() -> None:
    """650: a broker that has not been heard is neither proven nor disproven."""
    fires(650, serving(view=None))


def test_690_is_not_proven_by_listing_only_itself() -> None:
    """690: a wiped broker whose disk remembers others is a member of nothing."""
    wiped = replace(DATA, marker=Marker(OTHER_ID, Stage.MEMBER, 1, members=(A, B, C)))

    fires(690, serving(disk=wiped, view=ALONE, store=stored(epoch=1)))


def test_690_local_health_proves_nothing() -> None:
    """690: the broker runs and the members do not list it: unproven, and not touched."""
    fires(690, serving(view=TOGETHER, store=committed(member(B, {B, C}, mutual=None), member(C, {B, C}, mutual=None))))
