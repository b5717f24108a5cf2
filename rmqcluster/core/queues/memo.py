"""A cache for pure functions of large immutable records."""

import functools
from collections.abc import Callable
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


def cache_last(function: Callable[P, T]) -> Callable[P, T]:
    """Reuses the last result while the arguments stay the same: every tick asks about the same queue inspection.

    `lru_cache` would hash every queue at each call, whereas tuples compare identical elements at no cost.
    """
    last: tuple[object, T] | None = None

    @functools.wraps(function)
    def cached(*args: P.args, **kwargs: P.kwargs) -> T:
        nonlocal last
        known, key = last, (args, kwargs)  # read once: other threads call it too
        result = known[1] if known is not None and known[0] == key else function(*args, **kwargs)
        last = (key, result)
        return result

    return cached
