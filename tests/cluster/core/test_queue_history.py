"""Stuck and leaderless queues are told apart from busy ones and from elections."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueHistory, QueueKind, QueueReport, critical_without
from rmqcluster.cluster.core.queues.notes import stuck_labels
from rmqcluster.cluster.store.fields import REMARK_LIMIT
from tests.support.builders.remark_builder import notes_as_sent
from tests.support.builders.status_builder import ALL, A, B, C

WELL = QueueFacts("/", "q", QueueKind.QUORUM, True, A, ALL, ALL, ALL)
ELECTING = replace(WELL, leader=None)


def behind(*nodes, index=7):
    return replace(WELL, behind=frozenset((node, index) for node in nodes))


def judged(*queues, every=30.0, running=ALL):
    history = QueueHistory()
    return [history.judge(QueueReport((one,), ALL, running), n * every) for n, one in enumerate(queues)][-1]


@pytest.mark.parametrize(
    ("queue", "words"),
    [
        (
            behind(B, C),
            f"STUCK, nothing is confirmed: / q DO: rule out overload, then restart {B}, then {C}, one at a time",
        ),
        (
            behind(A, B, C),
            f"STUCK, nothing is confirmed: / q DO: rule out overload, then restart {B}, then {C}, one at a time",
        ),
        (behind(A), f"STUCK, nothing is confirmed: / q DO: rule out overload, then restart {A}, then {B}, then {C}"),
        (behind(C), f"STUCK replicas, a majority confirms: / q DO: rule out overload, then restart {C}"),
        (
            replace(WELL, online=ALL - {C}),
            f"STUCK replicas, a majority confirms: / q DO: rule out overload, then restart {C}",
        ),
        (ELECTING, "delete and declare these queues again"),
    ],
)
def test_advice_needs_the_same_symptom_for_long_enough(queue, words):
    """Not one inspection, nor quick ones, nor with a recovery or a long gap between them."""
    assert any(words in note for note in notes_as_sent(judged(queue, queue, queue)))
    brief = judged(queue), judged(queue, queue, every=2), judged(queue, WELL, queue), judged(queue, queue, every=900)
    assert not [note for report in brief for note in notes_as_sent(report) if " DO: " in note]


def test_a_replica_that_lags_and_advances_is_not_stuck():
    """Under load some always lag."""
    assert notes_as_sent(judged(behind(B, C), behind(B, C, index=8), behind(B, C, index=9))) == ()


def test_a_leader_without_its_members_is_not_to_blame():
    """Restarting it would not help."""
    assert not judged(behind(A), behind(A), running=frozenset({A})).queues[0].stuck


def test_a_stuck_replica_does_not_count_towards_a_majority():
    """Even where its counters equal those of the leader."""
    assert critical_without(judged(behind(C), behind(C)), B) == ("/ q",)


def test_long_names_do_not_cut_off_the_command():
    """An announced note has a limited length."""
    queues = tuple(replace(WELL, name=str(n) * 150, stuck=frozenset({C})) for n in range(5))
    [note] = notes_as_sent(QueueReport(queues, ALL, ALL))
    assert note[:REMARK_LIMIT].endswith(f"and 4 more DO: rule out overload, then restart {C}: rabbitmqctl -n {C} stop")


def test_a_stuck_stream_has_causes_that_no_restart_cures():
    stuck = replace(WELL, kind=QueueKind.STREAM, stuck=frozenset({C}))
    queues = tuple(replace(stuck, name=str(n) * 85) for n in range(5))
    [note] = notes_as_sent(QueueReport(queues, ALL, ALL))
    causes = "blocked ports 6000 to 6500, and an old address in DNS or /etc/hosts"
    assert note[:REMARK_LIMIT].endswith(f"{causes}, then restart {C}: rabbitmqctl -n {C} stop")


def test_the_restart_of_another_member_hides_no_stuck_replica():
    """It does give an election more time."""
    history, queues = QueueHistory(), (behind(C), replace(ELECTING, name="electing"))
    history.judge(QueueReport(queues, ALL, ALL - {B}), 0.0)
    stuck, electing = history.judge(QueueReport(queues, ALL, ALL), 60.0).queues
    assert (stuck.stuck, electing.stays_leaderless) == ({C}, False)


def test_a_replica_that_is_back_is_reported_until_it_advances():
    down = replace(WELL, online=ALL - {C}, caught_up=ALL - {C})
    loading = replace(WELL, caught_up=ALL - {C})
    back = replace(behind(C), caught_up=ALL - {C})
    advanced = replace(behind(C, index=8), caught_up=ALL - {C})
    for inspections in ((loading,), (loading, back), (back, back)):
        assert notes_as_sent(judged(down, *inspections, every=2)) == (
            "replicas are back, but not yet seen to catch up: / q DO: wait for the next inspection",
        )
    for inspections in ((WELL,), (WELL, back), (back, advanced), (back, advanced, advanced)):
        assert notes_as_sent(judged(down, *inspections, every=2)) == ()
    [note] = notes_as_sent(judged(down, back, back))
    assert note.startswith("STUCK")


def test_only_stuck_queues_are_announced():
    assert stuck_labels(judged(behind(C))) == ()
    assert stuck_labels(judged(behind(C), behind(C))) == ("/ q",)
