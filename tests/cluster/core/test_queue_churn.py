"""Queues and virtual hosts that come and go are told apart from broken ones."""

from collections import Counter
from dataclasses import replace

import pytest

from rmqcluster.cluster.core.queues import churn
from rmqcluster.cluster.core.queues import facts as q
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueHistory, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.notes import in_words
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.cluster.core.queues.temporary import StrandedQueues
from tests.support.builders.remark_builder import notes_as_sent
from tests.support.builders.status_builder import ALL, A, B, C

NONE = frozenset()
WHOLE = QueueFacts("/", "q", QueueKind.QUORUM, True, A, ALL, ALL, ALL, ids=frozenset({1}))
UNSTARTED = replace(WHOLE, leader=None, online=NONE, caught_up=NONE, ids=NONE)
ELECTING = replace(WHOLE, leader=None, caught_up=NONE)
LAGGING = replace(WHOLE, caught_up=frozenset({A}), behind=frozenset({(B, 1), (C, 1)}))
SHORT = replace(WHOLE, online=ALL - {C}, caught_up=ALL - {C})
SILENT = replace(WHOLE, unresponsive=frozenset({C}))
REPLICA = DownPart(C, PartKind.REPLICA, PartState.STOPPED, "/", "q")
VHOST = DownPart(C, PartKind.VHOST, PartState.STOPPED, "tenant")


def look(*things, running=ALL):
    queues = tuple(thing for thing in things if isinstance(thing, QueueFacts))
    parts = tuple(thing for thing in things if isinstance(thing, DownPart))
    return QueueReport(queues, ALL, running, down_parts=parts)


def again(queue, number=2):
    return replace(queue, ids=frozenset({number}))


def confirmed(first, *later, previous=None):
    confirmation = churn.Confirmation(first, previous)
    for report in later:
        assert confirmation.is_in_doubt
        confirmation.add(report)
    return confirmation


@pytest.mark.parametrize("previous", [None, look(), look(WHOLE)], ids=["first inspection", "new", "known"])
@pytest.mark.parametrize(
    "looks",
    [
        pytest.param([look(UNSTARTED), look(ELECTING), look(WHOLE)], id="declared"),
        pytest.param([look(SHORT, REPLICA), look(UNSTARTED, REPLICA), look()], id="deleted"),
        pytest.param([look(WHOLE, REPLICA), look()], id="deleted during a look"),
        pytest.param([look(SILENT), look()], id="deleted during its ping"),
        pytest.param([look(ELECTING), look(UNSTARTED), look(again(ELECTING), REPLICA)], id="declared again"),
        pytest.param([look(UNSTARTED), look(replace(UNSTARTED, name="next"))], id="one after the other"),
        pytest.param([look(VHOST), look(replace(VHOST, vhost="next"))], id="vhosts"),
        pytest.param([look(WHOLE, VHOST), look(UNSTARTED, REPLICA)], id="deleted during a later look"),
    ],
)
def test_what_comes_or_goes_is_no_fault_and_holds_up_nothing(looks, previous):
    confirmation = confirmed(*looks, previous=previous)
    report = confirmation.report

    assert not confirmation.is_in_doubt
    assert (notes_as_sent(report), report.down_parts) == ((), ())
    assert q.all_caught_up(report, ALL)
    assert not q.critical_without(report, B)


@pytest.mark.parametrize("broken", [(UNSTARTED,), (ELECTING,), (SHORT, REPLICA), (SILENT,), (VHOST,)])
def test_a_fault_that_stays_is_reported_amid_churn_and_then_costs_no_further_look(broken):
    looks = [look(*broken, replace(UNSTARTED, name=f"job-{number}")) for number in range(4)]
    report = confirmed(*looks, previous=look(WHOLE)).report

    assert report == look(*broken)
    assert not confirmed(report, previous=report).is_in_doubt


def test_a_queue_that_breaks_during_an_inspection_is_kept_and_left_to_the_next():
    report = confirmed(look(WHOLE, VHOST), look(SHORT)).report

    assert report.queues == (WHOLE,)
    assert confirmed(look(SHORT), look(SHORT), previous=report).report.queues == (SHORT,)


@pytest.mark.parametrize(
    ("first", "previous"),
    [
        pytest.param(look(WHOLE), None, id="at rest"),
        pytest.param(look(LAGGING), look(WHOLE), id="under load"),
        pytest.param(look(SHORT, running=ALL - {C}), look(WHOLE), id="a member is down"),
        pytest.param(look(SHORT, REPLICA), look(SHORT, running=ALL - {C}), id="a member returns"),
        pytest.param(replace(look(SHORT), drained=frozenset({C})), None, id="a member is drained"),
        pytest.param(look(ELECTING, running=frozenset({A})), None, id="no majority"),
        pytest.param(look(SHORT, replace(VHOST, state=PartState.UNKNOWN)), None, id="a broker hangs"),
    ],
)
def test_one_look_is_enough(first, previous):
    confirmation = confirmed(first, previous=previous)
    assert (confirmation.is_in_doubt, confirmation.report) == (False, first)


def test_the_lag_of_a_queue_that_was_just_declared_is_looked_at_again():
    assert confirmed(look(again(LAGGING)), previous=look(WHOLE)).is_in_doubt


def test_no_earlier_look_hides_the_loss_of_a_member():
    lost = look(ELECTING, running=ALL - {C})
    confirmation = confirmed(look(WHOLE, VHOST), lost)
    assert (confirmation.is_in_doubt, confirmation.report) == (False, lost)


def led_by(node, prefix, count=6, **changes):
    return [replace(WHOLE, name=f"{prefix}-{number}", leader=node, **changes) for number in range(count)]


def test_only_queues_that_last_call_for_a_rebalance():
    ages = churn.QueueAges()

    def is_called_for(now, *queues, running=ALL):
        return q.is_worth_rebalancing(ages.judge(look(*queues, running=running), now), running)

    assert not is_called_for(0)
    assert not is_called_for(30, *led_by(A, "job"))
    assert not is_called_for(32, *led_by(A, "job"))
    assert not is_called_for(60, *map(again, led_by(A, "job")))
    assert is_called_for(90, *map(again, led_by(A, "job")))
    assert is_called_for(92, *led_by(A, "other"), running=ALL - {C})


def test_a_rebalance_spreads_young_queues_too_and_moves_no_other_for_them():
    lasting = [*led_by(A, "a", 1), *led_by(B, "b", 1), *led_by(C, "c", 1)]
    moves = q.rebalance_moves(look(*lasting, *led_by(A, "job", is_young=True)), ALL)

    assert all(move.name.startswith("job") for move in moves)
    assert Counter(move.to for move in moves) == {B: 2, C: 2}


def test_a_rebalance_waits_for_its_own_moves_and_not_for_later_queues():
    first = look(*led_by(A, "job"))

    assert len(churn.moves_left(first, first)) == 4
    assert churn.moves_left(first, look(*first.queues, replace(WHOLE, leader=B)))
    assert not churn.moves_left(first, look(*led_by(A, "next")))
    assert not churn.moves_left(first, look(*map(again, first.queues)))


def test_temporary_queues_are_named_only_once_the_janitors_have_had_time_to_remove_them():
    history = QueueHistory()
    report = replace(look(running=ALL - {C}), stranded=(StrandedQueues(C, 1, ("/ replies",)),))

    assert [in_words(history.judge(report, now)) for now in (0, 2)] == [(), ()]
    [note] = in_words(history.judge(report, 4))
    assert "BLOCKED are clients of / replies" in note.what
