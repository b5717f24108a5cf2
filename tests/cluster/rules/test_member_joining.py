"""A joiner waits until both sides list each other, and is emptied only when nobody counts on it."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.model import DiskKind, JoinMode, Marker, NameOwner, Policy, Purpose, Stage, View
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    ALONE,
    DOWN,
    ID,
    JOINING,
    NOW,
    OTHER_ID,
    POLICY,
    READY,
    STARTING,
    TOGETHER,
    A,
    B,
    C,
    broker,
    committed,
    joinable,
    joiner,
    member,
    observe,
    says,
    stored,
)


def test_570_kills_who_was_misled() -> None:
    """570: the cluster that exists is another one, and its members do not list this joiner."""
    disk = replace(JOINING, marker=Marker(OTHER_ID, Stage.JOINING, 1))

    fires(570, joiner(STARTING, disk=disk, store=joinable()), act.KillBroker)


@pytest.mark.parametrize(
    ("founder", "recorded", "is_kept"),
    [
        pytest.param({}, (A, B, C), True, id="the founder has not recorded it yet"),
        pytest.param({}, (A, C), False, id="it never met the founder"),
        pytest.param({"disk": DiskKind.DATA}, (A, B, C), False, id="a member's list counts"),
        pytest.param({"cluster_id": OTHER_ID}, (A, B, C), False, id="that founder is of the abandoned founding"),
    ],
)
def test_a_joiner_keeps_data_that_an_unconfirmed_founder_may_need(founder, recorded, is_kept):
    disk = replace(JOINING, marker=Marker(OTHER_ID, Stage.JOINING, 1, members=recorded))
    booting = says(B, disk=DiskKind.UNCOMMITTED, broker=STARTING, cluster_id=ID, listed=frozenset({B, C}))
    store = stored(replace(booting, **founder), record=committed().record)

    assert (decide(MEMBER_RULES, joiner(READY, disk=disk, store=store)).rule != 570) == is_kept
    assert (decide(MEMBER_RULES, observe(disk, store=store)).rule == 370) == is_kept


def test_an_unrecorded_joiner_boots_with_its_data_while_members_wait_for_their_majority():
    booting = member(B, (B, C), broker=STARTING, view=None, mutual=None)

    def rule(*peers):
        return decide(MEMBER_RULES, observe(JOINING, store=committed(*peers), started_at=NOW - 100.0)).rule

    assert rule(booting) == 370
    assert rule(replace(booting, broker=DOWN)) != 370
    running = member(C, (B, C), mutual=None, view=View(frozenset({B, C}), frozenset({C})))
    assert rule(booting, running) != 370, "a running broker does not list it"


def test_570_kills_who_waits_for_a_founder_that_has_given_up():
    """A member lists its name, but for the disk that it has lost."""
    disk = replace(JOINING, marker=Marker(OTHER_ID, Stage.JOINING, 1))
    gave_up = stored(says(B, broker=DOWN), member(C, mutual=None))
    runs = stored(says(B, broker=STARTING), member(C, mutual=None))

    fires(570, joiner(STARTING, disk=disk, store=gave_up), act.KillBroker)
    assert decide(MEMBER_RULES, joiner(STARTING, disk=disk, store=runs)).actions == ()
    assert decide(MEMBER_RULES, joiner(READY, disk=disk, store=gave_up)).actions == ()


def test_575_kills_who_joins_nothing() -> None:
    """575: claim gone, no record, no list: there is nothing to join."""
    fires(575, joiner(STARTING, store=stored(says(B))), act.KillBroker)


def test_575_spares_a_member_of_a_seen_cluster() -> None:
    """575: a cluster whose record was read once is not nothing because Redis was emptied."""
    fires(610, joiner(STARTING, store=stored(says(B)), seen_cluster_id=ID))


def test_577_kills_a_first_boot_whose_name_was_taken() -> None:
    taken = {"store": committed(owner=NameOwner("twin", 5)), "owner_moved_at": NOW}
    first_boot = joiner(STARTING, **taken)

    fires(577, first_boot, act.KillBroker)
    fires(602, first_boot.but(predecessor="twin"), act.TakeOwnership)
    for spared in ({"was_ready": True}, {"purpose": Purpose.DATA}, {"phase": READY}):
        assert decide(MEMBER_RULES, first_boot.but(broker=replace(first_boot.broker, **spared))).rule != 577


def test_580_turns_to_the_new_target() -> None:
    """580: the master moved while the joiner boots: it boots again against the new one."""
    fires(580, joiner(STARTING, store=committed(master=C)), act.KillBroker)


def test_583_ends_a_join_that_takes_too_long() -> None:
    """583: a joiner whose broker never gets in ends with its broker's words."""
    state = broker(STARTING, Purpose.JOIN, target=B, cluster_id=ID, since=NOW - 181.0, waits_for="discovery")

    assert "discovery" in fires(583, joiner(STARTING, broker=state), act.KillBroker, act.ExitProcess).reason


