"""Replicas move one step at a time, from any state, and no queue ever has fewer than it should."""

import random
from collections import Counter
from dataclasses import replace

import pytest

from rmqcluster.cluster.core import placement
from rmqcluster.cluster.core.queues.facts import QueueKind, QueueReport
from tests.support.builders.rule_builder import ALL, A, B, C, measured, queue, report

NODES = [f"rabbit@n{number}" for number in range(1, 8)]


def cluster(draw, holders, members, count):
    queues = []
    for number in range(count):
        target = draw.choice((None, None, None, 1, 3, 5))
        there = draw.sample(NODES[:holders], min(holders, target or 3))
        kind = draw.choice((QueueKind.QUORUM, QueueKind.QUORUM, QueueKind.STREAM))
        queues.append(queue(f"q{number}", there[0], there, declared_target=target, kind=kind))
    return QueueReport(tuple(queues), frozenset(NODES[:members]), frozenset(NODES[:members]))


def play(draw, found, plan, may_hold):
    """Takes a random part of each round's steps, as an executor does that is killed; new replicas lag for a while."""
    least = {one.name: min(len(one.members), one.declared_target or 3, len(may_hold)) for one in found.queues}
    for _ in range(2000):
        steps, queues = plan(measured(found)), {one.name: one for one in found.queues}
        if not steps.labels:
            return found
        assert len(set(steps.labels)) == len(steps.labels)
        for one in steps.waiting:
            queues[one.name] = replace(one, caught_up=one.members if draw.random() < 0.7 else one.caught_up)
        for one, node in (row for row in steps.add if draw.random() < 0.8):
            assert node in may_hold - one.members
            queues[one.name] = replace(one, members=one.members | {node})
        for move in (row for row in steps.lead if draw.random() < 0.8):
            assert move.to in queues[move.name].caught_up & may_hold
            queues[move.name] = replace(queues[move.name], leader=move.to)
        for one, node in (row for row in steps.remove if draw.random() < 0.8):
            rest = one.members - {node}
            assert rest <= one.caught_up
            assert len(rest) >= least[one.name]
            assert one.kind is QueueKind.STREAM or one.leader != node
            queues[one.name] = replace(
                one, members=rest, caught_up=rest, leader=one.leader if one.leader in rest else min(rest)
            )
        found = replace(found, queues=tuple(queues.values()))
    raise AssertionError("it does not end")


@pytest.mark.ci
@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize(("before", "after"), [(1, 3), (3, 5), (3, 7), (5, 7), (1, 7)])
def test_spreading_ends_even_and_at_each_target(before, after, seed):
    draw = random.Random(seed)
    found = cluster(draw, before, after, 300 if seed == 0 else draw.randint(1, 30))
    found = play(draw, found, placement.spreading, found.members)
    load = Counter(dict.fromkeys(found.members, 0))
    load.update(node for one in found.queues for node in one.members)

    defaults = {QueueKind.QUORUM: 3, QueueKind.STREAM: after}
    assert all(len(one.members) == min(one.declared_target or defaults[one.kind], after) for one in found.queues)
    assert max(load.values()) - min(load.values()) <= 1


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize(("before", "after"), [(3, 1), (5, 3), (7, 3), (7, 5), (7, 1)])
def test_evacuation_leaves_each_queue_with_what_the_rest_can_hold(before, after, seed):
    draw, staying = random.Random(seed), frozenset(NODES[:after])
    found = cluster(draw, before, before, 40)
    moving = {one.name for one in found.queues if one.members - staying}
    for node in reversed(NODES[after:before]):
        found = play(draw, found, lambda now, node=node: placement.evacuation(now, node, staying), staying)
        found = replace(found, members=found.members - {node})

    assert all(one.members <= staying for one in found.queues)
    for one in found.queues:
        default = after if one.kind is QueueKind.STREAM and one.name in moving else 3
        assert len(one.members) == min(one.declared_target or default, after)


def test_a_queue_that_was_grown_on_purpose_keeps_its_replicas():
    five = NODES[:5]

    assert placement.spreading(report(queue(leader=five[0], members=five), listed=NODES, running=NODES)).labels == ()


@pytest.mark.parametrize("holders", [1, 3, 4, 5])
def test_a_stream_can_be_read_through_every_member_after_spreading(holders):
    five = NODES[:5]
    stream = queue("log", five[0], five[:holders], kind=QueueKind.STREAM)
    found = play(random.Random(0), report(stream, listed=five, running=five), placement.spreading, frozenset(five))

    assert [one.members for one in found.queues] == [frozenset(five)]


def test_a_queue_without_a_leader_is_waited_for():
    found = report(queue(leader=None))

    assert placement.evacuation(found, C, ALL - {C}) == placement.Steps(waiting=list(found.queues))


@pytest.mark.parametrize(
    ("facts", "refused"),
    [({}, True), ({"durable": False}, False), ({"durable": False, "messages": 1}, True), ({"leader": A}, False)],
)
def test_a_classic_queue_on_any_leaving_member_refuses_by_name(facts, refused):
    audit = replace(queue("audit", B, (), kind=QueueKind.CLASSIC), **facts)

    assert (f"{B}: /fog audit" in placement.why_not_retire(report(audit), C, frozenset({B, C}))) is refused


def test_nobody_retires_beside_an_absent_member_or_as_the_last():
    assert f"start {B}" in placement.why_not_retire(report(running={A, C}), C, frozenset({C}))
    assert f"{B} is in maintenance" in placement.why_not_retire(replace(report(), drained={B}), C, frozenset({C}))
    assert placement.why_not_retire(replace(report(), drained={C}), C, frozenset({C})) == ""
    assert placement.why_not_retire(report(), C, ALL) == placement.NOBODY_STAYS
