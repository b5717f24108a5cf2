"""Commands that take several operations: each is requested when its turn comes, and repeated if it was interrupted."""

import time
from collections.abc import Callable

from rmqcluster.cli.session import Session
from rmqcluster.cli.terminal import Say
from rmqcluster.control.request import SENTENCE_CHARACTERS, OperationRequest
from rmqcluster.control.scaling import Turn
from rmqcluster.core.model import StoreView
from rmqcluster.core.operations import LATE
from rmqcluster.errors import Busy, ExitCode, OperationRefused, StoreUnavailable
from rmqcluster.operate.operation_progress import OperationOutcome, ask
from rmqcluster.retry import Retry, changes
from rmqcluster.status.format import shown

TIMEOUT_SECONDS = 3600.0
PATIENCE_SECONDS = 120.0  # while no operation is under way and none may begin
ATTEMPTS = 3  # in a row that fail; a member that restarts, or a flush of Redis, costs one
POLL_SECONDS = 0.5


class OperationSeries:
    """One command's way through its operations."""

    def __init__(self, session: Session, plan: Callable[[StoreView], Turn], seconds: float, say: Say) -> None:
        self._session, self._plan, self._say = session, plan, say
        self._seconds, self._ends_at = seconds, time.monotonic() + seconds
        self._waits = changes(lambda words: say(f"waiting: {words}"))

    def upcoming(self) -> OperationRequest | None:
        """Wait until an operation may be requested; None when nothing is left. Raises Busy or OperationRefused."""
        patient_until, last = time.monotonic() + PATIENCE_SECONDS, Turn()

        def decided() -> bool:
            nonlocal patient_until, last
            view = self._session.store.snapshot()
            last = self._plan(view)
            if 0 < view.roll_call_seconds <= self._session.settings.policy.roll_call_seconds:
                last = Turn(waits="Redis was emptied, and the members register again")
            if view.operation is not None:
                patient_until = time.monotonic() + PATIENCE_SECONDS
            return not self._waits(last.waits) or time.monotonic() >= patient_until

        self._session.store.snapshot()  # a Redis that is not there at all is reported at once
        Retry(self._ends_at - time.monotonic(), POLL_SECONDS, (StoreUnavailable,)).until(decided)
        if last.refusal is not None:
            raise OperationRefused(f"refused: {shown(last.refusal, SENTENCE_CHARACTERS)}")
        if last.waits:
            raise Busy(f"not now: {shown(last.waits, SENTENCE_CHARACTERS)}. Run the command again when that is over")
        return last.request

    def follow(self, is_last: Callable[[OperationOutcome], bool]) -> OperationOutcome | None:
        """Until an operation `is_last` or goes wrong; its outcome. None when nothing is left to request."""
        failures = 0
        while (wanted := self.upcoming()) is not None:
            if time.monotonic() >= self._ends_at:
                raise Busy(f"not finished within {self._seconds:g} s. Run the command again: it continues")
            try:
                outcome = ask(self._session, wanted, follow=True, say=self._say)
            except Busy:
                Retry(POLL_SECONDS, POLL_SECONDS).until(lambda: False)
                continue
            failures = 0 if outcome.exit_code is ExitCode.OK else failures + 1
            refused = outcome.word == "refused" and LATE not in outcome.text
            if refused or outcome.interrupted or failures == ATTEMPTS or (not failures and is_last(outcome)):
                return outcome
            self._say(f"{outcome.word}: {outcome.text}")
        return None
