"""No broker starts with a version that its disk or its peers do not support."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.control import guards
from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core import upkeep as u
from rmqcluster.cluster.core.model import View
from rmqcluster.cluster.rules.announcement import marker_due
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.flags_by_series import FLAGS
from tests.support.builders.rule_builder import (
    ALL,
    AMNESIC,
    BLANK,
    CLAIM_OF_B,
    DATA,
    DOWN,
    JOINING,
    READY,
    STARTING,
    UNMARKED,
    A,
    B,
    C,
    broker,
    committed,
    founder_of_ours,
    joinable,
    member,
    observe,
    says,
    serving,
    stored,
)

V41, V42, V43 = (broker(DOWN, version=version) for version in ("4.1.3", "4.2.5", "4.3.6"))
ON_41 = {"version": "4.1.3", "flags": FLAGS["4.1"]}
CLUSTER = committed(member(B, **ON_41), member(C, **ON_41))


@pytest.mark.parametrize("disk", [BLANK, AMNESIC])
def test_231_holds_a_wiped_member_that_could_not_join(disk):
    assert "4.1 -> 4.2 -> 4.3" in str(fires(231, observe(disk, broker=V43, store=CLUSTER)).held)
    assert fires(250 if disk is BLANK else 240, observe(disk, broker=V42, store=CLUSTER)).held is None


def test_231_neither_monitor_nor_operator_forgets_it():
    def seen(version):
        up = {"view": View(ALL, frozenset({A, B})), **ON_41}
        store = committed(member(A, **up), member(B, **up), says(C, version=version))
        store = replace(store, heartbeats={A: 9.0, B: 9.0})
        return serving(disk=replace(DATA, marker=replace(DATA.marker, hosts=((C, C),))), store=store, view=up["view"])

    assert u.replacement_blocker(seen("4.2.5"), C) is None
    assert guards.replace(seen("4.2.5").store, C) is None
    assert "skips a series" in u.replacement_blocker(seen("4.3.6"), C).what
    assert "skips a series" in guards.replace(seen("4.3.6").store, C)
    assert "skips a series" in guards.rejoin(seen("4.3.6").store, C)


@pytest.mark.parametrize("disk", [DATA, UNMARKED])
def test_315_holds_for_its_own_disk_without_redis(disk):
    o = observe(replace(disk, flags=FLAGS["4.1"]), broker=V43, store=None)

    assert "UNSUPPORTED VERSION" in str(fires(315, o).held)
    fires(340, replace(o, broker=V42), act.StartBroker)


@pytest.mark.parametrize("disk", [DATA, JOINING])
def test_315_holds_for_its_peers(disk):
    assert "4.1.3 on rabbit@b" in str(fires(315, observe(disk, broker=V43, store=CLUSTER)).held)


def test_315_is_not_held_by_a_peer_that_is_held_itself():
    store = committed(member(B, **ON_41), member(C, version="4.3.6", broker=DOWN, mutual=None))

    fires(340, observe(DATA, broker=V41, store=store), act.Leave, act.StartBroker)


def test_315_allows_the_way_back_until_the_newer_version_has_booted():
    disk = replace(DATA, marker=replace(DATA.marker, version="4.1.3"), flags=FLAGS["4.1"])

    def after(phase):
        return observe(replace(disk, marker=marker_due(observe(disk, broker=replace(V42, phase=phase)))), broker=V41)

    fires(340, after(STARTING), act.StartBroker)
    assert "no downgrade" in str(fires(315, after(READY)).held)


def test_440_holds_a_joiner_of_the_same_major_version_too():
    assert "4.1 -> 4.2 -> 4.3" in str(fires(440, observe(broker=V43, store=joinable(**ON_41))).held)
    fires(450, observe(broker=V42, store=joinable(**ON_41)), act.StartBroker)


def test_440_compares_with_a_founder():
    assert fires(440, observe(broker=V43, store=stored(founder_of_ours(**ON_41), claim=CLAIM_OF_B))).held
