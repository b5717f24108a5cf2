"""Idempotent tasks, lost workers, and reservations that travel in their offers."""

from dataclasses import replace

import pytest

from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.definition import read
from rmqcluster.tasks.model import State
from rmqcluster.tasks.protocol.messages import IDEMPOTENT, RESERVED_OFFERS, BarrierMarker, Limits, Offer, Result, Ticket
from rmqcluster.tasks.scheduling.rounds import Heard
from rmqcluster.tasks.scheduling.rules import Case, LeaseEnded, decide
from rmqcluster.tasks.worker.assignments import UNCONFIRMED_MAX, Assignments, Send, Start
from tests.tasks.scheduling.offers_rig import WAITING, Term, report

HARMLESS = replace(WAITING, is_idempotent=True)


def latest(address=None, **changes):
    return report("one", address, abilities=(RESERVED_OFFERS, IDEMPOTENT), **changes)


@pytest.mark.parametrize("lines", ["idempotent = true\nretries = 0", 'idempotent = "false"', "idempotent = 1"])
def test_a_definition_that_cannot_be_idempotent_is_refused(lines):
    with pytest.raises(ConfigurationError, match="idempotent: "):
        read(f'[job]\nrun = "job"\n{lines}')


def test_only_the_first_loss_has_no_backoff_and_none_costs_an_idempotent_task_a_retry():
    running = replace(WAITING, state=State.RUNNING)
    tasks = running, replace(running, losses=1), replace(running, is_idempotent=True, failures=3)
    verdicts = [decide(Case(task, LeaseEnded())) for task in tasks]
    assert [(verdict.state, verdict.counts, verdict.delay_seconds > 0) for verdict in verdicts] == [
        (State.WAITING, True, False),
        (State.WAITING, True, True),
        (State.WAITING, False, False),
    ]


@pytest.mark.parametrize(
    ("task", "reconnects", "marker_at", "state"),
    [
        (HARMLESS, False, 2.1, State.WAITING),
        (WAITING, False, 2.1, State.RUNNING),
        (HARMLESS, True, 2.1, State.RUNNING),
        (HARMLESS, False, 6, State.RUNNING),  # the inbox was held up, and so may the worker be
    ],
)
def test_a_closed_connection_takes_only_idempotent_tasks_from_a_worker(task, reconnects, marker_at, state):
    term = Term(task)
    term.work([latest()], 1)
    term.leader.note_closed("one", 2)
    markers = [Heard(act, "scheduler", "") for act in term.work([], 2) if isinstance(act, BarrierMarker)]
    term.work([latest("new address", granted=(term.tasks["id"].ticket,))] * reconnects + markers, marker_at)
    assert (term.tasks["id"].state, term.tasks["id"].failures) == (state, 0)


@pytest.mark.parametrize(("closed_at", "state"), [(4.5, State.WAITING), (10, State.RUNNING)])
def test_a_connection_that_closes_after_a_silence_is_no_sign_of_death(closed_at, state):
    """A worker that was cut off has left it, and its goodbye can arrive before it has connected again."""
    term = Term(HARMLESS)
    term.work([latest()], 1)
    term.leader.note_closed("one", closed_at)
    markers = [Heard(act, "scheduler", "") for act in term.work([], closed_at) if isinstance(act, BarrierMarker)]
    term.work(markers, closed_at + 0.1)
    assert term.tasks["id"].state is state


@pytest.mark.parametrize(
    ("task", "worker", "reserved_at"),
    [(WAITING, latest(at=7.0), 7.0), (replace(WAITING, failures=3), latest(), None), (WAITING, report("one"), None)],
)
def test_an_offer_brings_a_reservation_but_not_for_a_last_try_or_an_older_worker(task, worker, reserved_at):
    [offer] = (term := Term(task)).work([worker], 1)
    assert (offer.reserved_at, term.tasks["id"].is_reserved) == (reserved_at, reserved_at is not None)


def test_a_worker_without_a_name_is_no_addressee_of_what_goes_to_the_queues():
    [act] = Term(replace(WAITING, needs=None)).work([report("", "address", abilities=(RESERVED_OFFERS,))], 1)
    assert (act.to, act.reserved_at) == ("", None)


def test_a_reservation_that_did_not_arrive_is_repeated_by_any_leader_or_taken_back():
    (first := Term(WAITING)).work([latest()], 1)
    term = Term(offered=[replace(first.tasks["id"], addressee="")])
    assert term.offers([latest("new address")], 2) == [("new address", 1)]
    term.work([latest(trusts="", draining=True)], 3)
    assert (term.tasks["id"].state, term.tasks["id"].failures) == (State.WAITING, 0)


def offer(number, is_idempotent):
    what = Ticket(str(number), 1, "token"), "job", "job", "", Limits(), b""
    return Offer(*what, may_reserve=True, reserved_at=0.0, is_idempotent=is_idempotent)


def run_without_confirms(assignments, acts):
    """How many tasks start, and what is sent."""
    for act in acts:
        if isinstance(act, Start):
            acts += assignments.ended(Result("one", act.offer.ticket, "job", "", False, 0, 0, 0, 0, "", b""), 0)
    return sum(isinstance(act, Start) for act in acts), [act.message for act in acts if isinstance(act, Send)]


@pytest.mark.parametrize(
    ("kinds", "starts"), [([True] * 30, 1 + UNCONFIRMED_MAX), ([True, True, False, True], 2), ([False, True], 0)]
)
def test_a_slot_goes_on_without_confirms_only_among_idempotent_tasks(kinds, starts):
    assignments = Assignments("one", 1)
    acts = [act for number, kind in enumerate(kinds) for act in assignments.offered(offer(number, kind), 0)]
    started, sent = run_without_confirms(assignments, acts)
    assert started == starts
    acts = [act for message in sent for act in assignments.confirmed(message, 0)]
    assert run_without_confirms(assignments, acts)[0] == (30 - starts if all(kinds) else 1)


@pytest.mark.parametrize("now", [9.9, 10.1, 3600])
def test_a_copy_of_an_offer_starts_nothing(now):
    assignments = Assignments("one", 1)
    for message in run_without_confirms(assignments, assignments.offered(offer(1, True), 0))[1]:
        assignments.confirmed(message, 0)
    assignments.tick(now)
    assert run_without_confirms(assignments, assignments.offered(offer(1, True), now))[0] == 0
