"""When a change of the verdict is worth a notification. Pure; times are monotonic seconds."""

from collections.abc import Sequence
from enum import IntEnum, auto

from rmqcluster.cluster.status.model import Status, Verdict

LOOK_SECONDS = 5.0
WORSE_LOOKS, WINDOW_SECONDS = 4, 60.0  # not in a row, or an alarm that comes and goes would never be reported
FLAPPING_CHANGES, FLAPPING_SECONDS, FLAPPING_CALM_SECONDS = 5, 1800.0, 600.0
START_SECONDS, CHANGE_SECONDS = 180.0, 600.0


class Condition(IntEnum):
    """The first word of `status`, best first. The names are stored."""

    HEALTHY = auto()
    TASKS_DEGRADED = auto()  # shown as DEGRADED; kept apart so that the loss of a member is still news
    DEGRADED = auto()
    COORDINATION_LOST = auto()
    BLOCKED = auto()
    UNKNOWN = auto()
    UNAVAILABLE = auto()

    @property
    def shown(self) -> "Condition":
        return Condition.DEGRADED if self is Condition.TASKS_DEGRADED else self

    @property
    def serves(self) -> bool:
        return self < Condition.UNKNOWN


def condition_of(status: Status) -> Condition:
    condition = Condition[status.verdict.name]
    if status.verdict is not Verdict.DEGRADED:
        return condition
    if status.alarms:
        return Condition.BLOCKED
    if status.affects_only_tasks:
        return Condition.TASKS_DEGRADED
    return condition if status.redis_reachable else Condition.COORDINATION_LOST


class Damper:
    """Bad news passes soon, and good news once it has lasted."""

    def __init__(self, started_at: float) -> None:
        self._starting_until = started_at + START_SECONDS
        self._unplanned_at = started_at  # the last look that no planned change explained
        self._looks: list[tuple[float, Condition]] = []

    def is_news(
        self, now: float, seen: Condition, known: Condition, told_at: Sequence[float], *, is_changing: bool
    ) -> bool:
        """Call it at every look. The receiver has or will get `known`, and got earlier changes at `told_at`."""
        if self._is_expected(now, seen, is_changing=is_changing):
            self._looks = []
            return False
        kept_from = now - FLAPPING_CALM_SECONDS - WINDOW_SECONDS
        self._looks = [*(look for look in self._looks if look[0] > kept_from), (now, seen)]
        if seen >= known:
            return seen > known and sum(past >= seen for past in self._since(now - WINDOW_SECONDS)) >= WORSE_LOOKS
        flaps = sum(now - at < FLAPPING_SECONDS for at in told_at) >= FLAPPING_CHANGES
        calm_from = now - (FLAPPING_CALM_SECONDS if flaps else WINDOW_SECONDS)
        # It counts from the last notification too, or two members that disagree would correct each other at once.
        return max([self._looks[0][0], *told_at]) <= calm_from and max(self._since(calm_from)) is seen

    def _is_expected(self, now: float, seen: Condition, *, is_changing: bool) -> bool:
        if seen is Condition.HEALTHY:
            self._starting_until = now
        is_planned = is_changing and seen.shown is Condition.DEGRADED
        if not is_planned:
            self._unplanned_at = now
        return now < self._starting_until or (is_planned and now - self._unplanned_at < CHANGE_SECONDS)

    def _since(self, start: float) -> list[Condition]:
        return [condition for at, condition in self._looks if at >= start]
