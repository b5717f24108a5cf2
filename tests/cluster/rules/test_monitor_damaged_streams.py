"""A stream's damaged replica is rebuilt only while all its other replicas are known to be sound."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core import repairs
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.cluster.store.fields import REMARK_LIMIT
from tests.cluster.rules.damage_builder import GIB, STREAM, seeing
from tests.cluster.rules.repair_builder import notes_of, status_of
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import ALL, B, C

GAP = "offsets 172 to 257 are missing"
DAMAGED = DownPart(C, PartKind.STREAM, PartState.DAMAGED, STREAM.vhost, STREAM.name, lasting=True, evidence=GAP)
ONLY_C = frozenset({C})


@pytest.mark.parametrize(
    "stream",
    [STREAM, replace(STREAM, leader=C), replace(STREAM, online=ALL - {C}, caught_up=ALL - {C})],
    ids=["a replica", "the writer", "down"],
)
def test_874_rebuilds_a_damaged_replica_of_a_stream(stream):
    o = seeing(DAMAGED, stream=stream)

    assert fires(874, o, act.StartOperation).actions[0].kind is OperationKind.REBUILD_REPLICA
    assert repairs.due(o).parts == (DAMAGED,)
    assert status_of(o).verdict is Verdict.DEGRADED


HELD = {
    "it is the only one": seeing(
        DAMAGED, stream=replace(STREAM, leader=C, members=ONLY_C, online=ONLY_C, caught_up=ONLY_C)
    ),
    "another one is damaged too": seeing(DAMAGED, replace(DAMAGED, node=B, lasting=False)),
    "another one could not be checked": seeing(DAMAGED, DownPart(B, PartKind.VHOST, PartState.UNKNOWN)),
    "not all others have caught up": seeing(DAMAGED, stream=replace(STREAM, caught_up=ALL - {B})),
    "not all others": seeing(DAMAGED, drained=frozenset({B})),
    "not known to have room": seeing(DAMAGED, spare_bytes=GIB // 2),
    "wait for the next inspection": seeing(replace(DAMAGED, lasting=False)),
}


@pytest.mark.parametrize("reason", HELD)
def test_a_replica_that_is_not_rebuilt_is_reported_with_the_reason(reason):
    o = HELD[reason]
    [note] = (note for note in notes_of(o) if reason in f"{note.what} {note.do}")

    assert not repairs.diagnose(o.queues)
    assert GAP in note.what
    assert status_of(o).verdict is Verdict.DEGRADED


def test_the_longest_note_keeps_its_advice():
    stream = replace(STREAM, name="n" * 255)
    damaged = replace(DAMAGED, name=stream.name, evidence=f"{0:020}.segment or its index is missing or unreadable")
    [note] = notes_of(seeing(damaged, stream=stream, spare_bytes=0))

    assert len(f"{note.what}. DO: {note.do}") <= REMARK_LIMIT


def test_the_operator_is_cautioned_where_the_monitor_does_not_rebuild():
    [note] = notes_of(seeing(DAMAGED, version="4.3.0"))

    assert str(note.do).startswith("only if another member delivers the whole stream, delete that replica")
