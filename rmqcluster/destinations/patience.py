"""Ends the wait for a call that may block for ever, such as one on a dead network file system."""

from collections.abc import Callable
from concurrent.futures import wait
from typing import TypeVar

from rmqcluster.base.parallel import begin

T = TypeVar("T")
PATIENCE_SECONDS = 30.0
STUCK_MAX = 16


class CallStalled(TimeoutError):
    """A call has made no progress for too long."""


class CallProgress:
    """Lets a call say that it is still getting on."""

    def __init__(self) -> None:
        self.steps = 0
        self.is_abandoned = False

    def step(self) -> None:
        """Note progress. Raises CallStalled if nobody waits any more, so that a call which wakes late does no more."""
        if self.is_abandoned:
            raise CallStalled
        self.steps += 1


class Patience:
    """Runs calls in threads, and waits for each only while it makes progress."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._stuck: set[object] = set()

    def run(self, work: Callable[[CallProgress], T]) -> T:
        """Return what `work` returns, or raise its error. Raises CallStalled, also while many earlier calls hang."""
        if len(self._stuck) >= STUCK_MAX:
            raise CallStalled("it still has not answered earlier requests")
        progress = CallProgress()
        future = begin(work, progress)
        try:
            steps = -1
            while steps != progress.steps:
                steps = progress.steps
                if wait([future], self._seconds).done:
                    return future.result()
        finally:
            progress.is_abandoned = True
        self._stuck.add(future)
        future.add_done_callback(self._stuck.discard)
        raise CallStalled(f"it has not answered for {self._seconds:g} s")
