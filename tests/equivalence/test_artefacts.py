"""The judge overlooks the effects of its own counting and waiting, and no real loss beside them."""

from collections import Counter
from types import SimpleNamespace

import pytest

from tests.equivalence.artefacts import bystanders, races_in_commit, races_with_ttl
from tests.equivalence.examples import (
    ACK,
    BURST,
    COMMITTED,
    CONSUMER,
    DROPS,
    FAILED,
    REFUSES,
    SELECT,
    policy,
    scene,
    seen,
)
from tests.equivalence.observations import Ledger, lost_messages
from tests.equivalence.scene import settings_of
from tests.equivalence.side import ClientChannel, Held
from tests.equivalence.steps import Declare, Publish

BESIDE = [SELECT, Publish("a1", "m2", "q2", commits=False), BURST]
REFUSING = {"x-max-length": 3, "x-overflow": "reject-publish"}
EXPIRING = [Declare("a1", "q1", REFUSING | {"x-message-ttl": 100}), BURST]


@pytest.mark.parametrize(
    ("steps", "alone", "messages"),
    [(BESIDE, FAILED, {"m2.1"}), ([Declare("a1", "q2", REFUSING), *BESIDE], FAILED, set()), (BESIDE, COMMITTED, set())],
)
def test_a_bystander_is_in_a_failed_commit_but_for_no_queue_that_can_refuse_it(steps, alone, messages):
    assert bystanders(scene(REFUSES, steps, alone, COMMITTED)) == messages


@pytest.mark.parametrize("taken", [0, 1])
def test_a_bystander_is_lost_only_if_rabbitmq_alone_has_delivered_it(taken):
    alone = Ledger(Counter(m=1), refused=Counter(m=1), taken=Counter(m=taken))

    assert lost_messages(alone, Ledger(Counter(m=1)), {"m"}).total() == taken


@pytest.mark.parametrize(
    ("orphans", "queues", "taken_by_ours", "lost"),
    [(1, ["q1", "q1"], 1, 0), (1, ["q1", "q1"], 0, 1), (1, ["q1", "q2"], 1, 1), (0, ["q1", "q1"], 1, 1)],
)
def test_a_duplicate_from_a_recreated_classic_queue_is_not_expected(orphans, queues, taken_by_ours, lost):
    alone = Ledger(Counter(m=1), orphans=Counter(q1=orphans))
    for queue in queues:
        alone.take("m", queue)

    assert lost_messages(alone, Ledger(Counter(m=1), taken=Counter(m=taken_by_ours))).total() == lost


@pytest.mark.parametrize(("deleted", "taken"), [("q1", 1), ("q2", 0)])
def test_a_held_message_counts_as_taken_once_when_its_queue_is_deleted(deleted, taken):
    ledger = Ledger()
    channel = ClientChannel(None, 1, SimpleNamespace(ledger=ledger), "a1")
    channel.held = [Held(1, CONSUMER, 1, "m")]

    assert channel.take_orphans(deleted) == ledger.taken["m"] == taken
    channel.settle(channel.held, is_taken=True)
    assert ledger.taken["m"] == 1


@pytest.mark.parametrize(
    ("settings", "steps", "seconds", "races"),
    [
        (None, EXPIRING, 0.2, True),
        (None, EXPIRING, 0.05, False),
        (REFUSES, EXPIRING, 0.2, False),
        (None, [Declare("a1", "q1", REFUSING), BURST], 0.2, False),
    ],
)
def test_only_a_slow_burst_to_a_full_classic_queue_races_with_its_ttl(settings, steps, seconds, races):
    assert races_with_ttl(scene(settings, steps, COMMITTED, COMMITTED), seconds) == races


@pytest.mark.parametrize(("kind", "overflow"), [("classic", "drop-head"), ("quorum", "reject-publish")])
def test_only_a_quorum_queue_prefers_the_overflow_of_its_policy(kind, overflow):
    row = {"type": kind, "arguments": {"x-overflow": "drop-head"}, "effective_policy_definition": REFUSES}

    assert settings_of(row)["overflow"] == overflow


@pytest.mark.parametrize(
    ("settings", "steps", "got", "is_race"),
    [
        (None, [policy(DROPS), SELECT, ACK, BURST], "b", True),
        (DROPS, [policy(DROPS), SELECT, ACK, BURST], "b", False),
        (None, [policy(DROPS), SELECT, ACK, BURST], "", False),
        (None, [policy(DROPS), SELECT, BURST], "b", False),
        (None, [SELECT, ACK, BURST], "b", False),
    ],
)
def test_only_a_classic_queue_that_drops_messages_races_with_the_credit_in_a_commit(settings, steps, got, is_race):
    assert races_in_commit(scene(settings, steps, seen(got="a"), seen(got=got))) == is_race
