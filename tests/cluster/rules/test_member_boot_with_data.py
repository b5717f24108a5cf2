"""Data boots, with Redis or without, unless somebody who can know objects."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.model import Disk, DiskKind, DiskReport, Exit, Purpose, Record
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.announcement import troubles
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    ALL,
    CLAIM_OF_B,
    DATA,
    DOWN,
    FOUNDING,
    ID,
    JOINING,
    NOW,
    OTHER_ID,
    READY,
    TOGETHER,
    UNMARKED,
    A,
    B,
    C,
    broker,
    committed,
    founder_of_ours,
    member,
    observe,
    operation,
    says,
    stored,
)


def test_310_asks_redis_for_objections_first() -> None:
    """310: for the time of one reply a node with data waits for who could object; an error, or no reply, is enough."""
    o = observe(DATA, store=None, started_at=NOW - 1.0)

    fires(310, o)
    fires(340, replace(o, store_trouble="connection refused"), act.StartBroker)
    fires(340, replace(o, started_at=NOW - 3.0), act.StartBroker)


def test_310_asks_the_peers_where_redis_is_silent() -> None:
    """310: their supervisors know an old copy as well; silent hosts are waited for as long as two of them take."""
    disk = replace(DATA, marker=replace(DATA.marker, supervisors=((A, "a:1"), (B, "b:1"))))  # type: ignore[type-var]
    o = observe(disk, store=None, store_trouble="connection refused", started_at=NOW - 5.0)

    fires(310, o)
    fires(340, replace(o, peer_disks={B: DiskReport()}), act.StartBroker)
    fires(340, replace(o, started_at=NOW - 6.0), act.StartBroker)


def test_320_ends_for_a_broken_configuration() -> None:
    """320: what fails the same way every time needs an operator: exit 78 with the broker's own reason."""
    ended = broker(DOWN, exits=(Exit(1, "unknown key", configuration=True, at=NOW),))

    assert fires(320, observe(DATA, broker=ended), act.ExitProcess).reason == "unknown key"


def test_330_backs_off() -> None:
    """330: after the second unexpected end the broker waits before it boots."""
    twice = (Exit(1, "first", at=NOW - 5.0), Exit(1, "second", at=NOW - 0.5))

    fires(330, observe(DATA, broker=broker(DOWN, exits=twice)))
    fires(340, observe(DATA, broker=broker(DOWN, exits=twice[:1])), act.StartBroker)


@pytest.mark.parametrize("store", [None, stored()])
def test_340_boots_with_data(store: Any) -> None:
    """340: data just starts, Redis or not (S3)."""
    decision = fires(340, observe(DATA, store=store), act.StartBroker)

    assert decision.actions == (act.StartBroker(Purpose.DATA, ID),)


def test_340_a_dead_broker_keeps_no_label() -> None:
    """340: the labels go at once when the supervisor sees its broker die (L3)."""
    fires(340, observe(DATA, store=committed()), act.Leave, act.StartBroker)


def test_340_boots_unmarked_data() -> None:
    """340: data without our marker is started as it is."""
    fires(340, observe(UNMARKED), act.StartBroker)


@pytest.mark.parametrize("disk", [JOINING, FOUNDING], ids=["a join", "a founding"])
def test_355_asks_again_before_it_gives_up_what_it_began(disk: Disk) -> None:
    """355: who was paused, its broker killed meanwhile, wakes with a reading in which nobody counts on its disk yet."""
    ended = replace(broker(DOWN), since=NOW - 0.2)
    asked = committed(operation=operation(OperationKind.JOIN, ready=True), at=NOW - 4.0)

    fires(355, observe(disk, broker=ended, store=asked))
    assert decide(MEMBER_RULES, observe(disk, broker=ended, store=replace(asked, at=NOW - 0.1))).rule != 355


def test_360_boots_a_founding_that_was_committed() -> None:
    """360: the record names my founding: its disk is no longer disposable."""
    fires(360, observe(FOUNDING, store=stored(record=Record(ID, 1, A))), act.StartBroker)


def test_360_remembers_a_record_that_was_read() -> None:
    """360: Redis emptied after I read the record of my founding does not make it uncommitted."""
    fires(360, observe(FOUNDING, seen_cluster_id=ID), act.StartBroker)


def test_365_neither_boots_nor_empties_a_join_into_another_founding() -> None:
    """365: a peer sees a broker running whose list is unknown. Rule 570 would kill the boot at once."""
    claim = replace(CLAIM_OF_B, cluster_id=OTHER_ID)
    joiner = says(C, disk=DiskKind.UNCOMMITTED, broker=READY, cluster_id=ID, view=TOGETHER)
    waiting = observe(JOINING, store=stored(says(B), joiner, claim=claim))

    assert f"while {B} may count on it" in troubles(replace(waiting, now=NOW + 60.0), fires(365, waiting), [])
    fires(370, observe(JOINING, store=stored(says(B), joiner, claim=CLAIM_OF_B)), act.StartBroker)
    fires(495, observe(JOINING, store=stored(says(B), says(C), claim=claim)))


@pytest.mark.parametrize(
    "store",
    [
        committed(),
        stored(founder_of_ours(listed=ALL), record=Record(ID, 1, B)),
        stored(founder_of_ours(listed=ALL), claim=CLAIM_OF_B),
    ],
    ids=["members list me", "committed, the founder lists me", "claimed, the founder lists me"],
)
def test_370_boots_a_join_that_may_have_succeeded(store: Any) -> None:
    """370: a disk that its cluster may count on is not emptied again."""
    decision = fires(370, observe(JOINING, store=replace(store, members=frozenset())), act.StartBroker)

    assert decision.actions == (act.StartBroker(Purpose.DATA, ID),)


def test_370_believes_no_word_that_may_be_older_than_the_join() -> None:
    """370: who died right after I joined announces for a TTL that it does not list me: that is no denial (S14)."""
    known = replace(JOINING, marker=replace(JOINING.marker, members=(A, B, C)))  # type: ignore[type-var]
    rest = {"members": frozenset({B, C}), "operation": operation(OperationKind.JOIN, ready=True)}
    store = committed(member(B, {B, C}), member(C, {B, C}), **rest)

    fires(370, observe(known, store=store, started_at=NOW - 19.0), act.StartBroker)
    fires(450, observe(known, store=store, started_at=NOW - 20.0), act.StartBroker)
    fires(370, observe(known, store=replace(store, at=NOW - 1.0), started_at=NOW - 20.0), act.StartBroker)


def test_370_not_for_one_that_was_forgotten() -> None:
    """370: a joiner that a person took out again while it was down joins again: its broker would be refused forever."""
    known = replace(JOINING, marker=replace(JOINING.marker, members=(A, B, C)))  # type: ignore[type-var]
    rest = {"members": frozenset({B, C}), "operation": operation(OperationKind.JOIN, ready=True)}
    unproven = member(B, {B, C}, mutual=None), member(C, {B, C}, mutual=None)

    fires(450, observe(known, store=committed(member(B, {B, C}), member(C, {B, C}), **rest)), act.StartBroker)
    fires(370, observe(known, store=committed(*unproven, **rest)), act.StartBroker)


def test_370_not_for_one_that_strayed() -> None:
    """370: who was seen standing alone joins again."""
    fires(
        450,
        observe(JOINING, store=committed(operation=operation(OperationKind.JOIN, ready=True)), strayed=True),
        act.StartBroker,
    )
