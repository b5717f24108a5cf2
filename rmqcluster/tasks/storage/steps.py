"""The client's logic does no I/O, so that threads and asyncio share it.

Each call is a generator. It yields what it needs done, and is sent the rows or thrown the error.
"""

from asyncio import CancelledError
from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any, TypeVar

from rmqcluster.tasks.errors import DatabaseUnavailable

T = TypeVar("T")
Steps = Generator[Any, Any, T]  # yields a Statement, a list of them for one transaction, or an Interval
_ENDINGS = (Exception, CancelledError, KeyboardInterrupt)


@dataclass(frozen=True, slots=True)
class Statement:
    text: str
    values: Sequence[Any] | Mapping[str, Any] | None = None
    is_frequent: bool = False  # and has a plan that suits tables of any size, so it may be prepared


@dataclass(frozen=True, slots=True)
class Interval:
    """Wait, without a connection. Even one of no length lets an event loop do other work."""

    seconds: float = 0.0
    event: Any = None  # ends it early; of the kind that the `Board` makes


@dataclass(frozen=True, slots=True)
class Bracket:
    """What makes statements all or nothing."""

    begin: str
    end: str
    undo: str


def bracketed(statements: Sequence[Statement], bracket: Bracket | None) -> Steps[list[Any]]:
    """The rows of the last one."""
    rows: list[Any] = []
    if bracket is not None:
        yield Statement(bracket.begin)
    try:
        for one in statements:
            rows = yield one
    except _ENDINGS:
        if bracket is not None:
            with suppress(DatabaseUnavailable):
                yield Statement(bracket.undo)
        raise
    if bracket is not None:
        yield Statement(bracket.end)
    return rows


def drive(steps: Steps[T], perform: Callable[[Any], Any]) -> T:
    resume: Any = steps.send
    answer: Any = None
    with closing(steps):
        while True:
            try:
                step = resume(answer)
            except StopIteration as end:
                return end.value  # type: ignore[no-any-return]
            try:
                resume, answer = steps.send, perform(step)
            except _ENDINGS as error:
                resume, answer = steps.throw, error


async def drive_async(steps: Steps[T], perform: Callable[[Any], Awaitable[Any]]) -> T:
    resume: Any = steps.send
    answer: Any = None
    with closing(steps):
        while True:
            try:
                step = resume(answer)
            except StopIteration as end:
                return end.value  # type: ignore[no-any-return]
            try:
                resume, answer = steps.send, await perform(step)
            except _ENDINGS as error:
                resume, answer = steps.throw, error


def listed(step: Statement | list[Statement]) -> list[Statement]:
    return step if isinstance(step, list) else [step]
