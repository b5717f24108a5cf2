"""Waiting and trying again, on a clock that only moves by the pauses."""

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count

import pytest

from rmqcluster.base.retry import Retry, changes


@dataclass
class Clock:
    now: float = 100.0
    pauses: list[float] = field(default_factory=list)

    def sleep(self, seconds: float) -> None:
        self.pauses.append(seconds)
        self.now += seconds

    def retry(self, seconds: float, *errors: type[Exception]) -> Retry:
        return Retry(seconds, 1.0, errors, self.sleep, lambda: self.now)


def failing(times: int, error: type[Exception] = OSError) -> Callable[[], str]:
    numbers = count(1)

    def look() -> str:
        if next(numbers) <= times:
            raise error(f"try of {times}")
        return "there"

    return look


def test_the_first_answer_that_is_something_ends_the_wait() -> None:
    """Nothing is asked after it."""
    clock, answers = Clock(), iter(["", "", "there"])

    assert clock.retry(10).until(lambda: next(answers)) == "there"
    assert clock.pauses == [1, 1]


def test_the_caller_can_say_which_answer_is_final() -> None:
    assert Retry(60, 0).until(iter([1, 0, 2]).__next__, lambda answer: answer == 0) == 0
    assert Retry(0, 0).until(lambda: 1, lambda answer: answer == 0) == 1


def test_what_is_left_at_the_deadline_is_the_answer() -> None:
    """The last look is at the deadline itself, however long a pause would be."""
    clock, seen = Clock(), list[int]()

    assert clock.retry(2.5).until_gone(lambda: 3, seen.append) == 3
    assert clock.pauses == [1, 1, 0.5]
    assert seen == [3, 3, 3]


def test_an_error_that_may_pass_is_tried_again_ever_more_slowly() -> None:
    """A failing service is not retried faster than it can recover."""
    clock = Clock()

    assert clock.retry(60, OSError).until(failing(5)) == "there"
    assert clock.pauses == [1, 2, 3, 3, 3]


def test_an_error_that_lasts_is_raised_at_the_deadline() -> None:
    """In its own words, as without a retry."""
    clock = Clock()

    with pytest.raises(OSError, match="try of 99"):
        clock.retry(10, OSError).until(failing(99))
    assert clock.now == 110


def test_any_other_error_is_raised_at_once() -> None:
    """A bug does not pass."""
    clock = Clock()

    with pytest.raises(ValueError, match="try of 1"):
        clock.retry(10, OSError).until(failing(1, ValueError))
    assert clock.pauses == []


def test_only_changes_are_said() -> None:
    """A wait that looks every second does not fill the screen."""
    said: list[str] = []
    tell = changes(said.append)

    assert [tell(text) for text in ("a", "a", "b", "")] == ["a", "a", "b", ""]
    assert said == ["a", "b"]
