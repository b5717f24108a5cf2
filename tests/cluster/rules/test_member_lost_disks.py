"""A member whose disk is gone, or is an old copy: it is replaced without a loss, or held."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.base.config.policy import Policy
from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core import generations
from rmqcluster.cluster.core.model import BrokerPhase, Disk, DiskKind, DiskReport, Exit, Marker, Purpose, Stage, View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.remarks import Blocker, BlockerKind
from rmqcluster.cluster.rules.announcement import announced_disk
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    AMNESIC,
    BLANK,
    DATA,
    FOUNDING,
    HALF_JOINED,
    ID,
    JOINING,
    KNOWS_ALL,
    LEASE_OF_B,
    NOW,
    OTHER_ID,
    READY,
    STARTING,
    A,
    B,
    C,
    broker,
    committed,
    joinable,
    member,
    observe,
    operation,
    replaced,
    says,
    serving,
    stored,
)

OLD = replace(DATA, generation=5, went_back=True)


def test_232_goes_on_with_an_old_disk() -> None:
    """232: the operator gave the newer disk up: this one counts on above all that is remembered of it."""
    store = stored(operation=operation(OperationKind.ACCEPT), generations={A: 90})
    o = observe(replace(OLD, marker=replace(DATA.marker, generations=((A, 80),))), store=store)  # type: ignore[type-var]

    assert fires(232, o, act.RaiseGeneration, act.EndOperation).actions[0] == act.RaiseGeneration(91)


def test_450_replaces_an_old_copy_like_a_lost_disk() -> None:
    """450, 235, 240: a disk that went back in time takes every step of one that is gone (S4)."""
    fires(235, replaced(OLD, ready=False))
    fires(450, replaced(OLD), act.StartBroker)
    for_the_operator = committed(member(B, findings=(f"{A} its disk was last on h",)), member(C), lease=LEASE_OF_B)
    assert fires(240, observe(OLD, store=committed())).held is None
    assert "replace rabbit@a" in str(fires(240, observe(OLD, store=for_the_operator)).held)
    assert "accept rabbit@a" in str(fires(240, observe(OLD, store=stored(member(B, mutual=None)))).held)
    assert fires(240, observe(OLD, store=None)).held is None


def test_450_joins_when_its_old_self_is_forgotten() -> None:
    """450: nobody lists it, and the replacement is its own: it joins as a new member (S4)."""
    fires(450, replaced(AMNESIC), act.StartBroker)
    fires(450, replaced(BLANK), act.StartBroker)


@pytest.mark.parametrize("disk", [AMNESIC, BLANK])
def test_235_waits_until_the_coordinator_says_so(disk: Any) -> None:
    """235: nobody lists it, but its replicas may not be taken off yet: it waits for the record to say ready."""
    fires(235, replaced(disk, ready=False))


def test_235_waits_when_it_was_forgotten_before() -> None:
    """235: also who joins by a turn of its own boots only when the monitor has read that nothing lists it."""
    o = replaced(AMNESIC)
    assert o.store is not None

    fires(235, replace(o, store=replace(o.store, operation=operation(OperationKind.JOIN))))


@pytest.mark.parametrize("disk", [AMNESIC, BLANK])
def test_235_waits_until_it_is_forgotten(disk: Any) -> None:
    """235: before it boots its old membership is forgotten: one word of somebody who still lists it keeps it down."""
    store = committed(operation=operation(OperationKind.REPLACE))

    fires(235, observe(disk, store=store))


def test_443_holds_when_another_one_took_its_place() -> None:
    """443: forgotten, its data gone, and as many members as expected without it: one more would be too many."""
    others = {B, C, "rabbit@d"}
    full = committed(*(member(n, others) for n in others), members=frozenset(others))

    assert "NO PLACE" in str(fires(443, observe(AMNESIC, store=full)).held)


def test_444_a_forgotten_member_waits_while_its_join_could_cost_the_majority():
    view = View(frozenset({B, C, "rabbit@d"}), frozenset({B, C}))
    store = committed(*(replace(member(node, view.members), view=view) for node in (B, C)), members=view.running)

    assert "rabbit@d is down" in str(fires(444, observe(AMNESIC, store=store, policy=Policy(size=5))).held)

    reports_blocker = replace(member(C, view.members, findings=(f"{A} waits for replicas",)), view=view)
    lists_it = member(C)
    for peer in (reports_blocker, lists_it):
        hindered = replace(store, announcements={**store.announcements, C: peer})
        fires(240, observe(AMNESIC, store=hindered, policy=Policy(size=5)))


def test_445_joins_when_it_was_forgotten_before() -> None:
    """445: a member without its data whom nobody lists any more requests its turn to join: there is nothing to lose."""
    o = replaced(AMNESIC)
    assert o.store is not None
    o = replace(o, store=replace(o.store, operation=None))

    fires(445, o, act.StartOperation)
    fires(450, replace(o, store=replace(o.store, operation=operation(OperationKind.JOIN, ready=True))), act.StartBroker)


@pytest.mark.parametrize("disk", [BLANK, AMNESIC, OLD])
def test_an_admitted_node_that_has_lost_its_disk_again_does_not_boot(disk: Disk) -> None:
    granted = operation(OperationKind.JOIN, ready=True)

    assert decide(MEMBER_RULES, observe(disk, store=committed(operation=granted))).rule in (240, 250)
    replaced = observe(disk, store=committed(operation=replace(granted, kind=OperationKind.REPLACE)))
    assert decide(MEMBER_RULES, replaced).rule in (240, 250)
    growing = observe(disk, store=committed(operation=replace(granted, grower=B)))
    assert decide(MEMBER_RULES, growing).rule in (240, 250)


def test_240_holds_a_member_without_its_data() -> None:
    """240: the marker says member and the data is gone: held, with or without Redis."""
    assert fires(240, observe(AMNESIC)).held
    assert fires(240, observe(AMNESIC, store=None)).held


def test_240_says_what_the_monitor_found() -> None:
    """240: for an operator only what needs one: what passes by itself is waited for."""
    for_a_person = committed(member(B, findings=(f"{A} its disk was last on h",)), member(C), lease=LEASE_OF_B)
    by_itself = committed(member(B, findings=(f"{A} waits for replicas",)), member(C), lease=LEASE_OF_B)

    assert "replace rabbit@a" in str(fires(240, observe(AMNESIC, store=for_a_person)).held)
    assert fires(240, observe(AMNESIC, store=by_itself)).held is None


@pytest.mark.parametrize("disk", [BLANK, replace(HALF_JOINED, marker=Marker(OTHER_ID, Stage.JOINING, 1))])
def test_250_holds_a_blank_disk_under_a_listed_name(disk: Any) -> None:
    """250: members list the name and this disk never met their cluster: nothing boots."""
    fires(250, observe(disk, store=committed()))


def test_250_leaves_a_killed_join_alone() -> None:
    """250: a join into that very cluster which was killed half way left only a name, no data: it joins again."""
    fires(
        450, observe(HALF_JOINED, store=committed(operation=operation(OperationKind.JOIN, ready=True))), act.StartBroker
    )


def test_250_waits_while_a_queue_lists_its_name() -> None:
    """250: no member lists it, but the monitor found replicas of its old self: it asks for no join (S4)."""
    found = joinable(None, findings=(f"{A} waits for other replicas",))

    fires(250, observe(store=found))


@pytest.mark.parametrize("o", [observe(HALF_JOINED), observe(JOINING, strayed=True)], ids=["blank", "strayed"])
def test_250_asks_for_no_join_while_the_monitor_is_about_to_replace_it(o):
    """The refusal would count as a failure, after which the monitor puts the replacement off."""
    nothing_blocks = member(B, findings=(Blocker(A, kind=BlockerKind.NOTHING),))

    fires(250, o.but(store=committed(nothing_blocks, member(C))))
    fires(445, o.but(store=committed()), act.StartOperation)
    assert announced_disk(o) is DiskKind.BLANK


def test_250_takes_an_old_marker_for_no_interrupted_join():
    store = committed(member(B, generations=((A, 60),)), member(C))

    fires(250, observe(replace(HALF_JOINED, generation=59), store=store))
    fires(445, observe(replace(HALF_JOINED, generation=60), store=store), act.StartOperation)


@pytest.mark.parametrize("disk", [BLANK, AMNESIC, OLD])
def test_450_a_member_that_is_held_does_not_keep_a_forgotten_name_listed(disk):
    o = replaced(disk)
    held = member("rabbit@d", broker=BrokerPhase.DOWN, mutual=None, view=None)

    def beside(peer):
        return o.but(store=replace(o.store, announcements={**o.store.announcements, peer.node: peer}))

    fires(450, beside(held), act.StartBroker)
    for listing in (replace(held, broker=READY), replace(held, cluster_id=OTHER_ID)):
        assert decide(MEMBER_RULES, beside(listing)).rule in (240, 250)


def test_240_offers_no_return_to_a_copy_from_before_its_join_had_ended():
    hold = fires(240, observe(replace(JOINING, generation=1, went_back=True))).held

    assert "OLD DISK" in hold.what
    assert "accept" not in hold.do
    assert "accept" in fires(240, observe(OLD)).held.do
    assert "accept" in fires(240, observe(replace(OLD, marker=None))).held.do


def test_240_the_advice_to_keep_the_newer_disk_names_the_members_to_stop():
    down = {"broker": BrokerPhase.DOWN, "mutual": None, "view": None}
    copies = [member(node, **down, disk=DiskKind.AMNESIC, generation=5) for node in (A, B)]
    newer = member(C, **down, generation=60, generations=((A, 60), (B, 60)))
    joined_since = member("rabbit@d", **down)

    alone = fires(240, observe(OLD, store=stored(*copies, newer))).held.do
    beside = fires(240, observe(OLD, store=stored(*copies, newer, joined_since))).held.do

    assert f"to keep the newer data: rmqcluster recover --from {C}" in alone
    assert f"stop rabbit@d, whose data is given up too, and then: rmqcluster recover --from {C}" in beside


def test_255_holds_a_founding_under_a_listed_name() -> None:
    """255: a wiped member that founded something meanwhile is still a wiped member: nothing boots."""
    disk = replace(FOUNDING, marker=Marker(OTHER_ID, Stage.FOUNDING, 1))

    fires(255, observe(disk, store=committed()))


def test_255_holds_a_joiner_of_another_founding_only_once_its_data_has_failed_to_boot() -> None:
    """255: it may have arrived in the cluster that lists it, so that is tried first."""
    o = observe(replace(JOINING, marker=Marker(OTHER_ID, Stage.JOINING, 1)), store=committed())
    crash = Exit(1, "inconsistent_cluster", False, NOW - 100.0)
    crashing = o.but(broker=replace(o.broker, exits=(crash,) * 3))
    unconfirmed = committed(member(B, mutual=None), member(C, mutual=None))

    for rule, outside in ((250, o.but(strayed=True)), (255, crashing)):
        fires(rule, outside)
        assert announced_disk(outside) is DiskKind.BLANK
    fires(370, o, act.Leave, act.StartBroker)
    for other in (
        crashing.but(disk=JOINING),
        crashing.but(store=unconfirmed),
        o.but(broker=replace(o.broker, exits=(crash,) * 2)),
        o.but(broker=replace(o.broker, exits=(replace(crash, configuration=True),) * 3)),
    ):
        assert decide(MEMBER_RULES, other).rule != 255


@pytest.mark.parametrize(
    ("disk", "store", "told"),
    [
        (replace(FOUNDING, marker=Marker(OTHER_ID, Stage.FOUNDING, 1)), committed(), DiskKind.BLANK),
        (replace(FOUNDING, marker=Marker(OTHER_ID, Stage.FOUNDING, 1)), stored(), DiskKind.UNCOMMITTED),
        (FOUNDING, committed(), DiskKind.UNCOMMITTED),
        (replace(JOINING, marker=Marker(OTHER_ID, Stage.JOINING, 1)), committed(), DiskKind.UNCOMMITTED),
        (DATA, committed(), DiskKind.DATA),
    ],
    ids=["listed elsewhere", "listed by nobody", "the founding of this cluster", "a joiner", "a member"],
)
def test_255_is_announced_as_blank(disk: Any, store: Any, told: DiskKind) -> None:
    """255: the holder replaces who is held like that, and only that: any other disk may be the one that is listed."""
    assert announced_disk(observe(disk, store=store)) is told


def test_280_holds_a_disk_that_redis_alone_remembers_newer() -> None:
    """280: an old copy would outvote who knows more; the other disks, once they serve, outrank Redis."""
    disk, hint = replace(KNOWS_ALL, generation=5), {"generations": {A: 6}}
    knows = {"mutual": None, "generations": ((A, 5),)}

    assert "accept rabbit@a" in str(fires(280, observe(disk, store=stored(**hint))).held)
    fires(280, observe(disk, store=stored(member(B, **knows), **hint)))
    both = stored(member(B, **knows), member(C, **knows), **hint)
    fires(280, observe(disk, store=replace(both, heartbeats={B: 10.0})))
    fires(340, observe(disk, store=replace(both, heartbeats={B: 10.0, C: 10.0})), act.StartBroker)
    fires(340, observe(replace(disk, generation=6), store=stored(**hint)), act.StartBroker)
    fires(340, observe(replace(disk, generation=None), store=stored(**hint)), act.StartBroker)


def test_335_boots_what_was_restored_on_purpose() -> None:
    """335: all disks are older than Redis remembers: they start, and the reason says what it cost."""
    old, hints = replace(KNOWS_ALL, generation=5), {A: 50, B: 50, C: 50}
    b, c = (says(n, disk=DiskKind.AMNESIC, cluster_id=ID, generation=5, generations=((A, 7),)) for n in (B, C))

    restored = fires(335, observe(old, store=stored(b, c, generations=hints)), act.StartBroker)
    assert "restored from an older copy" in restored.reason
    joiner = observe(replace(JOINING, generation=5), store=stored(b, c, generations=hints))
    assert decide(MEMBER_RULES, joiner).rule != 335
    for heard in ((), (b,), (b, says(C))):
        fires(280, observe(old, store=stored(*heard, generations=hints)))


@pytest.mark.parametrize("disk", [DiskKind.BLANK, DiskKind.UNCOMMITTED])
def test_a_copy_from_a_join_does_not_complete_a_restore_of_all_volumes(disk):
    b, c = (says(n, disk=DiskKind.AMNESIC, cluster_id=ID, generation=5) for n in (B, C))
    o = observe(replace(KNOWS_ALL, generation=5), store=stored(b, c, generations=dict.fromkeys((A, B, C), 50)))

    assert generations.all_restored(o)
    assert not generations.all_restored(o.but(store=replace(o.store, announcements={B: b, C: replace(c, disk=disk)})))


@pytest.mark.parametrize("disk", [JOINING, FOUNDING])
def test_the_word_of_redis_gives_up_a_copy_from_a_join_but_not_a_members_disk(disk):
    store = committed(says(B), generations={A: 50})
    of_another_cluster = replace(store, record=replace(store.record, cluster_id=OTHER_ID))
    early = observe(replace(disk, generation=5), store=store)

    assert generations.went_back(early)
    assert not generations.went_back(early.but(disk=replace(disk, generation=50)))
    assert not generations.went_back(early.but(store=of_another_cluster))
    assert not generations.went_back(early.but(disk=replace(DATA, generation=5)))
    given_up = replace(early.disk, went_back=True, marker=replace(disk.marker, generations=((A, 50),)))
    assert "Redis remembers 50" in decide(MEMBER_RULES, early.but(disk=given_up)).reason
    assert dict(generations.memory(early.but(disk=replace(early.disk, went_back=True))))[A] == 50


def test_280_takes_no_old_copy_for_a_witness() -> None:
    """280: four of five are restored, and agree with each other."""
    five = (A, B, C, "rabbit@d", "rabbit@e")
    disk = Disk(True, Marker(ID, Stage.MEMBER, 1, members=five), 1, 5)
    copies = (says(n, cluster_id=ID, generation=5, generations=((A, 5),)) for n in five[1:4])

    fires(280, observe(disk, store=stored(*copies, generations=dict.fromkeys(five, 50))))


def test_240_offers_nothing_destructive_while_a_majority_boots() -> None:
    booting = (member(n, broker=STARTING, mutual=None, view=None) for n in (B, C))

    assert fires(240, observe(OLD, store=stored(*booting))).held is None


def test_505_stops_an_old_copy_that_is_found_late() -> None:
    """505: Redis was silent at first; the peers' supervisors, asked directly, stop it, never Redis alone (S3)."""
    said = {B: DiskReport(ID, 3, ((A, 6),))}
    for phase in (STARTING, READY):
        o = serving(disk=OLD, broker=broker(phase, Purpose.DATA), peer_disks=said)
        assert "remember 6" in fires(505, o, act.StopBroker).reason
        for others in ({}, {B: DiskReport(ID, 3, ((A, 5),))}, {B: DiskReport(OTHER_ID, 3, ((A, 6),))}):
            assert decide(MEMBER_RULES, replace(o, peer_disks=others)).rule in (610, 640)


@pytest.mark.parametrize("disk", [BLANK, AMNESIC, OLD])
def test_450_gives_a_replaced_member_its_place_back_although_the_cluster_has_outgrown_its_size(disk):
    others = {B, C, "rabbit@d", "rabbit@e"}
    peers = [member(node, others) for node in others]
    grown = committed(*peers, members=frozenset(others), operation=operation(OperationKind.REPLACE, ready=True))

    fires(450, observe(disk, store=grown), act.StartBroker)
