"""A replica with the log of a deleted queue is named, never started, and rebuilt only from a sound majority."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core import repairs
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues import part_faults
from rmqcluster.cluster.core.queues.facts import MemberDisk
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from tests.cluster.rules.repair_builder import KNOWN, notes_of, status_of
from tests.support.builders.monitor_builder import holder
from tests.support.builders.rule_builder import ALL, NOW, A, B, C, member, queue, report

VERSION = "4.2.5"


def without(node, name="orders", **changes):
    return replace(queue(name, online=ALL - {node}, caught_up=ALL - {node}), **changes)


def seeing(*diverged, lasting=True):
    parts = tuple(
        DownPart(node, PartKind.REPLICA, PartState.DAMAGED, facts.vhost, facts.name, lasting=lasting)
        for node, facts in diverged
    )
    o = holder(announced=[member(node, operations=KNOWN, version=VERSION) for node in (B, C)])
    sizes = {(facts.vhost, facts.name): 2**20 for _, facts in diverged}
    disks = {node: MemberDisk(2**40, node, sizes) for node in ALL}
    inspected = replace(report(*(facts for _, facts in diverged)), down_parts=parts, repair_tries={}, disks=disks)
    return replace(o, queues=inspected, queues_at=NOW, broker=replace(o.broker, version=VERSION))


def test_it_is_rebuilt_without_a_restart():
    o = seeing((C, without(C)))
    [diagnosis] = repairs.diagnose(o.queues)
    assert repairs.due(o).repair.kind is OperationKind.REBUILD_REPLICA
    assert part_faults.DIVERGED in str(diagnosis)
    assert status_of(o).verdict == "degraded"


def test_replicas_of_different_queues_on_most_members_are_rebuilt_too():
    assert len(part_faults.diverged_to_rebuild(seeing((C, without(C)), (B, without(B, "mail"))).queues)) == 2


def test_nothing_is_done_at_first_sight():
    assert not repairs.diagnose(seeing((C, without(C)), lasting=False).queues)


@pytest.mark.parametrize("changes", [{"caught_up": frozenset({A})}, {"leader": C, "online": ALL, "caught_up": ALL}])
def test_it_is_only_named_unless_the_others_can_replace_it(changes):
    o = seeing((C, without(C, **changes)))
    assert not repairs.diagnose(o.queues)
    assert any(f"{part_faults.DIVERGED} and is NOT REBUILT" in str(note) for note in notes_of(o))
    assert status_of(o).verdict == "degraded"


def test_if_two_replicas_are_held_against_each_other_the_operator_is_asked():
    facts = without(C, leader=None, online=frozenset(), caught_up=frozenset())
    o = seeing((B, facts), (C, facts))
    assert not repairs.diagnose(o.queues)
    assert "other members; if they are lost, see" in str(notes_of(o))
