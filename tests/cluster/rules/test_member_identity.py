"""Who may use a node name, and which volume may boot under it."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.model import Marker, NameOwner, Observation, Record, Stage
from rmqcluster.cluster.core.operations import OperationKind
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    BLANK,
    DATA,
    NOW,
    OTHER_ID,
    RENAMED,
    B,
    C,
    committed,
    joinable,
    member,
    observe,
    operation,
    says,
    stored,
)


def owned(disk: Any = BLANK, **changes: Any) -> Observation:
    return observe(disk, store=stored(owner=NameOwner("another", 5)), owner_moved_at=NOW - 3.0, **changes)


@pytest.mark.parametrize("proof", [{"predecessor": "another"}, {"owner_moved_at": NOW - 10.0}])
def test_210_takes_the_name_of_a_dead_owner(proof: dict[str, Any]) -> None:
    """210: the lock of the volume, or two silent heartbeats, prove that the last owner is dead."""
    decision = fires(210, replace(owned(), **proof), act.TakeOwnership)

    assert decision.actions == (act.TakeOwnership("another"),)


def test_220_refuses_to_be_a_twin() -> None:
    """220: an owner that beats twice while watched is alive: exit 76."""
    decision = fires(220, owned(owner_moves=2), act.ExitProcess)

    assert decision.actions[0].code == 76  # type: ignore[attr-defined]


def test_230_watches_before_it_judges() -> None:
    """230: a restart within the TTL is not a twin."""
    fires(230, owned(owner_moves=1))


def test_230_does_not_take_the_age_of_its_reading_for_silence() -> None:
    """230: the owner may have sent heartbeats since Redis was last read."""
    watching = replace(owned(), owner_moved_at=NOW - 10.0)

    fires(230, replace(watching, store=replace(watching.store, at=NOW - 0.5)))


def test_268_puts_foreign_data_aside_only_with_consent_and_once_its_name_is_free() -> None:
    mine = replace(DATA, marker=Marker(OTHER_ID, Stage.MEMBER, 1))
    members = member(B, {B, C}), member(C, {B, C})
    agreed = replace(operation(OperationKind.REPLACE, ready=True), consent=True)
    o = observe(mine, store=committed(*members, operation=agreed))

    fires(268, o, act.ArchiveData)
    fires(270, replace(o, handled=frozenset({"op-1"})))
    fires(270, observe(mine, store=committed(operation=agreed)))
    fires(270, observe(mine, store=committed(*members, operation=replace(agreed, consent=False))))
    fires(270, observe(mine, store=committed(*members, operation=operation(OperationKind.REJOIN))))
    fires(268, replace(o, disk=DATA), act.ArchiveData)


def test_an_automatic_replacement_gives_up_no_data_that_it_finds() -> None:
    members = member(B, {B, C}), member(C, {B, C})
    automatic = replace(operation(OperationKind.REPLACE, ready=True), consent=False)

    fires(274, observe(RENAMED, store=committed(*members, operation=automatic)))
    fires(235, observe(DATA, store=committed(*members, operation=replace(automatic, ready=False))))
    fires(340, observe(DATA, store=committed(operation=automatic)), act.Leave, act.StartBroker)


def test_270_holds_a_foreign_volume() -> None:
    """270: a confirmed member, or a majority of the disks, says another id: two clusters must never mix."""
    mine = replace(DATA, marker=Marker(OTHER_ID, Stage.MEMBER, 1))

    assert fires(270, observe(mine, store=committed())).held


def test_270_believes_disks_not_redis() -> None:
    """270: another id in Redis alone keeps no data from starting (S3)."""
    fires(340, observe(DATA, store=stored(record=Record(OTHER_ID, 9, B))), act.StartBroker)


def test_268_puts_its_data_aside_for_a_person() -> None:
    """268: rejoin: a forgotten member keeps a copy of its directory and is blank then, once."""
    without_me = {B, C}
    members = member(B, without_me), member(C, without_me)
    o = observe(DATA, store=committed(*members, operation=operation(OperationKind.REJOIN, ready=True)))

    fires(268, o, act.ArchiveData)
    fires(270, observe(DATA, store=committed(*members, operation=operation(OperationKind.REJOIN))))
    fires(270, replace(o, handled=frozenset({"op-1"})))


def test_268_puts_its_data_aside_for_a_replacement_only_with_consent() -> None:
    members = member(B, {B, C}), member(C, {B, C})
    automatic = replace(operation(OperationKind.REPLACE, ready=True), consent=False)
    o = observe(DATA, store=committed(*members, operation=replace(automatic, consent=True)))

    fires(268, o, act.ArchiveData)
    fires(270, replace(o, handled=frozenset({"op-1"})))
    fires(270, observe(DATA, store=committed(*members, operation=automatic)))
    fires(235, observe(DATA, store=committed(*members, operation=replace(automatic, consent=True, ready=False))))


def test_270_holds_who_was_forgotten() -> None:
    """270: confirmed members of my own cluster no longer list me: held, nothing is reset."""
    without_me = {B, C}

    assert fires(270, observe(DATA, store=committed(member(B, without_me), member(C, without_me)))).held


def test_272_puts_the_old_name_aside_for_the_operator() -> None:
    """272: rejoin: once the members list neither, the data of the other name is kept aside, and the disk is blank."""
    asked = {"operation": operation(OperationKind.REJOIN, ready=True)}
    without_me = committed(member(B, {B, C}), member(C, {B, C}), **asked)

    fires(272, observe(RENAMED, store=without_me), act.ArchiveData)
    fires(274, observe(RENAMED, store=without_me, handled=frozenset({"op-1"})))
    fires(274, observe(RENAMED, store=committed(**asked)))


@pytest.mark.parametrize("store", [None, stored(), stored(says(B), says(C)), joinable(), joinable(None), committed()])
def test_274_holds_the_volume_of_another_name(store: Any) -> None:
    """274: whatever Redis says, the volume of another node name boots nothing, and both names are reported."""
    held = str(fires(274, observe(RENAMED, store=store)).held)

    assert "belongs to rabbit@old, not to rabbit@a" in held
    assert "RABBITMQ_NODENAME" in held


def test_274_offers_a_new_member_only_to_a_new_name() -> None:
    """274: who gives the old name up types one command; a name that is listed has its own volume elsewhere."""
    assert "rmqcluster rejoin rabbit@a" in str(fires(274, observe(RENAMED, store=joinable(None))).held)
    assert "rejoin" not in str(fires(274, observe(RENAMED, store=committed())).held)
