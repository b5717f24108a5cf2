"""Tasks that not every worker can run are offered to one that can."""

import json
from dataclasses import replace

import pytest

from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.protocol.bundles import BUNDLE, packed, unpacked
from rmqcluster.tasks.protocol.messages import (
    CONCURRENCY,
    OPTIONAL,
    PREEMPTED,
    VALUES,
    Drop,
    Limits,
    Offer,
    Result,
    TaskClaim,
    decode,
    encode,
)
from rmqcluster.tasks.protocol.pace import gather_seconds
from rmqcluster.tasks.scheduling.leader import Heard, Reply
from tests.tasks.scheduling.offers_rig import RESIZE, WAITING, Term, report


@pytest.mark.parametrize("unable", [{"functions": ()}, {"secrets": ()}, {"trusts": ""}, {"trusts": "another"}])
def test_it_waits_for_a_worker_that_has_all_it_needs(unable):
    term = Term(WAITING)
    assert term.offers([report("unable", **unable)], 1) == []
    assert term.offers([report("able")], 2) == [("able", 1)]


def test_workers_fill_their_slots_and_no_more_and_the_smaller_one_comes_first():
    term = Term(*(replace(WAITING, id=f"{number}") for number in range(5)))
    workers = [report("old", trusts="", slots=8), report("big", tier="large", slots=2), report("little")]
    assert [to for to, _ in term.offers(workers, 1)] == ["little", "big", "big"]
    assert term.offers([], 1.5) == []


def test_an_offer_follows_a_worker_to_its_new_connection_until_it_is_claimed():
    term = Term(WAITING)
    term.work([report("one")], 1)
    assert term.offers([report("one", "new address")], 3.5) == [("new address", 1)]
    term.work([Heard(TaskClaim("one", term.tasks["id"].ticket, 0.0), "account", "new address")], 4)
    assert (term.offers([], 7), term.tasks["id"].state) == ([], State.RUNNING)


@pytest.mark.parametrize(("heard", "at"), [([], 8.5), ([report("one", trusts="", draining=True)], 2)])
def test_the_offer_of_a_silent_or_draining_worker_goes_to_another_and_costs_no_try(heard, at):
    term = Term(WAITING)
    term.work([report("one")], 1)
    term.work([*heard, report("two")], at)
    assert (term.offers([], at + 0.1), term.tasks["id"].failures) == ([("two", 2)], 0)


def test_a_new_leader_takes_back_direct_offers_instead_of_queueing_them():
    term = Term(offered=[replace(WAITING, state=State.DISPATCHED, attempt=1, token="token")])
    assert term.offers([report("one")], 0.1) == []
    assert term.offers([], 0.2) == [("one", 2)]


def test_only_a_worker_that_could_run_the_urgent_task_is_preempted():
    low = [Task(one, "low", "small", "low", 3, 5.0, State.RUNNING, 1, "t", one, "account") for one in ("able", "old")]
    term = Term(replace(WAITING, priority="high"), offered=low)
    assert term.work([report("able"), report("old", trusts="")], 1) == [Reply("able", Drop(low[0].ticket, PREEMPTED))]


@pytest.mark.parametrize(
    ("held", "rate", "seconds"), [(0, 0, 0), (5, 50, 0), (10, 0, 0.006), (1, 75, 0.01), (1, 900, 0.02), (900, 0, 0.05)]
)
def test_messages_wait_for_others_only_under_load(held, rate, seconds):
    assert gather_seconds(held, 2, rate) == pytest.approx(seconds)


def test_an_idle_leader_reads_the_database_when_it_is_woken_and_now_and_then():
    term = Term()
    term.work([report("one", slots=2)], 1)
    term.tasks["id"] = WAITING
    assert term.work([], 1.1, is_woken=False) == []
    assert term.offers([], 1.1) == [("one", 1)]
    term.tasks["later"] = replace(WAITING, id="later")
    assert [act.task.id for act in term.work([], 1.4, is_woken=False)] == ["later"]


def test_a_leader_with_a_backlog_offers_the_next_task_with_each_result():
    term = Term(WAITING, replace(WAITING, id="next"))
    term.work([report("one")], 1)
    result = Result("one", term.tasks["id"].ticket, "resize", "", False, 0, 0.0, 0.0, 0, "", b"1")
    assert [act.task.id for act in term.work([Heard(result, "account", "one")], 1.01, is_woken=False)] == ["next"]


