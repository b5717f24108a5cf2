"""Ends a forked process as Python ends a program, so that libraries send what they hold, but within a deadline."""

import atexit
import signal
import sys
from collections.abc import Callable
from contextlib import suppress

from rmqcluster.tasks.protocol.lifecycle import loop_in_use

LOOP_SECONDS = THREAD_SECONDS = 1.0
ATEXIT_SECONDS = 3.0  # Sentry waits for two
END_SECONDS = LOOP_SECONDS + THREAD_SECONDS + ATEXIT_SECONDS + 1.0  # then the slot kills it
AGAIN_SECONDS = 0.1  # atexit goes on with its next function


def spare_finalizers() -> None:
    """Before the forks: what the imports own, such as a temporary directory, outlives each of them."""
    if (weakref := sys.modules.get("weakref")) is not None:
        for finalizer in list(weakref.finalize._registry):
            finalizer.atexit = False


def end_in_order() -> None:
    if loop := loop_in_use():
        _within(LOOP_SECONDS, loop.close)
    if (threading := sys.modules.get("threading")) is not None:
        _within(THREAD_SECONDS, threading._shutdown)  # as in a child of multiprocessing
    _within(ATEXIT_SECONDS, atexit._run_exitfuncs)


def _within(seconds: float, step: Callable[[], object]) -> None:
    def give_up(*_: object) -> None:
        raise SystemExit(f"this took longer than {seconds:g} s at the end of the process")  # asyncio lets it pass

    signal.signal(signal.SIGALRM, give_up)
    with suppress(BaseException):
        try:
            signal.setitimer(signal.ITIMER_REAL, seconds, AGAIN_SECONDS)
            step()
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
