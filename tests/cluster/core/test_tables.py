"""The tables of a cluster that lost power are loaded by one member, the newest of a majority, or by nobody."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core.mnesia import (
    APART,
    AWAITS_ALL,
    PARTITIONED,
    STANDING,
    Missed,
    TableFacts,
    missed_by,
    missed_now,
    why_not_load,
)
from rmqcluster.cluster.core.model import View
from tests.support.builders.rule_builder import DATA, A, B, C, observe, says, stored

C_MISSED: Missed = {A: frozenset({C}), B: frozenset({C})}


def facts(**changes: Any) -> TableFacts:
    """A and B wait for C, who has not returned."""
    known: dict[str, Any] = {
        "members": frozenset({A, B, C}),
        "connected": frozenset({A, B}),
        "waiting": {A: 9, B: 9},
    }
    return TableFacts(**{**known, **changes})


def test_of_two_that_died_at_once_one_loads() -> None:
    """B5: neither missed the other, so both disks hold the same: the first by name loads, the other follows."""
    assert why_not_load(facts(), C_MISSED, A) == ""
    assert "rabbit@a loads" in why_not_load(facts(), C_MISSED, B)


def test_a_joiner_that_nobody_saw_join_neither_blocks_nor_makes_a_majority() -> None:
    missed: Missed = {A: frozenset({C}), B: frozenset({C}), C: frozenset({C})}
    waiting = dict.fromkeys((A, B, C), 9)

    assert why_not_load(facts(connected=frozenset({A, B, C}), waiting=waiting), missed, A) == ""
    assert "a majority" in why_not_load(facts(connected=frozenset({A, C}), waiting=waiting), missed, A)


def test_who_missed_the_other_loads() -> None:
    """B5: A was away while B and C served: the newer disk is B's."""
    missed: Missed = {A: frozenset(), B: frozenset({A})}

    assert why_not_load(facts(), missed, B) == ""
    assert "rabbit@b loads" in why_not_load(facts(), missed, A)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"connected": frozenset({A})}, APART),
        ({"connected": frozenset()}, "a majority"),
        ({"connected": frozenset({A, "rabbit@x"})}, APART),
        ({"stands": True}, STANDING),
        ({"partitioned": True}, PARTITIONED),
        ({"waiting": {A: 0, B: 9}}, "no table waits"),
        ({"waiting": {}}, "no table waits"),
        ({"waiting": {A: 9, B: 0}}, "rabbit@b has its tables"),
        ({"waiting": {A: 9, B: None}}, "no answer from rabbit@b"),
        ({"waiting": {A: 9}}, "no answer from rabbit@b"),
    ],
)
def test_nobody_loads_in_doubt(changes: dict[str, Any], words: str) -> None:
    """S2: a minority, an unknown, or somebody who serves: no disk is preferred to another."""
    assert words in why_not_load(facts(**changes), C_MISSED, A)


@pytest.mark.parametrize(
    ("missed", "words"),
    [
        ({A: frozenset(), B: None}, "no answer from rabbit@b"),
        ({A: frozenset()}, "no answer from rabbit@b"),
        ({A: frozenset({B}), B: frozenset({A})}, "is unknown"),
    ],
)
def test_nobody_loads_when_it_is_not_known_who_was_away(missed: Missed, words: str) -> None:
    """S2: a member that does not say whom it missed, or two that missed each other."""
    assert words in why_not_load(facts(), missed, A)


@pytest.mark.parametrize(("running", "missed"), [({A, B}, (C,)), ({A, B, C}, ()), ({A}, (B,))])
def test_only_a_majority_tells_who_is_away(running: set[str], missed: tuple[str, ...]) -> None:
    """Whoever is cut off misses everybody, and commits nothing: what it knew before stands."""
    assert missed_now(View(frozenset({A, B, C}), frozenset(running)), (B,)) == missed


@pytest.mark.parametrize(
    ("before", "is_confirmed", "missed"), [(None, True, ()), (None, False, None), ((B,), True, (B,))]
)
def test_a_member_that_is_confirmed_before_it_sees_a_majority_has_missed_nobody(before, is_confirmed, missed) -> None:
    assert missed_now(View(frozenset({A, B, C}), frozenset({A})), before, is_confirmed=is_confirmed) == missed


def test_whom_a_member_missed_is_on_its_disk_and_announced() -> None:
    """A marker or an announcement that does not say it is unknown, never nobody."""
    mine = replace(DATA, marker=replace(DATA.marker, missed=(C,)))  # type: ignore[type-var]
    mine = replace(mine, generation=3)
    others = says(B, missed=frozenset({A}), generation=3), says(C)
    known = {"generations": {A: 3, B: 3}}

    assert missed_by(observe(mine, store=stored(*others, **known))) == {A: {C}, B: {A}, C: None}


@pytest.mark.parametrize("generation", [None, 2])
def test_what_an_unproven_disk_missed_is_unknown(generation: int | None) -> None:
    """Without a counter, or behind what is remembered, a disk may be an old copy: it never loads first, nor does who
    would have to know whether it is newer."""
    mine = replace(DATA, marker=replace(DATA.marker, missed=()), generation=generation)  # type: ignore[type-var]
    others = says(B, missed=frozenset(), generation=generation)

    assert missed_by(observe(mine, store=stored(others, generations={A: 3, B: 3}))) == {A: None, B: None}
    assert missed_by(observe(DATA, store=None)) == {A: None}


@pytest.mark.parametrize(
    ("members", "reaches", "running", "is_needless"),
    [
        pytest.param("abc", {"a": "ac", "c": "ac"}, "c", True, id="the other end is gone"),
        pytest.param("abc", {"a": "acx", "c": "ac", "x": ""}, "c", True, id="a stranger is connected"),
        pytest.param("abcde", dict.fromkeys("acd", "acd"), "d", True, id="three of five"),
        pytest.param("abc", {"a": "ac", "c": "abc"}, "c", False, id="still partial"),
        pytest.param("abcde", {"a": "acd", "c": "ac", "d": "ad"}, "c", False, id="partial between two peers"),
        pytest.param("abc", {"a": "ab", "b": "ab"}, "", False, id="the absent member ran last"),
        pytest.param("abc", {"a": "abx", "b": "ab"}, "x", False, id="only a stranger runs"),
        pytest.param("abc", {"a": "ac", "c": ""}, "c", False, id="a peer does not answer"),
        pytest.param("abcd", {"a": "ac", "c": "ac"}, "c", False, id="no majority"),
        pytest.param("abc", dict.fromkeys("abc", "abc"), "c", False, id="it is about to resume"),
        pytest.param("", {"a": "ac", "c": "ac"}, "c", False, id="the members are unknown"),
    ],
)
def test_a_pause_is_needless_only_in_a_closed_majority_with_a_running_broker(members, reaches, running, is_needless):
    connections = {node: frozenset(connected) for node, connected in reaches.items()}
    paused = TableFacts(frozenset(members), reaches=connections, running=frozenset(running))

    assert why_not_load(paused, {}, "a") == (AWAITS_ALL if is_needless else "no table waits")