def test_bundles_keep_messages_whole_and_in_order_within_their_limits():
    small = [TaskClaim("one", WAITING.ticket, float(number)) for number in range(201)]
    large = [Offer(WAITING.ticket, "a", "a", "", Limits(), b"\n" * size) for size in (2**20, 2**19, 2**19)]
    bundles = [unpacked(BUNDLE, body) for body in packed([*small, *large])]
    assert [len(one) for one in bundles] == [200, 1, 1, 1, 1]
    assert [one for bundle in bundles for one in bundle] == [*small, *large]


def test_a_damaged_bundle_is_refused():
    [whole] = packed([TaskClaim("one", WAITING.ticket, 0.0)])
    for body in (whole[:-1], whole + b"x", whole * 201, b"claim -1\n" + whole, b"\xff 1\nx", b"bundle 1\nx"):
        with pytest.raises(ValueError):  # noqa: PT011
            unpacked(BUNDLE, body)


def test_a_draining_worker_is_not_preempted_since_that_frees_no_slot():
    low = [Task(one, "low", "small", "low", 3, 5.0, State.RUNNING, 1, "t", one, "account") for one in ("new", "old")]
    term = Term(replace(WAITING, priority="high", needs=None), offered=low)
    workers = [report("new"), report("old", trusts="", draining=True)]
    assert term.work(workers, 1) == [Reply("new", Drop(low[0].ticket, PREEMPTED))]


def test_direct_offers_leave_room_for_an_offer_that_waits_in_a_queue():
    """Only the large worker can take either, and the idle small one hides that."""
    queued = Task("queued", "program", "large", "normal", 3, 5.0, State.DISPATCHED, 1, "token")
    term = Term(WAITING, replace(WAITING, id="next"), offered=[queued])
    workers = [report("big", tier="large", slots=2), report("idle", functions=(), slots=8)]
    assert [to for to, _ in term.offers(workers, 1)] == ["", "big"]


def test_a_worker_without_slots_has_no_room_however_many_tasks_it_has_just_ended():
    program = replace(WAITING, needs=None)
    term = Term(program)
    term.store.definitions = lambda: {"resize": Definition("resize", "program")}
    term.work([report("one")], 1)
    result = Result("one", term.tasks["id"].ticket, "resize", "", False, 0, 0.0, 0.0, 0, "", b"")
    term.tasks["next"] = replace(program, id="next")
    assert term.offers([Heard(result, "account", "one"), report("one", slots=0, trusts="")], 1.1) == []


@pytest.mark.parametrize(("reason", "expected"), [("a task of high priority needs its slot", True), ("other", False)])
def test_a_preemption_is_known_by_the_reason_that_every_release_sends(reason, expected):
    sent = {"worker": "w", "ticket": {"task": "t", "attempt": 1, "token": "k"}, "reason": reason, "started": True}
    assert decode("returned", json.dumps(sent).encode()).was_preempted is expected


@pytest.mark.parametrize("word", [VALUES, CONCURRENCY])
def test_it_waits_for_a_worker_with_the_ability_that_it_needs(word):
    definition = replace(RESIZE, concurrency=5 if word == CONCURRENCY else 1)
    needs = definition.needs_of(has_values=word == VALUES)
    term = Term(replace(WAITING, needs=needs, concurrency=definition.concurrency))
    assert term.offers([report("old"), report("other", abilities=("unknown",))], 1) == []
    assert term.offers([report("new", abilities=(word,))], 2) == [("new", 1)]


def test_a_result_is_read_with_and_without_the_later_fields():
    result = Result("one", WAITING.ticket, "resize", "no", False, 1, 0.0, 0.0, 0, "", b"")
    for sent in (result, replace(result, is_final=True, retry_seconds=1e12)):
        assert decode("result", encode(sent)) == sent
    released = {name: value for name, value in json.loads(encode(result)).items() if name not in OPTIONAL}
    assert decode("result", json.dumps(released).encode()) == result
    with pytest.raises(ValueError, match="retry_seconds"):
        decode("result", encode(replace(result, retry_seconds=-1.0)))
