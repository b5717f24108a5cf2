"""Converts the queues of one vhost behind one fence. What to do next follows from the state of the queues alone."""

import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from rmqcluster.base.commands import CONVERT, STATUS
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.broker.node.conversion_steps import ConversionSteps, StepFailed
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.errors import BrokerUnavailable, CommandFailed, OperationRefused, RmqclusterError
from rmqcluster.operate.conversion import survey
from rmqcluster.operate.transfer.link import TransferFailed
from rmqcluster.operate.transfer.reading import BATCH

WAVE_QUEUES = 20  # the backlogs of so many are away at a time
PATIENCE_SECONDS, AGAIN_SECONDS = 120.0, 0.5  # enough for a member to restart
UNEXPLAINED_SECONDS, UNEXPLAINED_ATTEMPTS = 15.0, 3  # while all members serve: enough for an election
FULL_ATTEMPTS = 3  # a queue that has just lost its leader refuses messages as a full one does
REFUSALS_SHOWN = 4
SWAPS = 2  # dead letters may arrive until the first, which stops them
PASSING = (BrokerUnavailable, CommandFailed, TransferFailed)


def waves(feeders: Mapping[str, Sequence[str]]) -> list[list[str]]:
    """Groups in which no queue dead-letters into another: a queue that is held still cannot be emptied."""
    groups: list[list[str]] = []
    for name, into_it in feeders.items():
        for group in groups:
            if len(group) < WAVE_QUEUES and not any(other in into_it or name in feeders[other] for other in group):
                group.append(name)
                break
        else:
            groups.append([name])
    return groups


class VhostConversion:
    def __init__(
        self,
        steps: ConversionSteps,
        vhost: str,
        say: Callable[[str], None],
        *,
        expected_seconds: float = 0.0,
        sleep: Callable[[float], None] = time.sleep,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._steps, self._vhost, self._say = steps, vhost, say
        self._sleep, self._now = sleep, monotonic
        self._expected_seconds = expected_seconds
        self._progress_at = monotonic()
        self._unexplained: list[float] = []  # times of the latest failures, if no member was away
        self._fenced_at: float | None = None
        self.moved: Counter[str] = Counter()  # into each new queue
        self.pause_seconds = 0.0

    def run(self) -> None:
        """Tries again while a member is away. Before it raises, it lets the clients in if it can."""
        refusals = 0
        while True:
            try:
                return self._attempt()
            except (*PASSING, OperationRefused) as error:
                refusals += isinstance(error, TransferFailed) and error.code == "full"
                is_late = self._is_lasting(error) or self._now() > self._progress_at + PATIENCE_SECONDS
                if isinstance(error, OperationRefused) or refusals >= FULL_ATTEMPTS or is_late:
                    raise self._give_up(error) from error
                self._tell(f"trying again: {error}")
                self._sleep(AGAIN_SECONDS * (1 + refusals))

    def _is_lasting(self, error: RmqclusterError) -> bool:
        is_unexplained = isinstance(error, StepFailed) and error.all_serve
        times = [at for at in (*self._unexplained, self._now()) if is_unexplained and at >= self._progress_at]
        self._unexplained = times
        return len(times) >= UNEXPLAINED_ATTEMPTS and times[-1] - times[0] >= UNEXPLAINED_SECONDS

    def _attempt(self) -> None:
        self._tell("preparing helper queues")
        groups = waves(self._steps.prepare(self._vhost))
        if groups:
            self._check_fence([name for wave in groups for name in wave])
            self._tell("disconnecting clients")
            self._fenced_at = self._fenced_at or self._now()
        for wave in groups:
            self._convert(wave)
        self._close()

    def _check_fence(self, names: Sequence[str]) -> None:
        surveys = self._steps.survey({self._vhost: names}, survey.away_seconds(self._expected_seconds))
        if refusals := [str(refusal) for surveyed in surveys for refusal in survey.refusals(surveyed)]:
            raise OperationRefused(". ".join(refusals[:REFUSALS_SHOWN]))

    def _convert(self, wave: Sequence[str]) -> None:
        states = self._steps.fence(self._vhost, wave)
        self.moved.update(dict.fromkeys(wave, 0))
        for _ in range(SWAPS):
            if not (old := [state for state in states if state.is_old]):
                break
            self._move({state.name: state.messages for state in old if state.messages}, is_back=False)
            self._tell(f"replacing {listed(tuple(state.name for state in old))}")
            states = self._steps.swap(self._vhost, wave)
            if sum(state.is_old for state in states) < len(old):
                self._progress_at = self._now()
        self._move(
            {state.name: state.in_helper for state in states if state.in_helper and not state.is_old}, is_back=True
        )
        if busy := tuple(state.name for state in states if state.is_old):
            raise CommandFailed(
                printable(f"RabbitMQ has not deleted {listed(busy)}: not empty, or on a member that starts")
            )

    def _move(self, totals: Mapping[str, int], *, is_back: bool) -> None:
        where, limits = "back" if is_back else "aside", totals
        for name, total in totals.items():
            self._tell(f"{name}: moving {total:,} message{'s' * (total != 1)} {where}")
        while limits:
            slices = self._steps.move(self._vhost, limits, is_back=is_back)
            if is_back:
                self.moved.update({name: part.messages for name, part in slices.items()})
            # A trickle from a client that passes the fence is no progress.
            if any(part.messages >= BATCH or (part.messages and part.left) for part in slices.values()):
                self._progress_at = self._now()
            for part in slices.values():
                if part.stop_code == "refused":  # it would be again
                    raise OperationRefused(part.stop_words)
                if part.stop_code:
                    raise TransferFailed(part.stop_words, part.stop_code)
            limits = {name: part.left for name, part in slices.items() if part.left}
            for name, left in limits.items():
                self._tell(f"{name}: moved {totals[name] - left:,} of {totals[name]:,} {where}")

    def _close(self) -> None:
        self._tell("letting clients in")
        self._steps.close(self._vhost)
        self.pause_seconds = self._now() - self._fenced_at if self._fenced_at is not None else 0.0

    def _give_up(self, error: RmqclusterError) -> CommandFailed:
        stopped = f"the conversion in {printable(self._vhost)} stopped: {error}"
        try:
            retry = Retry(10.0, AGAIN_SECONDS, PASSING, self._sleep, self._now)
            waiting = tuple(retry.call(lambda: self._steps.give_up(self._vhost)))
        except RmqclusterError:
            return CommandFailed(f"{stopped}. Its clients may be kept out. See {STATUS} and then finish it: {CONVERT}")
        if not waiting:
            return CommandFailed(f"{stopped}. Clients are let in, and all messages are in their queues. Run it again")
        return CommandFailed(
            f"{stopped}. Clients are let in. Messages of {printable(listed(waiting))} wait in helper queues, and newer "
            f"ones may overtake them. When the cause is gone, finish it: {CONVERT}"
        )

    def _tell(self, words: str) -> None:
        self._say(printable(f"{self._vhost}: {words}"))
