"""Replicas follow the size of the cluster, unless its settings or a queue say otherwise."""

from dataclasses import replace

import pytest

from rmqcluster.base.config.policy import Policy
from rmqcluster.cluster.core import placement
from rmqcluster.cluster.core.queues import growth, notes
from tests.support.builders.rule_builder import measured, queue, report

NODES = [f"rabbit@{letter}" for letter in "abcde"]
FIVE = frozenset(NODES)
GIB = 2**30


def on(count, **changes):
    return queue(leader=NODES[0], members=NODES[:count], **changes)


def among_five(facts, spare=2**40):
    return measured(report(facts, listed=FIVE, running=FIVE), {"tasks": GIB}, dict.fromkeys(NODES[3:], spare))


def added(seen):
    planned = growth.plan(seen, FIVE, 5)
    return [node for _, node in (*planned.starting, *planned.waiting)]


@pytest.mark.parametrize(("size", "in_new", "in_existing"), [(1, 1, 1), (3, 3, 3), (5, 5, 3), (7, 7, 3)])
def test_the_number_of_replicas_follows_the_size_only_with_the_setting(size, in_new, in_existing):
    assert Policy(size=size, replicas_max=7).replicas == in_new
    assert Policy(size=size).replicas == in_existing


@pytest.mark.parametrize(("count", "more"), [(1, 2), (3, 1), (4, 1), (5, 0)])
def test_replicas_beyond_three_are_added_one_at_a_time(count, more):
    assert len(added(among_five(on(count)))) == more


def test_the_fifth_replica_waits_until_the_fourth_has_caught_up():
    assert added(among_five(on(4, caught_up=frozenset(NODES[:3])))) == []


def test_a_declared_size_is_kept():
    seen = among_five(on(3, declared_target=3))

    assert (added(seen), notes.in_words(seen, 5)) == ([], ())


def test_a_queue_that_has_yet_to_grow_degrades_the_verdict():
    [note] = notes.in_words(among_five(on(3)), 5)

    assert note.what.startswith("1 queue at 3/5 replicas")
    assert not note.kind.harmless


def test_an_extra_replica_without_room_is_named_but_blocks_no_change():
    seen = among_five(on(3), spare=GIB)
    [note] = notes.in_words(seen, 5)

    assert added(seen) == []
    assert "WITHHELD" in note.what
    assert "survives the loss of fewer members" in note.what
    assert note.kind.harmless


@pytest.mark.parametrize("changes", [{"online": frozenset(NODES[:2])}, {"declared_target": 5}])
def test_a_lack_of_room_excuses_neither_a_stopped_replica_nor_a_declared_size(changes):
    found = notes.in_words(among_five(on(3, **changes), spare=GIB), 5)

    assert not all(note.kind.harmless for note in found)


def test_spreading_does_not_take_a_growing_queue_for_one_that_moves():
    steps = placement.spreading(among_five(on(4)), 7)

    assert ([node for _, node in steps.add], steps.remove, steps.lead) == ([NODES[4]], [], [])


@pytest.mark.parametrize(("spare", "is_replaced"), [(2**40, True), (GIB, False)])
def test_a_retiring_members_extra_replica_is_replaced_only_where_it_fits(spare, is_replaced):
    leaving = NODES[2]
    seen = replace(among_five(on(4), spare), drained=frozenset({leaving}))
    steps = placement.evacuation(seen, leaving, FIVE - {leaving}, 7)

    assert (bool(steps.add), bool(steps.remove), steps.withheld) == (is_replaced, not is_replaced, [])
