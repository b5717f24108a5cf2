"""The account of `make chaos TASKS=1` finds what it is there for."""

from itertools import pairwise

import pytest

from tests.chaos.account import draw_up, wrong_results

RAN = "a 1 start\na 1 end\n"


@pytest.mark.parametrize(
    ("states", "record", "counts"),
    [
        ("waiting running succeeded", RAN, (0, 0, 0)),
        ("", "", (1, 0, 0)),
        ("waiting running", RAN, (1, 0, 0)),
        ("waiting running succeeded succeeded", RAN, (0, 1, 0)),
        ("waiting running succeeded", "a 1 start\n", (0, 0, 1)),
        ("waiting running succeeded", RAN + "a 2 start\n", (0, 0, 1)),
        ("waiting running failed", RAN, (0, 0, 1)),
    ],
)
def test_each_broken_promise_is_counted(states: str, record: str, counts: tuple[int, int, int]) -> None:
    """Gone, never ended, ended twice, never done, started twice though it may run once, failed without a fault."""
    steps = pairwise([None, *states.split()])
    history = [{"task": "a", "attempt": 1, "before": before, "after": after, "reason": ""} for before, after in steps]
    tasks = [{"id": "a", "definition": "once", "state": state} for state in states.split()[-1:]]
    assert str(draw_up({"a"}, tasks, history, record)) == "{} lost, {} recorded twice, {} unexplained".format(*counts)


@pytest.mark.parametrize(
    ("result", "wrong"),
    [
        (b'{"square": 4, "task": "a", "attempt": 2}', 0),
        (b'{"square": 9, "task": "a", "attempt": 2}', 1),
        (b'{"square": 4, "task": "b", "attempt": 2}', 1),
        (b'{"square": 4, "task": "a", "attempt": 1}', 1),
        (None, 1),
    ],
)
def test_a_result_belongs_to_its_task_and_its_last_try(result: bytes | None, wrong: int) -> None:
    task = {"id": "a", "state": "succeeded", "attempt": 2, "result": result}
    assert len(wrong_results({"a": {"square": 4}}, [task])) == wrong
