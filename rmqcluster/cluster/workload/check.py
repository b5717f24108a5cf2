"""What a rule is given, and what it answers."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from rmqcluster.base.config.policy import MONITOR_USER
from rmqcluster.cluster.core.queues.helpers import MOVER_ACCOUNT, PREFIX
from rmqcluster.cluster.core.workload.report import Client, Subject, WarningKind, WorkloadWarning
from rmqcluster.cluster.core.workload.sample import Sample
from rmqcluster.cluster.workload.series import Key, Series, Streak, Trend

MINUTE, HOUR = 60.0, 3600.0


@dataclass(frozen=True, slots=True)
class Over:
    """A warning's cause is seen to be gone, so there is no need to wait for its pause."""

    warning: WorkloadWarning


# A warning is yielded when it begins, and then with each sample that shows its cause. For that the sample alone has to
# be enough, because a new lease holder has the warnings and not the series.
Findings = Iterator[WorkloadWarning | Over]


class Check:
    """One sample, and the series before it. `trend` and `streak` collect the next series, and change nothing else."""

    def __init__(
        self, sample: Sample, before: Series, raised: Iterable[WorkloadWarning], now: float, patience: float
    ) -> None:
        self.sample, self.before, self.now, self.patience = sample, before, now, patience
        self.queues = {queue.subject: queue for queue in sample.queues}
        # A failed conversion can leave its helper queues behind, so they only show where a running one works.
        with_helpers = frozenset(queue.vhost for queue in sample.queues if queue.name.startswith(PREFIX))
        self.converting = with_helpers if sample.is_converting else frozenset()
        # The rates of a member that missed a sample cover more time than the others'.
        self.sample_seconds = min((member.seconds for member in sample.members if member.seconds), default=0.0)
        self.trends: dict[Key, Trend] = {}
        self.streaks: dict[Key, Streak] = {}
        self._raised = tuple(raised)

    def raised(self, kind: WarningKind) -> dict[Subject, WorkloadWarning]:
        return {warning.subject: warning for warning in self._raised if warning.kind is kind}

    def scaled(self, seconds: float) -> float:
        return seconds * self.patience

    def trend(self, key: Key, value: float, windows: Sequence[float]) -> Trend:
        if earlier := self.before.trends.get(key):
            self.trends[key] = earlier.plus(self.now, value)
        else:
            self.trends[key] = Trend.begin(self.now, value, [self.scaled(seconds) for seconds in windows])
        return self.trends[key]

    def streak(self, key: Key, pause_seconds: float = 0.0, amount: float = 0.0) -> Streak:
        """It has happened in this sample. Without a pause, the first sample in which it does not ends the streak."""
        earlier = self.before.streaks.get(key) or Streak(self.now, self.now, pause_seconds)
        self.streaks[key] = Streak(
            earlier.started_at, self.now, pause_seconds, earlier.samples + 1, earlier.total + amount
        )
        return self.streaks[key]


def is_ours(client: Client | None) -> bool:
    """`messages` and `migrate` hold and pile up messages on purpose, and the login check has its own report."""
    return client is not None and (client.account.startswith(MOVER_ACCOUNT) or client.account == MONITOR_USER)
