"""Defines what a rule for warnings is given (`Check`), and what it yields (`Findings`)."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from rmqcluster.base.config.policy import MONITOR_USER
from rmqcluster.cluster.core.queues.helpers import MOVER_ACCOUNT, PREFIX
from rmqcluster.cluster.core.workload.report import Client, Subject, WarningKind, WorkloadWarning
from rmqcluster.cluster.core.workload.sample import Sample
from rmqcluster.cluster.workload.series import Key, Series, Streak, Trend

MINUTE = 60.0
HOUR = 3600.0


@dataclass(frozen=True, slots=True)
class Over:
    """A rule's finding that the cause of an active warning is gone, so that it can end without waiting out its
    pause.
    """

    warning: WorkloadWarning


# A rule yields a warning when it begins, and again for each sample that shows its cause. To repeat it, that
# sample alone has to be enough, because a new lease holder inherits the warnings but not the series.
Findings = Iterator[WorkloadWarning | Over]


class Check:
    """One evaluation of the rules: the new sample, the series of the earlier ones (`before`), and the active
    warnings.

    `now` is monotonic, and `patience` is RMQCLUSTER_WARNING_PATIENCE. The methods `trend` and `streak` collect the next
    series in `trends` and `streaks`, and change nothing else.
    """

    def __init__(
        self, sample: Sample, before: Series, raised: Iterable[WorkloadWarning], now: float, patience: float
    ) -> None:
        self.sample = sample
        self.before = before
        self.now = now
        self.patience = patience
        self.queues = {queue.subject: queue for queue in sample.queues}
        # `converting` has the vhosts in which a conversion is at work. Helper queues show that only while one
        # runs, because a failed conversion can leave them behind.
        with_helpers = frozenset(queue.vhost for queue in sample.queues if queue.name.startswith(PREFIX))
        self.converting = with_helpers if sample.is_converting else frozenset()
        # The time since the previous sample. Take the shortest, since the rates of a member that missed one cover
        # longer.
        self.sample_seconds = min((member.seconds for member in sample.members if member.seconds), default=0.0)
        self.trends: dict[Key, Trend] = {}
        self.streaks: dict[Key, Streak] = {}
        self._raised = tuple(raised)

    def raised(self, kind: WarningKind) -> dict[Subject, WorkloadWarning]:
        """Return the active warnings of this kind, by subject."""
        return {warning.subject: warning for warning in self._raised if warning.kind is kind}

    def scaled(self, seconds: float) -> float:
        """Multiply a duration by the operator's patience factor."""
        return seconds * self.patience

    def trend(self, key: Key, value: float, windows: Sequence[float]) -> Trend:
        """Add this sample's value to the trend under `key`, and return it. `windows` are seconds, before scaling."""
        if earlier := self.before.trends.get(key):
            self.trends[key] = earlier.plus(self.now, value)
        else:
            self.trends[key] = Trend.begin(self.now, value, [self.scaled(seconds) for seconds in windows])
        return self.trends[key]

    def streak(self, key: Key, pause_seconds: float = 0.0, amount: float = 0.0) -> Streak:
        """Record that the event under `key` happened in this sample, and return its streak with `amount` added.

        The streak survives `pause_seconds` without the event. With 0, the first sample without it ends the streak.
        """
        earlier = self.before.streaks.get(key) or Streak(self.now, self.now, pause_seconds)
        self.streaks[key] = Streak(
            earlier.started_at, self.now, pause_seconds, earlier.samples + 1, earlier.total + amount
        )
        return self.streaks[key]


def is_ours(client: Client | None) -> bool:
    """Tell whether the client uses the monitoring account, or a temporary account of `messages` or `migrate`.

    Those commands hold and pile up messages on purpose, and the login check has its own report. So most rules ignore
    these clients. The rules for alarms, drops, limits and resources do not.
    """
    return client is not None and (client.account.startswith(MOVER_ACCOUNT) or client.account == MONITOR_USER)
