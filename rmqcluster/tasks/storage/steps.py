"""Lets the client for threads and the client for asyncio share their logic, by keeping all I/O out of it.

Each operation is a generator of *steps*. It yields what it needs done: an SQL statement, a list of statements for one
transaction, or a pause. `drive` or `drive_async` has each step carried out, and sends back the rows or throws in the
error. So `rows = yield Statement(…)` reads as "run this query", and `yield from` as a call.
"""

from asyncio import CancelledError
from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any, TypeVar

from rmqcluster.tasks.errors import DatabaseUnavailable

T = TypeVar("T")
# A generator that yields steps and returns a T. A step is a Statement, a list of them, or an Interval.
Steps = Generator[Any, Any, T]
_STEP_ERRORS = (Exception, CancelledError, KeyboardInterrupt)  # what is thrown into a generator if a step raises it


@dataclass(frozen=True, slots=True)
class Statement:
    """An SQL statement with its parameters."""

    text: str
    values: Sequence[Any] | Mapping[str, Any] | None = None
    is_frequent: bool = False  # it may be prepared, because it runs often and its plan suits tables of any size


@dataclass(frozen=True, slots=True)
class Interval:
    """A pause, during which no connection is held. Even a pause of no length lets an event loop do other work."""

    seconds: float = 0.0
    event: Any = None  # a threading or asyncio Event, from `waiting.Board`, that ends the pause early


@dataclass(frozen=True, slots=True)
class Bracket:
    """The SQL that begins, ends and undoes a transaction or a savepoint, which makes statements all or nothing."""

    begin: str
    end: str
    undo: str


def bracketed(statements: Sequence[Statement], bracket: Bracket | None) -> Steps[list[Any]]:
    """Yield the statements one by one inside the bracket, if any, and return the rows of the last one."""
    rows: list[Any] = []
    if bracket is not None:
        yield Statement(bracket.begin)
    try:
        for statement in statements:
            rows = yield statement
    except _STEP_ERRORS:
        if bracket is not None:
            with suppress(DatabaseUnavailable):
                yield Statement(bracket.undo)
        raise
    if bracket is not None:
        yield Statement(bracket.end)
    return rows


def drive(steps: Steps[T], perform: Callable[[Any], Any]) -> T:
    """Run a generator of steps to its end, and return its value.

    `perform` carries out each step. Its result is sent to the generator, and its exception is thrown into it.
    """
    resume: Any = steps.send
    answer: Any = None
    with closing(steps):
        while True:
            try:
                step = resume(answer)
            except StopIteration as end:
                return end.value  # type: ignore[no-any-return]
            try:
                answer = perform(step)
                resume = steps.send
            except _STEP_ERRORS as error:
                resume = steps.throw
                answer = error


async def drive_async(steps: Steps[T], perform: Callable[[Any], Awaitable[Any]]) -> T:
    """Run a generator of steps as `drive` does, awaiting `perform` for each step."""
    resume: Any = steps.send
    answer: Any = None
    with closing(steps):
        while True:
            try:
                step = resume(answer)
            except StopIteration as end:
                return end.value  # type: ignore[no-any-return]
            try:
                answer = await perform(step)
                resume = steps.send
            except _STEP_ERRORS as error:
                resume = steps.throw
                answer = error


def listed(step: Statement | list[Statement]) -> list[Statement]:
    """Return the statements of a step as a list, even if there is only one."""
    return step if isinstance(step, list) else [step]
