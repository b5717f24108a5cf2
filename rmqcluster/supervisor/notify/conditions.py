"""Decides when a change in the cluster's state is worth a notification.

A *look* is one check of the status, which each member makes every few seconds. The *receiver* is the webhook or mailbox
that gets the notifications. The code is pure, and times are in monotonic seconds.
"""

from collections.abc import Sequence
from enum import IntEnum, auto

from rmqcluster.cluster.status.model import Status, Verdict

LOOK_SECONDS = 5.0  # between two looks
# A worse condition is reported once this many looks within the window have shown it. They need not be consecutive,
# or an alarm that comes and goes would never be reported.
WORSE_LOOKS = 4
WINDOW_SECONDS = 60.0  # also how long a better condition has to last before it is reported
# The cluster is flapping if this many changes were notified within `FLAPPING_SECONDS`.
FLAPPING_CHANGES = 5
FLAPPING_SECONDS = 1800.0
FLAPPING_CALM_SECONDS = 600.0  # how long a better condition has to last while the cluster is flapping
START_SECONDS = 180.0  # a new supervisor reports no condition for this long, or until it sees a healthy cluster
CHANGE_SECONDS = 600.0  # how long a planned change, such as a rollout, may leave the cluster degraded without a report


class Condition(IntEnum):
    """The verdict of `status`, with DEGRADED split up by its cause. A greater value is a worse state.

    The names are stored on disk and in the history, so they must not change.
    """

    HEALTHY = auto()
    # This is shown as DEGRADED. It is a separate value so that losing a member on top of it is still reported.
    TASKS_DEGRADED = auto()
    DEGRADED = auto()
    COORDINATION_LOST = auto()  # Redis is unreachable
    BLOCKED = auto()  # a resource alarm blocks publishers
    UNKNOWN = auto()
    UNAVAILABLE = auto()

    @property
    def shown(self) -> "Condition":
        """The condition that a notification names for this one."""
        return Condition.DEGRADED if self is Condition.TASKS_DEGRADED else self

    @property
    def serves(self) -> bool:
        """Whether the cluster is known to serve clients in this condition."""
        return self < Condition.UNKNOWN


def condition_of(status: Status) -> Condition:
    """Return the condition for a status. It equals the verdict, except that DEGRADED is split up by its cause."""
    condition = Condition[status.verdict.name]
    if status.verdict is not Verdict.DEGRADED:
        return condition
    if status.alarms:
        return Condition.BLOCKED
    if status.affects_only_tasks:
        return Condition.TASKS_DEGRADED
    return condition if status.redis_reachable else Condition.COORDINATION_LOST


class Damper:
    """Filters out brief changes of the condition. Bad news passes soon, and good news only once it has lasted."""

    def __init__(self, started_at: float) -> None:
        self._starting_until = started_at + START_SECONDS
        self._unplanned_at = started_at  # the time of the last look whose result no planned change explained
        self._looks: list[tuple[float, Condition]] = []

    def is_news(
        self, now: float, seen: Condition, known: Condition, told_at: Sequence[float], *, is_changing: bool
    ) -> bool:
        """Record a look that found the condition `seen`, and tell whether that is worth a notification now.

        Call this at every look. `known` is the condition that the receiver has been sent or is about to be sent, and
        `told_at` has the times of the latest notified changes. `is_changing` says that a planned change is under way.
        """
        if self._is_expected(now, seen, is_changing=is_changing):
            self._looks = []
            return False
        kept_from = now - FLAPPING_CALM_SECONDS - WINDOW_SECONDS
        self._looks = [*(look for look in self._looks if look[0] > kept_from), (now, seen)]
        if seen >= known:
            return (
                seen > known
                and sum(condition >= seen for condition in self._since(now - WINDOW_SECONDS)) >= WORSE_LOOKS
            )
        is_flapping = sum(now - at < FLAPPING_SECONDS for at in told_at) >= FLAPPING_CHANGES
        calm_from = now - (FLAPPING_CALM_SECONDS if is_flapping else WINDOW_SECONDS)
        # An improvement counts if it is the worst condition of a whole calm period. That period must also begin
        # after the last notification, or two members that disagree would keep correcting each other at once.
        return max([self._looks[0][0], *told_at]) <= calm_from and max(self._since(calm_from)) is seen

    def _is_expected(self, now: float, condition: Condition, *, is_changing: bool) -> bool:
        """Tell whether a recent start or a planned change explains this condition, and update the timers for both."""
        if condition is Condition.HEALTHY:
            self._starting_until = now
        is_planned = is_changing and condition.shown is Condition.DEGRADED
        if not is_planned:
            self._unplanned_at = now
        return now < self._starting_until or (is_planned and now - self._unplanned_at < CHANGE_SECONDS)

    def _since(self, start: float) -> list[Condition]:
        """Return the conditions that the looks since `start` have found."""
        return [condition for at, condition in self._looks if at >= start]