def test_583_spares_a_join_for_as_long_as_it_makes_progress():
    def booting(seconds, silent_seconds):
        state = broker(STARTING, Purpose.JOIN, target=B, cluster_id=ID, since=NOW - seconds)
        return joiner(STARTING, broker=replace(state, progressed_at=NOW - silent_seconds))

    assert decide(MEMBER_RULES, booting(500, 100)).actions == ()
    assert "the members list it" in fires(583, booting(500, 181), act.KillBroker, act.ExitProcess).reason
    assert decide(MEMBER_RULES, booting(2400, 1)).actions == ()
    fires(583, booting(2400, 181), act.KillBroker, act.ExitProcess)


def test_585_one_long_act_at_a_time() -> None:
    """585: while the join command runs nothing is judged."""
    fires(585, joiner(READY, view=ALONE, busy="join"))


def test_586_waits_after_a_failed_command() -> None:
    """586: a join by command that failed is tried again after a heartbeat, not at once."""
    mode = replace(POLICY, join=JoinMode.RABBITMQCTL)

    fires(586, joiner(READY, view=ALONE, policy=mode, act_failed_at=NOW - 4.0))
    fires(587, joiner(READY, view=ALONE, policy=mode, act_failed_at=NOW - 5.0), act.JoinByCommand)


def test_587_joins_by_command() -> None:
    """587: RMQCLUSTER_JOIN=rabbitmqctl joins the broker that is up."""
    fires(587, joiner(READY, view=ALONE, policy=replace(POLICY, join=JoinMode.RABBITMQCTL)), act.JoinByCommand)


def test_590_kills_who_strayed() -> None:
    """590: a joiner that booted alone confirmed nothing to anybody and is emptied."""
    fires(590, joiner(READY, view=ALONE), act.KillBroker)


def test_590_kills_whom_its_target_never_listed() -> None:
    """590: the target's word is younger than the boot and does not name this joiner: it is emptied."""
    unaware = committed(member(B, {B, C}), member(C, {B, C}))
    booted = broker(READY, Purpose.JOIN, since=NOW - 50.0)

    fires(590, joiner(READY, broker=booted, view=TOGETHER, store=unaware), act.KillBroker)
    # A recent announcement can hold a list from before the join, if the target's broker has not answered since.
    fires(595, joiner(READY, broker=replace(booted, since=NOW - 49.0), view=TOGETHER, store=unaware))
    fires(595, joiner(READY, broker=booted, view=TOGETHER, store=replace(unaware, at=NOW - 1.0)))


def test_590_counts_from_a_join_by_command_that_came_long_after_the_boot():
    unaware = committed(member(B, {B, C}), member(C, {B, C}))
    late = joiner(READY, broker=broker(READY, Purpose.JOIN, since=NOW - 100.0), view=TOGETHER, store=unaware)

    fires(595, late.but(joined_at=NOW - 49.0))
    fires(590, late.but(joined_at=NOW - 50.0), act.KillBroker)


