"""What becomes of a task, which one is offered next, and what a definition may say: decided without any server."""

from collections import Counter
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.definition import read
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.protocol.messages import (
    Drop,
    Limits,
    Offer,
    Release,
    Result,
    TaskClaim,
    Ticket,
    WorkerReport,
    decode,
    encode,
)
from rmqcluster.tasks.scheduling.capacity import Capacity, Room, Turns, to_preempt
from rmqcluster.tasks.scheduling.rules import JITTER, RULES, Case, Event, LeaseEnded, Undelivered, decide

TASK = Task("id", "report", "small", "normal", 2, 5.0, State.RUNNING, 1, "token", "me", "worker1")


def result(error: str = "", *, again: bool = False, ticket: Ticket = TASK.ticket) -> Result:
    return Result("me", ticket, "report", error, again, 1, 0.1, 0.1, 1, "", b"")


def test_the_table_is_in_order() -> None:
    """Numbers rise, and the last row of each event matches always."""
    numbers = [rule.number for rule in RULES]
    assert numbers == sorted(set(numbers))
    for event in {one for rule in RULES for one in rule.on}:
        assert not [rule for rule in RULES if event in rule.on][-1].when


@pytest.mark.parametrize(
    ("task", "event", "rule", "state", "seconds"),
    [
        (TASK, result(), 40, State.SUCCEEDED, 0),
        (TASK, result("exit code 1"), 60, State.WAITING, 5),
        (replace(TASK, failures=1), result("exit code 1"), 60, State.WAITING, 10),
        (replace(TASK, failures=2), result("exit code 1"), 70, State.FAILED, 0),
        (replace(TASK, failures=2), result("exit code 75", again=True), 50, State.WAITING, 5),
        (replace(TASK, failures=2, postponed=100), result("exit code 75", again=True), 70, State.FAILED, 0),
        (TASK, LeaseEnded(), 58, State.WAITING, 0),
        (replace(TASK, losses=1), LeaseEnded(), 60, State.WAITING, 5),
        (replace(TASK, retries=0), LeaseEnded(), 70, State.FAILED, 0),
        (TASK, Release("me", TASK.ticket, "it stops", True), 80, State.WAITING, 0),
        (replace(TASK, retries=0), Release("me", TASK.ticket, "it stops", True), 75, State.FAILED, 0),
        (replace(TASK, worker="", state=State.DISPATCHED), Undelivered(TASK.ticket, "returned"), 86, State.WAITING, 5),
        (TASK, Undelivered(TASK.ticket, "returned"), 85, None, 0),
        (TASK, Undelivered(Ticket("id", 0, "token"), "returned"), 10, None, 0),
        (TASK, result(ticket=Ticket("id", 1, "guessed")), 10, None, 0),
        (TASK, replace(result(), worker="other"), 20, None, 0),
        (None, result(), 10, None, 0),
    ],
)
def test_what_becomes_of_it(task: Task | None, event: Event, rule: int, state: State | None, seconds: float) -> None:
    """Each kind of end, with the row that decides it and the pause before the next try."""
    found = decide(Case(task, event, "worker1"))
    assert (found.rule, found.state) == (rule, state)
    assert seconds <= found.delay_seconds <= seconds * (1 + JITTER * found.counts)


def test_tasks_that_fail_together_do_not_come_back_together() -> None:
    """Their pauses are spread over a quarter of the backoff."""
    pauses = [decide(Case(replace(TASK, token=str(n), losses=1), LeaseEnded())).delay_seconds for n in range(100)]
    assert 5 <= min(pauses) < 5.2 < 6 < max(pauses) <= 6.25


def test_nobody_speaks_for_a_worker_of_another_account() -> None:
    """An intruder who has read token and name of the worker still has another login."""
    assert decide(Case(TASK, result(), "worker2")).rule == 20


def test_priorities_share_and_none_starves() -> None:
    """While all three wait, 16 to 4 to 1; alone, each gets everything."""

    def waiting(*priorities: str) -> list[Task]:
        return [replace(TASK, id=f"{one}{n}", priority=one) for one in priorities for n in range(500)]

    room, turns = [Room("small", 210)], Turns()
    chosen = turns.choose(waiting("low", "normal", "high"), Capacity(room, []))
    assert Counter(task.priority for task in chosen) == {"high": 160, "normal": 40, "low": 10}
    assert len(turns.choose(waiting("low"), Capacity(room, []))) == 210


