"""Has this member's logins checked: after each boot and provisioning, then rarely. No rule reads the result."""

from collections.abc import Callable
from dataclasses import dataclass

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.logins import NOT_CHECKED_YET, UNTESTABLE, WORKING, LoginCheck, LoginOutcome
from rmqcluster.cluster.core.model import BrokerPhase, Observation
from rmqcluster.cluster.core.records import Event

IDLE_SECONDS = 300.0
RETRY_SECONDS = 1.0  # doubles with each failure, up to the interval
TRIES = 2  # before a failure is announced: the first may have met a drain, a stall or an outdated password
SILENT_TRIES = 6  # over a minute, since a rush of clients looks the same
UNTESTED_INTERVALS = 10  # each look at only the greeting is a warning in the broker's log
_SOUND = WORKING | UNTESTABLE
_UNTESTED = (LoginOutcome.NO_ACCOUNT, LoginOutcome.NO_PASSWORDS)


@dataclass(frozen=True, slots=True)
class _Service:
    """One stretch in which the broker is open to clients, from a boot or a revival on. Compared by identity."""

    booted_at: float


class LoginWatch:
    def __init__(
        self,
        check: Callable[[bool], tuple[LoginCheck, ...]],
        interval_seconds: float,
        node: str,
        submit: Callable[[Event], None],
    ) -> None:
        """`check` takes whether to be thorough. An interval of 0 turns the check off."""
        self._check = check
        self._interval_seconds = interval_seconds
        self._node = node
        self._submit = submit
        self._service: _Service | None = None
        self._answers = False
        self._stamp = ""
        self._checked: tuple[_Service | None, str] = (None, "")  # the service and the stamp of the last check
        self._result: tuple[_Service | None, tuple[LoginCheck, ...]] = (None, NOT_CHECKED_YET)
        self._failures = 0
        self._retry_seconds = 0.0  # the last pause; 0 after a check that settled everything
        self._recorded = ""  # the faults that the history has
        self.wake: Callable[[], None] = lambda: None

    def checks(self) -> tuple[LoginCheck, ...]:
        """Return what to announce; nothing if the check is off."""
        if not self._interval_seconds:
            return ()
        service, checks = self._result
        return checks if service is self._service else NOT_CHECKED_YET

    def follow(self, o: Observation) -> None:
        """Make a check due when the broker opens to clients, or its accounts were provisioned. Never blocks."""
        before = (self._service, self._stamp)
        if o.broker.phase is not BrokerPhase.READY or o.drained or o.stop_asked_at is not None:
            self._service = None
        elif self._service is None or self._service.booted_at != o.broker.since:
            self._service = _Service(o.broker.since) if e.membership_confirmed(o) else None
        announced = o.store.announcements.values() if o.store is not None else ()
        self._stamp = max((said.stamp for said in announced if said.stamp), default=self._stamp)
        self._answers = o.view is not None
        if before != (self._service, self._stamp):
            self.wake()

    def step(self) -> float:
        """Check the logins if the broker serves. Returns the seconds until the next step."""
        service, stamp = self._service, self._stamp
        if service is None or not self._interval_seconds:
            return IDLE_SECONDS
        if not self._answers:  # a stalled broker is reported as such, and needs no further load
            return TRIES * RETRY_SECONDS
        if self._checked[0] is not service:
            self._failures = 0
            self._retry_seconds = 0.0
        is_new = self._checked[0] is not service or self._checked[1] != stamp
        self._checked = (service, stamp)
        checks = self._check(is_new or self._retry_seconds > 0)
        outcomes = {check.outcome for check in checks}
        self._failures = 0 if outcomes <= _SOUND else self._failures + 1
        tries = SILENT_TRIES if outcomes & {LoginOutcome.SILENT, LoginOutcome.UNKNOWN} else TRIES
        if service is self._service and (not self._failures or self._failures >= tries):
            self._result = (service, checks)
            self._record(checks)
        return self._pause(outcomes)

    def _pause(self, outcomes: set[str]) -> float:
        if not self._failures and outcomes.isdisjoint(_UNTESTED):
            self._retry_seconds = 0.0
            return self._interval_seconds
        longest = self._interval_seconds * (1 if self._failures else UNTESTED_INTERVALS)
        doubled = RETRY_SECONDS if self._failures == 1 else max(RETRY_SECONDS, 2 * self._retry_seconds)
        self._retry_seconds = min(longest, doubled)
        return self._retry_seconds

    def _record(self, checks: tuple[LoginCheck, ...]) -> None:
        faults = "; ".join(check.finding for check in checks if check.has_failed)
        if faults != self._recorded:
            self._recorded = faults
            self._submit(Event(self._node, "logins", faults or "the login check no longer fails"))
