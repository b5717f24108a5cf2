"""`Retry`, which all of rmqcluster uses to poll or to retry until a deadline."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from tenacity import RetryCallState, Retrying, retry_if_exception_type, retry_if_result, wait_exponential

T = TypeVar("T")
PAUSE_MAX = 3  # The longest pause after an error, as a multiple of `Retry.every`.


@dataclass(frozen=True, slots=True)
class Retry:
    """Repeats a call at intervals of `every` seconds, for up to `seconds`, with a last attempt at the deadline.

    The exception types in `errors` are retried, after pauses that grow, and the last such error is raised at the
    deadline. Any other exception is raised at once.

    `has_advanced` is asked after each attempt. Whenever it returns True, the `seconds` begin again.
    """

    seconds: float
    every: float
    errors: tuple[type[Exception], ...] = ()
    sleep: Callable[[float], Any] = time.sleep
    monotonic: Callable[[], float] = time.monotonic
    has_advanced: Callable[[], bool] = lambda: False

    def call(self, act: Callable[[], T], failed: Callable[[Exception], object] = lambda _: None) -> T:
        """Call `act` until it succeeds, and return its result. `failed` is called with each error that is retried."""
        return self._run(act, lambda _: False, failed)

    def until(self, poll: Callable[[], T], is_final: Callable[[T], bool] = bool) -> T:
        """Call `poll` until its result `is_final`, and return that result. At the deadline, return the last one.

        By default, any true value is final.
        """
        return self._run(poll, lambda answer: not is_final(answer), lambda _: None)

    def until_gone(self, poll: Callable[[], T], between: Callable[[T], object] = lambda _: None) -> T:
        """Call `poll` until its result is empty, and return that. At the deadline, return what it still finds.

        `between` is called with each result that is not empty, before the pause that follows it.
        """
        return self._run(poll, bool, between)

    def _run(self, poll: Callable[[], T], should_repeat: Callable[[T], bool], between: Callable[[Any], object]) -> T:
        """Call `poll` again while `should_repeat` says so and time remains. Call `between` before each pause."""
        ends_at = self.monotonic() + self.seconds
        backoff = wait_exponential(multiplier=self.every, max=PAUSE_MAX * self.every)

        def attempt() -> T:
            nonlocal ends_at
            try:
                return poll()
            finally:
                if self.has_advanced():
                    ends_at = self.monotonic() + self.seconds

        def pause(state: RetryCallState) -> float:
            failed = state.outcome is not None and state.outcome.failed
            return max(0.0, min(backoff(state) if failed else self.every, ends_at - self.monotonic()))

        def report_attempt(state: RetryCallState) -> None:
            assert state.outcome is not None
            between(state.outcome.exception() if state.outcome.failed else state.outcome.result())

        retrying = Retrying(
            sleep=self.sleep,
            stop=lambda _: self.monotonic() >= ends_at,
            wait=pause,
            retry=retry_if_result(should_repeat) | retry_if_exception_type(self.errors),
            before_sleep=report_attempt,
            retry_error_callback=lambda state: state.outcome and state.outcome.result(),
        )
        return retrying(attempt)


def changes(say: Callable[[str], object]) -> Callable[[str], str]:
    """Return a function that returns its text unchanged, and passes it to `say` if it differs from the previous one.

    An empty text is never passed on. Polling loops use this to print each reason for waiting only once.
    """
    previous = [""]

    def tell(text: str) -> str:
        if text not in ("", previous[0]):
            say(text)
        previous[0] = text
        return text

    return tell