def test_590_not_while_a_join_by_command_is_under_way() -> None:
    """590: while rabbitmqctl joins, the target does not list the joiner yet and the broker is not heard: it is left."""
    long_ago = replace(broker(READY, Purpose.JOIN), since=NOW - 60.0)
    elsewhere = committed(member(B, (B, C)), member(C, (B, C)), members=frozenset({B, C}))
    fires(595, observe(JOINING, broker=long_ago, store=elsewhere, view=None, busy="join"))
    apart = View(frozenset({A, "rabbit@x"}), frozenset({A}))
    fires(590, observe(JOINING, broker=long_ago, store=elsewhere, view=apart), act.KillBroker)


def test_590_kills_who_boots_with_the_data_of_another_founding() -> None:
    """590: the members that this disk waits for have founded again without it, so its boot would never end."""
    unaware = committed(member(B, {B, C}), member(C, {B, C}))
    booting = broker(STARTING, Purpose.DATA, since=NOW - 50.0)

    fires(590, joiner(STARTING, broker=booting, store=unaware), act.KillBroker)
    fires(610, joiner(STARTING, broker=replace(booting, since=NOW - 49.0), store=unaware))
    fires(610, joiner(STARTING, broker=booting, store=committed()))
    fires(610, joiner(STARTING, broker=booting, store=None))
    fires(610, joiner(STARTING, store=unaware))
    paused = replace(booting, purpose=Purpose.JOIN, target=B, was_ready=True)
    fires(590, joiner(STARTING, broker=paused, store=unaware), act.KillBroker)
    assert decide(MEMBER_RULES, joiner(STARTING, broker=paused, store=committed())).rule in (609, 610)


def test_590_kills_a_first_boot_that_has_joined_another_cluster() -> None:
    """590: it has data, so its discovery is over, and yet its target does not list it."""
    unaware = committed(member(B, {B, C}), member(C, {B, C}))
    booting = broker(STARTING, Purpose.JOIN, target=B, cluster_id=ID, since=NOW - 100.0)
    astray = joiner(STARTING, broker=booting, store=unaware, has_data_since=NOW - 50.0)

    fires(590, astray, act.KillBroker)
    fires(610, astray.but(has_data_since=NOW - 49.0))
    fires(610, astray.but(has_data_since=None))
    fires(610, astray.but(store=committed()))
    fires(610, astray.but(policy=replace(POLICY, join=JoinMode.RABBITMQCTL)))


def test_590_kills_who_boots_in_vain_under_a_name_that_another_cluster_lists() -> None:
    """590: a second instance has joined there under this name."""

    def booting(running, seconds=60.0, cluster_id=OTHER_ID):
        view = View(frozenset({A, B, C}), frozenset(running))
        return joiner(
            STARTING,
            disk=replace(JOINING, marker=Marker(cluster_id, Stage.JOINING, 1)),
            broker=broker(STARTING, Purpose.DATA, since=NOW - seconds),
            store=committed(member(B, view=view), member(C, view=view)),
        )

    fires(590, booting({B, C}), act.KillBroker)
    for other in (booting({B, C}, seconds=59.0), booting({B, C}, cluster_id=ID), booting({A, B, C}), booting({B})):
        assert decide(MEMBER_RULES, other).rule in (609, 610)


def test_593_holds_a_joiner_without_proof() -> None:
    """593: it may be a member that nobody can hear; the status reports it, and a proof still promotes it."""
    late = replace(joiner(READY).broker, since=NOW - Policy().master_wait_seconds)

    assert fires(593, joiner(READY, broker=late)).held
    fires(530, joiner(READY, broker=late, view=TOGETHER), act.WriteMarker)


def test_595_waits_for_both_sides() -> None:
    """595: listing the others is not enough, and what they said before the boot says nothing yet."""
    unaware = committed(member(B, {B, C}), member(C, {B, C}))
    fresh = broker(READY, Purpose.JOIN, target=B, cluster_id=ID, since=NOW - 5.0)

    fires(595, joiner(READY, broker=fresh, view=TOGETHER, store=unaware))
