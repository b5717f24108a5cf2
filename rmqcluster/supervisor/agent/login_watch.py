"""Schedules the check that clients can log in to this member's broker.

The check runs after each boot and each provisioning, and otherwise at a fixed interval. Its result is announced for the
operator, and changes are recorded in the history. No rule reads it, but the answer to HAProxy's agent check depends on
it (`api/health.py`).
"""

from collections.abc import Callable
from dataclasses import dataclass

from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.logins import (
    NOT_CHECKED_YET,
    UNTESTABLE,
    WORKING,
    LoginCheck,
    LoginOutcome,
    admits_all_clients,
)
from rmqcluster.cluster.core.model import BrokerPhase, Observation
from rmqcluster.cluster.core.records import Event

IDLE_SECONDS = 300.0
OVERDUE_SECONDS = 60.0  # a success no longer counts once the next one is this late
RETRY_SECONDS = 1.0  # doubles with each failure, up to the interval
# A failure is announced only after this many checks in a row, because the first may have met a drain, a stall or
# an outdated password.
TRIES = 2
SILENT_TRIES = 6  # the same for a broker that does not answer, which a rush of clients can cause for a while
# Without a usable account, the check only reads the broker's greeting. The broker logs a warning for each such
# connection, so the pause then grows to this many intervals.
UNTESTED_INTERVALS = 10
_SOUND = WORKING | UNTESTABLE  # the outcomes that are no failure
_UNTESTED = (LoginOutcome.NO_ACCOUNT, LoginOutcome.NO_PASSWORDS)


@dataclass(frozen=True, slots=True)
class _ServicePeriod:
    """One period in which the broker is open to clients, from a boot or the end of a drain.

    Periods are compared with `is`, because one boot can have several.
    """

    booted_at: float


class LoginWatch:
    """Notices in `follow`, on the loop, when a check is due. Another thread runs the check in `step`."""

    def __init__(
        self,
        check: Callable[[bool], tuple[LoginCheck, ...]],
        interval_seconds: float,
        node: str,
        submit: Callable[[Event], None],
    ) -> None:
        """`check` tries the logins, and takes whether to be thorough. An interval of 0 turns the check off."""
        self._check = check
        self._interval_seconds = interval_seconds
        self._node = node
        self._submit = submit
        self._service: _ServicePeriod | None = None  # None while the broker is closed to clients
        self._broker_answers = False
        self._stamp = ""  # changes when the cluster is provisioned
        self._checked: tuple[_ServicePeriod | None, str] = (None, "")  # the period and the stamp of the last check
        self._result: tuple[_ServicePeriod | None, tuple[LoginCheck, ...]] = (None, NOT_CHECKED_YET)
        self._now = 0.0  # the time of the last observation
        self._result_at = 0.0
        self._failures = 0
        self._retry_seconds = 0.0  # the last pause before a retry; 0 once a check has needed none
        self._recorded_faults = ""  # the faults that were last written to the history
        self.wake: Callable[[], None] = lambda: None

    def checks(self) -> tuple[LoginCheck, ...]:
        """Return the results to announce, or an empty tuple if the check is off.

        Those of an earlier period do not count, nor does a success that has not been repeated in time.
        """
        if not self._interval_seconds:
            return ()
        service, checks = self._result
        is_outdated = (
            admits_all_clients(checks) and self._now - self._result_at > self._interval_seconds + OVERDUE_SECONDS
        )
        return checks if service is self._service and not is_outdated else NOT_CHECKED_YET

    def follow(self, o: Observation) -> None:
        """Wake the thread when the broker opens or closes to clients, or its accounts were provisioned.

        The loop calls this with every observation `o`, and it never blocks.
        """
        self._now = o.now
        before = (self._service, self._stamp)
        if o.broker.phase is not BrokerPhase.READY or o.drained or o.stop_asked_at is not None:
            self._service = None
        elif self._service is None or self._service.booted_at != o.broker.since:
            self._service = _ServicePeriod(o.broker.since) if evidence.membership_confirmed(o) else None
        announcements = o.store.announcements.values() if o.store is not None else ()
        self._stamp = max(
            (announcement.stamp for announcement in announcements if announcement.stamp), default=self._stamp
        )
        self._broker_answers = o.view is not None
        if before != (self._service, self._stamp):
            self.wake()

    def step(self) -> float:
        """Check the logins if the broker is open to clients. Return the seconds until the next step."""
        service = self._service
        stamp = self._stamp
        if service is None or not self._interval_seconds:
            return IDLE_SECONDS
        if not self._broker_answers:  # a stalled broker is reported as such, and needs no further load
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
            self._result_at = self._now
            self._result = (service, checks)
            self._record(checks)
        return self._next_pause(outcomes)

    def _next_pause(self, outcomes: set[str]) -> float:
        """Return the seconds until the next check.

        That is the interval, unless the check has failed or had no usable account. Then it is a pause that doubles.
        """
        if not self._failures and outcomes.isdisjoint(_UNTESTED):
            self._retry_seconds = 0.0
            return self._interval_seconds
        longest = self._interval_seconds * (1 if self._failures else UNTESTED_INTERVALS)
        doubled = RETRY_SECONDS if self._failures == 1 else max(RETRY_SECONDS, 2 * self._retry_seconds)
        self._retry_seconds = min(longest, doubled)
        return self._retry_seconds

    def _record(self, checks: tuple[LoginCheck, ...]) -> None:
        """Write an event to the history if the faults differ from those that it last got."""
        faults = "; ".join(check.finding for check in checks if check.has_failed)
        if faults != self._recorded_faults:
            self._recorded_faults = faults
            self._submit(Event(self._node, "logins", faults or "the login check no longer fails"))
