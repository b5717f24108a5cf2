"""A quorum queue's altered replica is rebuilt, also if it leads, but only while all others are known to be sound."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from rmqcluster.broker.replicas import broker_parts
from rmqcluster.broker.replicas.part_repairs import PartRepairs
from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core import repairs
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.errors import CommandFailed
from tests.cluster.rules.damage_builder import seeing
from tests.cluster.rules.repair_builder import notes_of, status_of
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import ALL, A, B, C, queue

ORDERS = replace(queue("orders"), leader=C)
EVIDENCE = "entry 7 is altered or unreadable"
ALTERED = DownPart(C, PartKind.LOG, PartState.ALTERED, ORDERS.vhost, ORDERS.name, lasting=True, evidence=EVIDENCE)


def with_queue(*others, part=ALTERED, **changes):
    return seeing(part, *others, stream=replace(ORDERS, **changes))


@pytest.mark.parametrize("leader", [A, C])
def test_874_rebuilds_an_altered_replica(leader):
    o = with_queue(leader=leader)

    assert fires(874, o, act.StartOperation).actions[0].kind is OperationKind.REBUILD_REPLICA
    assert repairs.due(o).parts == (ALTERED,)
    assert status_of(o).verdict is Verdict.DEGRADED


@pytest.mark.parametrize(
    ("reason", "o"),
    [
        ("no majority without it", with_queue(members=ALL - {B}, online=ALL - {B}, caught_up=ALL - {B})),
        ("another one is damaged too", with_queue(replace(ALTERED, node=B, lasting=False))),
        ("could not be checked", with_queue(DownPart(B, PartKind.VHOST, PartState.UNKNOWN))),
        ("not all others", with_queue(caught_up=ALL - {B})),
        ("not all others", with_queue(unresponsive=frozenset({B}))),
        ("not all others", with_queue(leader=None)),
        ("not all others", with_queue(DownPart(B, PartKind.REPLICA, PartState.DAMAGED, ORDERS.vhost, ORDERS.name))),
        ("not all others", seeing(ALTERED, stream=ORDERS, running=ALL - {B})),
        ("not known to have room", seeing(ALTERED, stream=ORDERS, spare_bytes=0)),
        ("wait for the next inspection", with_queue(part=replace(ALTERED, lasting=False))),
    ],
)
def test_one_that_is_not_rebuilt_is_reported_with_the_reason(reason, o):
    [note] = (note for note in notes_of(o) if reason in f"{note.what} {note.do}")

    assert not repairs.diagnose(o.queues)
    assert EVIDENCE in note.what


@pytest.mark.parametrize(
    ("verified", "afterwards", "words"),
    [
        ({A: True, B: False}, with_queue(), f"{B} may be damaged too"),
        ({A: True}, with_queue(), f"{B} may be damaged too"),
        ({A: True, B: True}, with_queue(caught_up=ALL - {B}), "have changed meanwhile"),
    ],
)
def test_nothing_is_changed_unless_the_others_pass_their_checksums_and_are_still_there(verified, afterwards, words):
    evaluated = []
    tools = SimpleNamespace(eval_json=lambda expression, **_: evaluated.append(expression) or verified)

    with pytest.raises(CommandFailed, match=words):
        PartRepairs(tools, A, lambda: afterwards.queues).rebuild_replica(ALTERED)

    assert evaluated == [broker_parts.verify({A: None, B: None}, ALTERED)]


def verifying(answers, evaluated):
    tools = SimpleNamespace(eval_json=lambda expression, **_: evaluated.append(expression) or answers.pop(0))
    return PartRepairs(tools, A, lambda: with_queue().queues)


def test_verifying_goes_on_for_as_long_as_it_gets_further():
    places = [{B: ["1.segment", position]} for position in range(100)]
    answers, evaluated = [{A: True} | places[0], *places[1:], {B: True}, {C: {"error": "it was begun"}}], []

    with pytest.raises(CommandFailed, match="it was begun"):
        verifying(answers, evaluated).rebuild_replica(ALTERED)

    assert evaluated[1:] == [*(broker_parts.verify(place, ALTERED) for place in places), broker_parts.rebuild(ALTERED)]


def test_verifying_ends_when_it_gets_no_further():
    with pytest.raises(CommandFailed, match=f"{B} may be damaged too"):
        verifying([{A: True, B: ["1.segment", 5]}, {B: ["1.segment", 5]}], []).rebuild_replica(ALTERED)
