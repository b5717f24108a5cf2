"""The one way to wait or retry: until a deadline, at an interval, on errors that may be temporary."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from tenacity import RetryCallState, Retrying, retry_if_exception_type, retry_if_result, wait_exponential

T = TypeVar("T")
PAUSE_MAX = 3  # times `every`: the longest pause between failing attempts


@dataclass(frozen=True, slots=True)
class Retry:
    """Polls at an interval, and once more at the deadline.

    `errors` are retried, each after a longer pause; the last one is raised at the deadline. Any other
    error is raised at once.
    """

    seconds: float
    every: float
    errors: tuple[type[Exception], ...] = ()
    sleep: Callable[[float], Any] = time.sleep
    monotonic: Callable[[], float] = time.monotonic

    def call(self, act: Callable[[], T], failed: Callable[[Exception], object] = lambda _: None) -> T:
        """The result of `act`; `failed` gets each error before the pause that follows it."""
        return self._run(act, lambda _: False, failed)

    def until(self, poll: Callable[[], T], is_final: Callable[[T], bool] = bool) -> T:
        """The first answer that is final, by default one that is not empty, else the last one."""
        return self._run(poll, lambda answer: not is_final(answer), lambda _: None)

    def until_gone(self, poll: Callable[[], T], between: Callable[[T], object] = lambda _: None) -> T:
        """What `poll` still finds at the deadline; empty as soon as it finds nothing.

        `between` gets each answer before the pause that follows it.
        """
        return self._run(poll, bool, between)

    def _run(self, poll: Callable[[], T], again: Callable[[T], bool], between: Callable[[Any], object]) -> T:
        ends_at = self.monotonic() + self.seconds
        longer = wait_exponential(multiplier=self.every, max=PAUSE_MAX * self.every)

        def pause(state: RetryCallState) -> float:
            failed = state.outcome is not None and state.outcome.failed
            return max(0.0, min(longer(state) if failed else self.every, ends_at - self.monotonic()))

        def pass_on(state: RetryCallState) -> None:
            assert state.outcome is not None
            between(state.outcome.exception() if state.outcome.failed else state.outcome.result())

        retrying = Retrying(
            sleep=self.sleep,
            stop=lambda _: self.monotonic() >= ends_at,
            wait=pause,
            retry=retry_if_result(again) | retry_if_exception_type(self.errors),
            before_sleep=pass_on,
            retry_error_callback=lambda state: state.outcome and state.outcome.result(),
        )
        return retrying(poll)


def changes(say: Callable[[str], object]) -> Callable[[str], str]:
    """Returns a function that passes a text through, and reports it if it has changed."""
    reported = [""]

    def tell(text: str) -> str:
        if text not in ("", reported[0]):
            say(text)
        reported[0] = text
        return text

    return tell
