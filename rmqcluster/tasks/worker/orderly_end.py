"""Shuts down a forked process as Python shuts down a program, but within a deadline.

The process that runs task functions ends with `os._exit`, which skips these steps. They let libraries send what they
have buffered.
"""

import atexit
import signal
import sys
from collections.abc import Callable
from contextlib import suppress

from rmqcluster.tasks.protocol.lifecycle import loop_in_use

LOOP_SECONDS = THREAD_SECONDS = 1.0
ATEXIT_SECONDS = 3.0  # Sentry waits up to two seconds for its events to be sent.
END_SECONDS = LOOP_SECONDS + THREAD_SECONDS + ATEXIT_SECONDS + 1.0  # After this, the slot kills the process.
AGAIN_SECONDS = 0.1  # Repeat the interruption at this interval, because atexit just goes on with its next function.


def spare_finalizers() -> None:
    """Keep the existing `weakref.finalize` callbacks from running at exit. Call it before forking.

    What the imports own, such as a temporary directory, has to outlive each fork.
    """
    if (weakref := sys.modules.get("weakref")) is not None:
        for finalizer in list(weakref.finalize._registry):
            finalizer.atexit = False


def end_in_order() -> None:
    """Close the event loop, wait for threads, and run the `atexit` functions, each within its own time limit."""
    if loop := loop_in_use():
        _within(LOOP_SECONDS, loop.close)
    if (threading := sys.modules.get("threading")) is not None:
        _within(THREAD_SECONDS, threading._shutdown)  # as a child of `multiprocessing` does
    _within(ATEXIT_SECONDS, atexit._run_exitfuncs)


def _within(seconds: float, step: Callable[[], object]) -> None:
    """Run one step, and interrupt it with SIGALRM after `seconds`. Any exception is ignored."""

    def give_up(*_: object) -> None:
        # SystemExit is used because asyncio does not swallow it.
        raise SystemExit(f"this took longer than {seconds:g} s at the end of the process")

    signal.signal(signal.SIGALRM, give_up)
    with suppress(BaseException):
        try:
            signal.setitimer(signal.ITIMER_REAL, seconds, AGAIN_SECONDS)
            step()
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
