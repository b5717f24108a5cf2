"""What the scheduler offers when tasks share slots."""

from collections import Counter
from dataclasses import replace

from rmqcluster.tasks.model import Abilities, State, Task
from rmqcluster.tasks.protocol.messages import LIST_MAX, Ticket, WorkerReport, decode, encode
from rmqcluster.tasks.scheduling.capacity import SHARING_MAX, Capacity, Room, Turns, to_preempt
from rmqcluster.tasks.scheduling.sharing import Started

ABLE = Abilities()


def room(slots, worker="w", **more):
    return Room("small", slots, worker, slots, ABLE, **more)


def tasks(name, count, concurrency=1, priority="normal", worker=""):
    state = State.RUNNING if worker else State.WAITING
    task = Task("", name, "small", priority, 3, 1, state, worker=worker, needs=ABLE, concurrency=concurrency)
    return [replace(task, id=f"{name}{worker}{number}") for number in range(count)]


def offered(waiting, rooms, held=()):
    return Counter(task.name for task in Turns().choose(waiting, Capacity(rooms, held)))


def test_a_slot_takes_as_many_as_the_concurrency():
    assert offered(tasks("a", 50, 10), [room(2), room(1, "v")]) == {"a": 30}
    assert offered(tasks("a", 50, 10), [room(2)], tasks("a", 13, 10, worker="w")) == {"a": 7}
    assert Capacity([room(2)], tasks("a", 13, 10, worker="w")).most("a", 10) == 7


def test_a_shared_slot_is_one_slot_for_all_others():
    waiting = tasks("a", 10, 10) + tasks("b", 1, 10) + tasks("plain", 5)
    assert offered(waiting, [room(4)]) == {"a": 10, "b": 1, "plain": 2}
    assert Capacity([room(4)], tasks("a", 10, 10, worker="w")).most("plain", 1) == 3


def test_a_free_seat_is_taken_before_a_free_slot():
    chosen = Turns().choose(tasks("a", 3, 10), Capacity([room(2, "v"), room(1)], tasks("a", 8, 10, worker="w")))
    assert [task.addressee for task in chosen] == ["w", "w", "v"]


def test_a_worker_says_when_its_tasks_are_spread_over_more_slots():
    held = tasks("a", 2, 10, worker="w")
    assert offered(tasks("plain", 2), [room(2)], held) == {"plain": 1}
    assert offered(tasks("plain", 2), [room(2, shared_slots=("a", "a"))], held) == {}


def test_tasks_wait_at_a_worker_only_for_seats_that_become_free_quickly():
    held, busy = tasks("a", 10, 10, worker="w"), room(1, ahead={"a": 4})
    assert offered(tasks("a", 9, 10) + tasks("plain", 1), [busy], held) == {"a": 4}


def test_a_stream_of_sharing_tasks_makes_way_for_an_older_or_more_urgent_one():
    held, stream, rooms = tasks("a", 5, 10, worker="w"), tasks("a", 20, 10), [room(1, ahead={"a": 4})]
    assert offered(stream + tasks("plain", 1), rooms, held) == {"a": 9}
    assert offered(tasks("plain", 1) + stream, rooms, held) == {}
    assert offered(tasks("b", 1, 10) + stream, rooms, held) == {}
    assert offered(stream + tasks("plain", 1, priority="high"), rooms, held) == {}


def test_only_one_slot_makes_way_and_not_for_a_definition_with_as_many():
    waiting = tasks("plain", 5) + tasks("a", 30, 10)
    assert offered(waiting, [room(2, shared_slots=("a", "a"))], tasks("a", 4, 10, worker="w")) == {"a": 6}
    assert offered(waiting, [room(2)], tasks("a", 4, 10, worker="w") + tasks("plain", 1, worker="w")) == {"a": 6}


def test_a_task_that_shares_its_slot_is_not_preempted():
    low = {task.id: task for task in tasks("a", 2, 10, "low", "w")}
    assert to_preempt(tasks("urgent", 1, priority="high"), low, {"w": room(1)}) == []


def test_a_worker_gets_no_more_than_its_report_can_list():
    held = tasks("a", SHARING_MAX - 1, 1000, worker="w")
    assert offered(tasks("a", 5, 1000), [room(8)], held) == {"a": 1}
    tickets = (Ticket("t" * 32, 1, "k" * 32),) * SHARING_MAX
    report = WorkerReport("w", "", "small", 8, tickets, (), 0.0, "", "", ("f",) * LIST_MAX, reserved=tickets)
    assert decode(report.kind, encode(report)) == report


def test_a_claim_is_granted_for_a_free_seat_or_a_free_slot():
    [shared], [plain] = tasks("a", 1, 3), tasks("plain", 1)
    started = Started(held := tasks("a", 3, 3, worker="w"))
    assert [started.has_room(shared, "w", "", slots) for slots in (1, 2)] == [False, True]
    started.count(held[0], -1)
    assert [started.has_room(task, "w", "", 1) for task in (shared, plain)] == [True, False]


def test_separated_tasks_get_no_seat_among_the_others_of_their_definition():
    held = tasks("a", 5, 100, worker="w")
    assert offered(tasks("a", 50, 20), [room(1)], held) == {}
    assert offered(tasks("a", 50, 20), [room(3)], held) == {"a": 40}
    assert offered(tasks("a", 500, 100), [room(2)], tasks("a", 5, 20, worker="w")) == {"a": 100}


def test_new_tasks_make_way_for_separated_ones():
    for concurrency in (20, 1):
        assert offered(tasks("a", 1, concurrency) + tasks("a", 9, 100), [room(1)], tasks("a", 5, 100, worker="w")) == {}


def test_a_reported_slot_whose_group_is_unknown_is_taken_and_has_no_seats():
    held, rooms = tasks("a", 5, 4, worker="w") + tasks("a", 18, 20, worker="w"), [room(4, shared_slots=("a",) * 4)]
    assert [offered(tasks("a", 50, concurrency), rooms, held)["a"] for concurrency in (1, 4, 20)] == [0, 3, 2]
