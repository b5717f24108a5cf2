"""What a member notes for the history of its own state, its peers and Redis."""

from dataclasses import replace

from rmqcluster.cluster.core.history_days import DAYS_KEPT
from rmqcluster.cluster.core.model import View
from rmqcluster.cluster.core.records import NO_MAJORITY
from rmqcluster.supervisor.agent.sightings import Sightings
from tests.support.builders.rule_builder import (
    ALL,
    NOW,
    SEES_NOBODY,
    STARTING,
    A,
    B,
    C,
    broker,
    committed,
    member,
    serving,
)

WITHOUT_C = View(ALL, frozenset({A, B}))
EVERYBODY = committed(member(A), member(B), member(C))
C_IS_SILENT = committed(member(A), member(B))


def noted(*changes, first=None):
    """What A notes for each of these observations, a second apart, after one in which all serve."""
    sightings = Sightings()
    observations = [serving(**{"store": EVERYBODY, **change}) for change in (first or {}, *changes)]
    rounds = [
        list(sightings.events(replace(o, now=NOW + second), member(A), 5000.0 + second))
        for second, o in enumerate(observations)
    ]
    return [event for events in rounds[1:] for event in events]


def test_nothing_is_noted_while_nothing_changes():
    assert noted({}, {}, {}) == []


def test_a_member_that_serves_says_so_again_before_the_history_forgets_it():
    """Only that tells a later start from a first one, after a power cut of all hosts."""
    sightings, o = Sightings(), serving(store=EVERYBODY)
    days = [list(sightings.events(replace(o, now=NOW + 86400 * day), member(A), 5000.0)) for day in range(DAYS_KEPT)]
    assert {day: [event.values for event in days[day]] for day in range(1, DAYS_KEPT) if days[day]} == {
        day: [(A, "3", A, B, C)] for day in (7, 14)
    }


def test_a_lost_peer_is_dated_from_when_the_broker_missed_it():
    gone, back = noted({"view": WITHOUT_C}, {"view": WITHOUT_C}, {"view": WITHOUT_C, "store": C_IS_SILENT}, {})
    assert (gone.values, gone.at, back.text) == ((C, "3", "unseen"), 5001.0, f"{C} serves")


def test_a_peer_that_serves_beyond_one_broken_link_is_not_away():
    assert noted(*[{"view": WITHOUT_C}] * 30) == []


def test_a_broker_that_has_just_booted_misses_nobody_at_once():
    unseen = {"view": WITHOUT_C, "store": C_IS_SILENT}
    assert noted(*[unseen] * 10, first=unseen) == []
    assert [event.values for event in noted(*[unseen] * 20, first=unseen)] == [(C, "3", "missing")]


def test_a_broker_that_has_paused_itself_misses_all_others():
    paused = member(A, state=NO_MAJORITY, view=None)
    events = Sightings().events(serving(broker=broker(STARTING), view=None), paused, 5000.0)
    assert next(events).values[2:] == ("minority", B, C)


def test_it_needs_neither_redis_nor_a_majority():
    alone = {"view": SEES_NOBODY, "store": None, "store_since": NOW, "store_trouble": "connection refused"}
    assert [event.text for event in noted(*[alone] * 8, {}) if event.kind != "rollout"] == [
        f"{A} sees no majority; it misses {B}, {C}",
        "Redis cannot be used: connection refused",
        *(f"{node} serves" for node in (A, B, C)),
        "Redis answers again",
    ]