def test_larger_workers_take_smaller_tasks_but_not_the_other_way() -> None:
    """One large worker with two slots and a small one: three small tasks fit, or two large and a small one."""
    rooms = [Room("large", 2), Room("small", 1)]
    large = replace(TASK, tier="large")
    capacity = Capacity(rooms, [])
    found = Turns().choose([large, large, large, TASK, TASK], capacity)
    assert Counter(task.tier for task in found) == {"large": 2, "small": 1}
    assert not Capacity(rooms, [TASK, TASK, TASK]).fits("large")


def test_the_youngest_low_one_makes_room() -> None:
    """Not one that may run once, was ended often, or runs where the high one could not."""
    high = replace(TASK, priority="high", state=State.WAITING, tier="medium")
    low = [replace(TASK, id=str(n), priority="low", worker="big") for n in range(3)]
    others = [replace(low[0], retries=0), replace(low[0], preempted=3), replace(low[0], worker="little")]
    offered = {str(n): task for n, task in enumerate([*low, *others])}
    assert to_preempt([high], offered, {"big": Room("large", 2), "little": Room("small", 2)}) == [low[2]]


def test_a_definition_says_what_is_wrong_with_it() -> None:
    """All of it at once, with what would be right."""
    [found] = read('[report]\nrun = "make-report"\nschedule = "0 6 * * 1-5"\n')
    assert found.next_run(datetime(2026, 12, 25, 7, tzinfo=UTC)) == datetime(2026, 12, 28, 6, tzinfo=UTC)
    text = '[a]\nrun = "../x"\nretries = -1\ntier = "huge"\ncolour = 1\n[b]\nschedule = "often"\n["c d"]\nrun = "x"'
    with pytest.raises(ConfigurationError) as refused:
        read(text)
    wrong = sorted(line.split(":")[0] for line in str(refused.value).splitlines())
    assert wrong == ["[a] colour", "[a] retries", "[a] run", "[a] tier", "[b] run", "[b] schedule", "[c d]"]
    with pytest.raises(ConfigurationError, match="no TOML"):
        read("[")


def test_messages_survive_their_way_and_strangers_do_not() -> None:
    """What is encoded is decoded the same; whatever else arrives is refused, never believed."""
    ticket = Ticket("id", 3, "token")
    for message in (
        Offer(ticket, "report", "run", "key", Limits(), bytes(range(256))),
        WorkerReport("me", "host", "small", 2, (ticket, ticket), (), 1.5, "none"),
        result("failed"),
        Drop(ticket, "over"),
    ):
        assert decode(message.kind, encode(message)) == message
    good = encode(TaskClaim("me", ticket, 1.5))
    for kind, body in (
        (None, good),
        ("offer", good),
        ("claim", b""),
        ("result", encode(replace(result(), output=bytes(2**20 + 1)))),
        ("claim", b"[" * 100_000),
        ("claim", good.replace(b"3", b'"3"')),
        ("claim", good.replace(b"3", b"true")),
        ("claim", good.replace(b"me", b"\\u0000")),
        ("claim", good.replace(b"me", b"\\ud800")),
        ("claim", good.replace(b'"id"', b"{}")),
    ):
        with pytest.raises(ValueError):  # noqa: PT011
            decode(kind, body)


@pytest.mark.parametrize(
    ("failures", "said", "expected"),
    [
        (0, {"is_final": True}, (State.FAILED, 0, True)),
        (0, {"is_final": True, "again": True}, (State.FAILED, 0, True)),
        (0, {"is_final": True, "error": ""}, (State.SUCCEEDED, 0, False)),
        (1, {"retry_seconds": 0.0}, (State.WAITING, 0, True)),
        (1, {"retry_seconds": 7200.0}, (State.WAITING, 7200, True)),
        (1, {"retry_seconds": 1e300}, (State.WAITING, 30 * 86400, True)),
        (2, {"retry_seconds": 1.0}, (State.FAILED, 0, True)),
    ],
)
def test_a_result_may_forbid_a_retry_or_name_its_delay(failures, said, expected):
    verdict = decide(Case(replace(TASK, failures=failures), replace(result("no"), **said), "worker1"))
    assert (verdict.state, verdict.delay_seconds, verdict.counts) == expected


@pytest.mark.parametrize("line", ['overlap = "skip"', "concurrency = 2"])
def test_overlap_needs_a_schedule_and_concurrency_a_function(line):
    with pytest.raises(ConfigurationError, match=f"{line.split()[0]}: .*remove this"):
        read(f'[report]\nrun = "report"\n{line}')
