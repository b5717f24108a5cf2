"""Makes slow calls at the same time, on threads for which the process does not wait when it exits.

An executor's threads would keep an interrupted command from exiting until a hanging call has timed out.
"""

import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from typing import TypeVar

T = TypeVar("T")
R = TypeVar("R")
PARALLEL_CALLS = 8


def begin(work: Callable[[T], R], item: T) -> Future[R]:
    """Call `work` for the item on a thread of its own."""
    future: Future[R] = Future()

    def fulfil() -> None:
        try:
            future.set_result(work(item))
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=fulfil, name="parallel", daemon=True).start()
    return future


def in_parallel(work: Callable[[T], R], items: Iterable[T], ahead: int = PARALLEL_CALLS) -> Iterator[R]:
    """Yield the results in order, with at most `ahead` calls under way. The first error ends it."""
    pending: deque[Future[R]] = deque()
    for item in items:
        if len(pending) >= ahead:
            yield pending.popleft().result()
        pending.append(begin(work, item))
    while pending:
        yield pending.popleft().result()
