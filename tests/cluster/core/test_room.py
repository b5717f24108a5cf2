"""Streams have one target wherever replicas are added, and no replica goes to a disk that cannot hold it."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core import placement
from rmqcluster.cluster.core.queues import facts as q
from rmqcluster.cluster.core.queues import growth, notes
from rmqcluster.cluster.core.queues.facts import QueueKind
from rmqcluster.cluster.core.remarks import NoteKind
from rmqcluster.cluster.store.fields import REMARK_LIMIT
from tests.support.builders.rule_builder import ALL, A, B, C, measured, queue, report

D, E, F = "rabbit@d", "rabbit@e", "rabbit@f"
FIVE = ALL | {D, E}
GIB = 2**30


def stream(members, name="log", **changes):
    return queue(name, A, members, kind=QueueKind.STREAM, **changes)


def of_five(*queues):
    return report(*queues, running=FIVE, listed=FIVE)


def grown(seen):
    """The replicas that get a place, now or when it is their turn."""
    later = [(facts.name, node) for facts, node in growth.plan(seen, seen.running).waiting]
    return sorted([(name, due.node) for due in growth.missing(seen, seen.running) for name in due.names] + later)


def added(steps):
    return sorted((facts.name, node) for facts, node in (*steps.add, *steps.add_later))


def spread(seen):
    return added(placement.spreading(seen))


def evacuated(seen):
    """What the retirement of a further member adds, which has a replica of everything."""
    queues = tuple(replace(one, members=one.members | {F}, caught_up=one.caught_up | {F}) for one in seen.queues)
    return added(placement.evacuation(replace(seen, queues=queues, members=seen.members | {F}), F, seen.members))


EVERY_WAY = pytest.mark.parametrize("adds", [grown, spread, evacuated])


@EVERY_WAY
def test_a_stream_goes_to_the_member_that_lacks_it(adds):
    assert adds(of_five(stream(FIVE - {E}))) == [("log", E)]


@EVERY_WAY
def test_a_stream_keeps_the_size_that_it_was_given(adds):
    assert adds(of_five(stream(ALL, declared_target=3))) == []


@EVERY_WAY
@pytest.mark.parametrize("kind", [QueueKind.QUORUM, QueueKind.STREAM])
def test_a_replica_goes_only_where_it_fits(adds, kind):
    seen = report(queue(members={A, B}, kind=kind))

    assert adds(measured(seen, {"tasks": 10 * GIB}, {C: 12 * GIB})) == [("tasks", C)]
    assert adds(measured(seen, {"tasks": 10 * GIB}, {C: 10 * GIB})) == []
    assert adds(measured(seen, spare={C: -1})) == []


@EVERY_WAY
def test_a_member_without_room_is_passed_over(adds):
    assert adds(measured(of_five(queue(members={A, B})), {"tasks": GIB}, {C: GIB, D: GIB})) == [("tasks", E)]


@EVERY_WAY
@pytest.mark.parametrize("silent", [A, C], ids=["the size", "the room"])
def test_unknown_is_not_room(adds, silent):
    seen = report(queue(members={A, B}))

    assert adds(replace(seen, disks={node: disk for node, disk in seen.disks.items() if node != silent})) == []


@EVERY_WAY
def test_messages_that_are_only_in_the_write_ahead_log_count(adds):
    assert adds(measured(report(queue(members={A, B}, size_bytes=GIB // 4)), spare={C: GIB // 2})) == []
    assert adds(measured(report(queue(members={A, B}, messages=1_000_000)), spare={C: GIB // 2})) == []


@EVERY_WAY
@pytest.mark.parametrize("first", [stream({A, B}, "a"), stream(ALL, "a", caught_up=frozenset({A, B}))])
def test_copies_that_are_planned_or_under_way_have_their_room(adds, first):
    seen = measured(report(first, stream({A, B}, "b")), {"a": 4 * GIB, "b": 4 * GIB}, {C: 6 * GIB})

    assert ("b", C) not in adds(seen)
    assert ("b", C) in adds(measured(seen, {"a": 4 * GIB, "b": 4 * GIB}, {C: 9 * GIB}))


def test_a_replica_that_lags_a_little_reserves_only_the_rest():
    sizes = {"a": 100 * GIB, "b": GIB}
    seen = measured(report(stream(ALL, "a"), stream({A, B}, "b")), sizes, {C: 2 * GIB})

    assert grown(replace(seen, queues=(stream(ALL, "a", caught_up=frozenset({A})), seen.queues[1]))) == [("b", C)]


def test_members_on_one_machine_share_their_room():
    seen = measured(report(stream({A})), {"log": 4 * GIB}, {B: 6 * GIB, C: 6 * GIB})
    together = replace(seen, disks={node: replace(disk, machine="one") for node, disk in seen.disks.items()})

    assert (grown(seen), grown(together)) == ([("log", B), ("log", C)], [("log", B)])


def test_redundancy_gets_the_room_before_a_further_replica_of_a_stream():
    seen = of_five(stream(FIVE - {E}, "a"), queue("z", members={A, B}))

    assert grown(measured(seen, {"a": 2 * GIB, "z": 3 * GIB}, {C: 0, D: 0, E: 4 * GIB})) == [("z", E)]


def test_further_replicas_of_a_stream_are_added_one_at_a_time():
    assert grown(of_five(stream(ALL))) == [("log", D)]
    assert grown(of_five(stream(ALL | {D}, caught_up=ALL))) == []


def test_a_member_that_arrived_after_the_inspection_is_not_taken_for_full():
    assert growth.missing_count(report(queue(members={A, B}), running={A, B}), ALL) == 1


def test_a_stream_with_its_redundancy_does_not_hold_up_a_retirement():
    seen = measured(of_five(stream(ALL | {E})), {"log": GIB}, {D: 0})

    assert placement.evacuation(seen, E, FIVE - {E}) == placement.Steps(remove=[(seen.queues[0], E)])


def test_load_is_not_evened_out_onto_a_full_member():
    seen = of_five(*(queue(name) for name in "abc"))
    sizes = dict.fromkeys("abc", GIB)

    assert {node for _, node in spread(measured(seen, sizes, {D: GIB}))} == {E}
    steps = placement.spreading(measured(seen, sizes, {D: GIB, E: GIB}))
    assert (steps.labels, len(steps.withheld)) == ((), 3)


def test_withheld_redundancy_is_a_fault_with_a_remedy():
    seen = measured(report(queue(members={A, B})), {"tasks": GIB}, {C: GIB})
    note = notes.in_words(seen)[-1]

    assert not note.kind.harmless
    assert str(note) == (
        f"replicas of 1 queue WITHHELD: /fog tasks needs 1.6 GiB on {C}, which has 1.0 GiB left above its disk alarm "
        f"DO: free disk space on {C}, or work off the queue"
    )


def test_an_unmeasured_disk_is_reported_with_the_way_around_it():
    seen = report(queue(members={A, B}))
    note = notes.in_words(replace(seen, disks={A: seen.disks[A]}))[-1]

    assert not note.kind.harmless
    assert f"the free disk space of {C} could not be measured" in note.what
    assert "rabbitmq-queues add_member" in note.do


def test_a_withheld_further_replica_is_told_and_degrades_nothing():
    seen = measured(of_five(stream(FIVE - {E}, "x" * 255)), {"x" * 255: GIB}, {E: GIB})
    [note] = notes.in_words(seen)

    assert (note.kind, q.short(seen)) == (NoteKind.DRIFT, ())
    assert "refuses a stream's consumers" in note.what
    assert "initial-cluster-size" in note.do
    assert len(str(note)) <= REMARK_LIMIT
