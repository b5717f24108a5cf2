"""A founding is committed with a majority that lists each other, and given up for anything better."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.founding_facts import BrokerContents
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Marker, Observation, Policy, Record, Stage, View
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    CLAIM_OF_B,
    ID,
    JOINED,
    JOINING,
    MY_CLAIM,
    NOW,
    OTHER_ID,
    PAIR,
    READY,
    STARTING,
    TOGETHER,
    A,
    B,
    C,
    committed,
    founder,
    joiner,
    member,
    says,
    since,
    stored,
)


def test_510_gives_up_for_data() -> None:
    """510: somebody with data appeared while the founder boots: claim and broker are given up."""
    store = stored(says(B, disk=DiskKind.DATA), claim=MY_CLAIM)

    fires(510, founder(STARTING, store=store), act.AbandonClaim, act.KillBroker)


def test_520_kills_without_a_claim() -> None:
    """520: a founder whose claim is another's, or can no longer be trusted, does not run."""
    fires(520, founder(READY, store=stored(says(B), claim=CLAIM_OF_B)), act.KillBroker)
    fires(520, founder(READY, store=None, claim_safe_until=NOW - 1.0), act.KillBroker)


def test_520_trusts_a_renewed_claim_for_its_time() -> None:
    """520: while Redis is silent a claim counts as long as it is safe."""
    fires(560, founder(READY, store=None, claim_safe_until=NOW + 1.0))


def test_525_begins_again_when_the_founder_paused() -> None:
    """525: its first joiner died and may never come back; only while the claim tells that nothing is committed."""
    paused = founder(STARTING, store=stored(says(B), claim=MY_CLAIM))
    paused = replace(paused, broker=replace(paused.broker, was_ready=True))

    fires(525, paused, act.KillBroker)
    fires(610, replace(paused, broker=replace(paused.broker, was_ready=False)))
    fires(610, replace(paused, broker=replace(paused.broker, since=NOW - 5.0)))
    fires(610, replace(paused, store=None, claim_safe_until=NOW + 1.0, tables_asked_at=NOW - 1.0))


@pytest.mark.parametrize("o", [founder(READY, store=committed(), view=TOGETHER), joiner(READY, view=TOGETHER)])
def test_530_becomes_a_member_when_committed_and_proven(o: Observation) -> None:
    """530: the record and both sides' lists make a member."""
    decision = fires(530, o, act.WriteMarker)

    assert decision.actions == (act.WriteMarker(ID, Stage.MEMBER, 1),)


def test_530_takes_the_id_of_where_it_arrived() -> None:
    """530: a joiner that landed in the committed cluster under another intention is a member of that cluster."""
    disk = replace(JOINING, marker=Marker(OTHER_ID, Stage.JOINING, 1))
    decision = fires(530, joiner(READY, disk=disk, view=TOGETHER), act.WriteMarker)

    assert decision.actions[0].cluster_id == ID  # type: ignore[attr-defined]


def test_530_believes_no_broker_that_was_followed_by_another() -> None:
    """530: an answer that the members' announcements deny came from a broker of the same name that is gone (S1)."""
    without_me = committed(member(B, {B, C}), member(C, {B, C}))
    o = joiner(READY, store=without_me, view=TOGETHER, peer_views={B: TOGETHER, C: TOGETHER})

    fires(595, o)
    fires(590, replace(o, broker=replace(o.broker, since=NOW - 50.0)), act.KillBroker)
    fires(530, replace(o, store=committed()), act.WriteMarker)


def test_535_ends_a_founding_that_holds_what_is_not_its_own() -> None:
    """535: an account let somebody in; what he was told is confirmed must not be taken for the cluster's."""
    spoiled = founder(READY, founding=since(None, BrokerContents(("account eve",), NOW)))

    assert "account eve" in fires(535, spoiled, act.AbandonClaim, act.KillBroker).reason


