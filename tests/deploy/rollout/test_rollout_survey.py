"""What a rollout reads from the members' own words."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.model import Policy
from rmqcluster.cluster.core.remarks import NoteKind, QueueNote
from rmqcluster.cluster.status.model import Sources
from rmqcluster.deploy.rollout import moves
from rmqcluster.deploy.rollout.model import Deployment, Observed, Seat
from rmqcluster.deploy.rollout.survey import survey_of
from tests.support.builders.status_builder import BOOTING, A, B, C, coordinator, said, store, view

LOOP = "its broker exited 2 times, last: port 5672 is in use by another process"


def surveyed(announcements):
    return survey_of(Sources(policy=Policy(), store=store(announcements), store_address="redis:6379")).member(C)


@pytest.mark.parametrize(("trouble", "failure"), [(LOOP, LOOP), ("the boot takes long", ""), ("", "")])
def test_a_broker_that_exits_again_and_again_has_failed(trouble, failure):
    others = {node: said(node, view(A, B)) for node in (A, B)}
    assert surveyed({**others, C: said(C, **BOOTING, trouble=trouble, crash_loop=trouble == LOOP)}).failure == failure


def test_earlier_exits_of_a_broker_that_runs_are_no_failure():
    assert surveyed({A: said(A), B: said(B), C: said(C, trouble=LOOP, crash_loop=True)}).failure == ""


@pytest.mark.parametrize(
    ("alarms", "kind", "running", "expected"),
    [
        ((f"disk {A}",), NoteKind.SHORT, (A, B, C), True),
        ((), NoteKind.SHORT, (A, B, C), False),
        ((f"disk {A}",), NoteKind.STUCK, (A, B, C), False),
        ((f"disk {A}",), NoteKind.SHORT, (A, B), False),
    ],
)
def test_an_alarm_withholds_replicas_only_if_some_are_missing_while_all_members_serve(alarms, kind, running, expected):
    announcements = {node: said(node, view(*running, alarms=alarms)) for node in running}
    announcements[A] = replace(announcements[A], notes=(QueueNote("a finding", kind=kind),))
    assert survey_of(Sources(policy=Policy(), store=store(announcements))).alarm_withholds_replicas is expected


@pytest.mark.parametrize(
    ("kind", "unsettled", "full_queues"), [(NoteKind.FULL, "", "a finding"), (NoteKind.TROUBLE, "a finding", "")]
)
def test_a_full_queue_is_named_but_not_waited_for(kind, unsettled, full_queues):
    inspected = coordinator(QueueNote("a finding", kind=kind), whole=frozenset(f"i-{node}" for node in (A, B, C)))
    survey = survey_of(Sources(policy=Policy(), store=inspected))
    assert (survey.unsettled, survey.full_queues) == (unsettled, full_queues)


@pytest.mark.parametrize(
    ("kind", "is_caught_up", "is_foreign"),
    [
        (None, True, True),
        (NoteKind.SHORT, False, True),
        (NoteKind.FULL, True, True),
        (NoteKind.LEADERLESS, True, False),
        (NoteKind.TROUBLE, True, False),
        (None, False, False),
    ],
)
def test_an_alarm_ends_the_wait_only_if_it_explains_all_the_trouble(kind, is_caught_up, is_foreign):
    whole = frozenset(f"i-{node}" for node in (A, B, C) if is_caught_up)
    notes = (QueueNote("a finding", kind=kind),) if kind else ()
    announcements = {node: said(node, view(A, B, C, alarms=(f"disk {A}",))) for node in (A, B, C)}
    announcements[A] = replace(announcements[A], notes=notes, whole=whole)
    survey = survey_of(Sources(policy=Policy(), store=store(announcements)))
    observed = Observed(Deployment(tuple(Seat(node, node, True, True, True) for node in (A, B, C))), survey)

    assert moves.is_held_by_alarm(observed) == is_foreign
    assert ("alarm" in moves.last_move(observed).why) == is_foreign
