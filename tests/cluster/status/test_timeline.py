"""The timeline: what the incidents say about when a member was away, and what else happened."""

from rmqcluster.cluster.core.history_days import in_order
from rmqcluster.cluster.status.incidents.reading import read_incidents
from rmqcluster.cluster.status.timeline import CLUSTER, Mark, timeline
from tests.support.builders import history_builder as past
from tests.support.builders.history_builder import EVENING
from tests.support.builders.status_builder import A, C, status, store, without_c

NOW = 4000


def spans(row, *events, reading=None):
    """Those of the last hour, in seconds after `EVENING`."""
    incidents = read_incidents(in_order([*past.all_serve(), *events]), EVENING + NOW)
    found = timeline(incidents, status(reading or store()), EVENING + NOW - 3600, EVENING + NOW)[row]
    return [(span.mark, span.begin - EVENING, span.end and span.end - EVENING) for span in found]


def test_a_member_is_away_until_it_serves_again():
    events = [*past.power_cut(100, C), *past.power_cut(2000, C)]

    assert spans(C, *events) == [(Mark.FAILURE, 2000, 2020)]
    assert spans(A, *events) == spans(CLUSTER, *events) == []


def test_a_restart_is_a_short_planned_stop():
    events = [*past.restart_step(1000, A), past.command(1020, "restart", "done", 21)]

    assert spans(A, *events) == [(Mark.PLANNED, 1002, 1017)]
    assert spans(CLUSTER, *events) == [(Mark.PLANNED, 999, 1020)]


def test_the_status_outranks_a_history_that_lags():
    loss = past.away(3990, C, "unseen", by=A)

    assert spans(C, loss, reading=without_c()) == [(Mark.FAILURE, 3990, None)]
    assert spans(C, loss) == [(Mark.FAILURE, 3990, 3990)]
    assert spans(C, reading=without_c()) == [(Mark.FAILURE, NOW, None)]


def test_the_cluster_has_the_losses_and_the_unfinished_changes():
    events = [past.loss_event(past.loss(1000)), past.command(2000, "restart", "interrupted", 5)]

    assert spans(CLUSTER, *events) == [(Mark.TROUBLE, 1000, 1000), (Mark.UNFINISHED, 1995, 2000)]