def test_535_ends_a_founding_in_another_cluster() -> None:
    """535: c is listed and never announced itself to this founding, for longer than an announcement may be late."""
    store = stored(JOINED, claim=MY_CLAIM, master=A)
    late = {"store": store, "view": TOGETHER, "steady_since": NOW - 100.0}

    assert C in fires(535, founder(READY, founding=since(21.0), **late), act.AbandonClaim, act.KillBroker).reason
    assert C in fires(560, founder(READY, founding=since(19.0), **late)).reason
    fires(560, founder(READY, founding=since(21.0), **late | {"steady_since": None}))
    fires(560, founder(READY, founding=since(21.0), **late | {"store": replace(store, at=NOW - 2.0)}))


def test_540_offers_itself() -> None:
    """540: joiners need a name: the founder that is up offers its own."""
    fires(540, founder(READY, store=stored(says(B), claim=MY_CLAIM)), act.OfferFounder)


@pytest.mark.parametrize("known", [None, BrokerContents((), NOW - 500.0), BrokerContents(("account eve",), NOW - 31.0)])
def test_545_asks_what_it_would_commit(known: BrokerContents | None) -> None:
    """545: an answer of an earlier run of the broker says nothing; without one nothing is committed."""
    store = stored(JOINED, claim=MY_CLAIM, master=A)
    unknown: dict[str, Any] = {"founding": since(None, known), "store": store, "view": PAIR}

    fires(545, founder(READY, **unknown), act.InspectFounding)
    fires(560, founder(READY, **unknown, busy="inspect the founding"))
    fires(560, founder(READY, **unknown, act_failed_at=NOW - 1.0))


def test_550_commits_with_a_mutual_majority() -> None:
    """550: two of three list each other: commit."""
    fires(550, founder(READY, view=PAIR, store=stored(JOINED, claim=MY_CLAIM, master=A)), act.CommitFounding)


def test_550_counts_no_member_that_was_not_heard() -> None:
    """550: the founder lists a joiner, but nothing says that the joiner lists the founder."""
    fires(560, founder(READY, view=PAIR))


def test_550_counts_no_broker_that_was_followed_by_another() -> None:
    """550: as 530, the joiner announces that it lists others, and what answered under its name before is gone (S1)."""
    elsewhere = replace(JOINED, view=View(frozenset({B, C}), frozenset({B, C})))
    store = stored(elsewhere, claim=MY_CLAIM, master=A)

    fires(560, founder(READY, view=PAIR, store=store, peer_views={B: PAIR}))


@pytest.mark.parametrize("phase", [STARTING, READY])
def test_555_leaves_the_founding_to_another(phase: BrokerPhase) -> None:
    """555: a founder that does not boot, or that nobody can join, gives its claim back; one that is committed stays."""
    late = replace(founder(phase).broker, since=NOW - Policy().master_wait_seconds)
    o = replace(founder(phase), broker=late)
    assert o.store is not None

    fires(555, o, act.AbandonClaim, act.KillBroker)
    stays = replace(o, store=replace(o.store, record=Record(ID, 1, A)))
    assert act.KillBroker not in {type(one) for one in decide(MEMBER_RULES, stays).actions}


def test_560_waits_for_a_majority() -> None:
    """560: a founder alone commits nothing."""
    fires(560, founder(READY))


def test_555_waits_for_slow_boots_but_not_for_ever():
    slow_joiner = says(B, disk=DiskKind.UNCOMMITTED, broker=STARTING, cluster_id=ID)
    for o, progressed_at in (
        (founder(STARTING), NOW - 1),
        (founder(READY, store=stored(slow_joiner, claim=MY_CLAIM, master=A)), 0),
    ):
        slow = replace(o.broker, since=NOW - 500, progressed_at=progressed_at)
        assert act.KillBroker not in map(type, decide(MEMBER_RULES, replace(o, broker=slow)).actions)
        fires(555, replace(o, broker=replace(slow, since=NOW - 541)), act.AbandonClaim, act.KillBroker)
