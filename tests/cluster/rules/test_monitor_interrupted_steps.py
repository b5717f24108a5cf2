"""What the lease holder does, and what the status says, after a change of a Raft group was cut short."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core import repairs, upkeep
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.facts import QueueKind
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.cluster.core.remarks import NoteKind
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.cluster.store.fields import REMARK_LIMIT
from tests.cluster.rules.repair_builder import KNOWN, USED_UP, notes_of, status_of
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.monitor_builder import holder
from tests.support.builders.rule_builder import ALL, NOW, A, B, C, member, operation, queue, report

ON_C = ("/fog", "tasks", C)
SHORT = queue(members={A, B})
SIZED = replace(SHORT, declared_target=2)
COORDINATOR = DownPart(C, PartKind.COORDINATOR, PartState.STOPPED, lasting=True)
UNREADABLE_STREAM = queue("events", kind=QueueKind.STREAM, caught_up=ALL - {C})


def seeing(*queues, under_way=None, **in_report):
    o = holder(announced=[member(node, operations=KNOWN) for node in (B, C)], operation=under_way)
    return replace(o, queues=replace(report(*queues), **in_report), queues_at=NOW)


def test_878_settles_an_unlisted_replica_even_if_its_queue_lacks_none():
    o = seeing(SIZED, unlisted=frozenset({ON_C}))

    assert fires(878, o, act.StartOperation).actions[0].kind is OperationKind.GROW


def test_an_unlisted_replica_where_one_is_missing_counts_once():
    assert upkeep.missing_replicas(seeing(SHORT, unlisted=frozenset({ON_C}))) == 1


@pytest.mark.parametrize(
    ("facts", "drained"),
    [(replace(SIZED, leader=None), ()), (replace(SIZED, online=frozenset({A})), ()), (SIZED, (C,))],
    ids=["no leader", "no majority", "drained"],
)
def test_an_unlisted_replica_that_cannot_be_settled_holds_nothing_up(facts, drained):
    assert upkeep.missing_replicas(seeing(facts, unlisted=frozenset({ON_C}), drained=frozenset(drained))) == 0


def test_growth_that_keeps_failing_is_named_with_its_reason_and_advice():
    found = status_of(seeing(SHORT, refusals={ON_C: "{error,enospc}"}))

    assert found.verdict is Verdict.DEGRADED
    assert any(f"logs {C}" in advice for advice in found.do)
    assert f"growth KEEPS FAILING: /fog tasks on {C} ({{error,enospc}})" in str(found.as_json())


def test_a_long_reason_leaves_room_for_the_advice():
    name = "n" * 255
    [note, *_] = notes_of(seeing(replace(SHORT, name=name), refusals={("/fog", name, C): "x" * 1000}))

    assert len(note.what) + len(note.do) < REMARK_LIMIT


def test_a_refusal_is_forgotten_once_the_replica_is_there():
    assert status_of(seeing(queue(), refusals={ON_C: "timeout"})).verdict is Verdict.HEALTHY


def test_874_repairs_a_stream_coordinator_that_stays_down():
    o = seeing(down_parts=(COORDINATOR,))

    assert fires(874, o, act.StartOperation).actions[0].kind is OperationKind.RESTART_REPLICAS
    assert status_of(o).next == (NoteKind.REPAIR_DUE.follows,)


@pytest.mark.parametrize("lasting", [False, True])
def test_a_cluster_without_streams_is_not_healthy_while_a_coordinator_is_down(lasting):
    o = seeing(down_parts=(replace(COORDINATOR, lasting=lasting),))

    assert status_of(o).verdict is Verdict.DEGRADED
    assert (repairs.due(o) is not None) is lasting


def test_no_restart_is_advised_for_a_stream_that_waits_for_its_coordinator():
    stuck = replace(UNREADABLE_STREAM, stuck=frozenset({C}))

    assert not status_of(seeing(stuck, down_parts=(COORDINATOR,))).do


def test_a_join_makes_way_for_the_repair_of_its_coordinator():
    o = seeing(UNREADABLE_STREAM, down_parts=(COORDINATOR,), under_way=operation(OperationKind.JOIN, C))

    assert repairs.is_awaited_by_join(o)


def test_a_coordinator_that_cannot_be_repaired_is_left_to_the_operator():
    tries = {(OperationKind.RESTART_REPLICAS, COORDINATOR.label): USED_UP}
    o = seeing(down_parts=(COORDINATOR,), repair_tries=tries)

    assert repairs.due(o) is None
    assert any(repairs.REPLACE_COORDINATOR in advice for advice in status_of(o).do)
