"""Drives the conversion of one vhost's queues, and retries it after failures.

Each queue's messages are moved *aside* into a helper queue, the queue is replaced (the *swap*), and the messages are
moved *back*. Queues are converted in groups, called *waves*. The *fence* keeps clients out of the vhost from the first
wave to the last.

The next step always follows from the state of the queues alone, so an attempt can start over at any point.
"""

import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from rmqcluster.base.amounts import quantity
from rmqcluster.base.commands import CONVERT, STATUS
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import listed, printable
from rmqcluster.broker.node.conversion_steps import ConversionSteps, StepFailed
from rmqcluster.errors import BrokerUnavailable, CommandFailed, OperationRefused, RmqclusterError
from rmqcluster.operate.conversion import survey
from rmqcluster.operate.transfer.link import TransferFailed
from rmqcluster.operate.transfer.reading import BATCH

WAVE_QUEUES = 20  # the most queues whose messages are in helper queues at the same time
PATIENCE_SECONDS = 120.0  # how long to retry without progress; enough for a member to restart
AGAIN_SECONDS = 0.5  # the pause before another attempt
# If steps fail although all members serve, give up once both of these are reached. That leaves time for an election.
UNEXPLAINED_SECONDS = 15.0
UNEXPLAINED_ATTEMPTS = 3
# A full queue is tried again, because one that has just lost its leader refuses messages in the same way.
FULL_ATTEMPTS = 3
REFUSALS_SHOWN = 4
SWAPS = 2  # Dead letters may arrive until the first swap stops them, so a queue may need a second one.
PASSING = (BrokerUnavailable, CommandFailed, TransferFailed)  # errors that may be temporary


def waves(feeders: Mapping[str, Sequence[str]]) -> list[list[str]]:
    """Split the queues into waves, in each of which no queue dead-letters into another.

    `feeders` maps each queue to the queues that dead-letter into it. A queue's feeders are suspended during its
    conversion, and a suspended queue cannot be emptied.
    """
    groups: list[list[str]] = []
    for name, own_feeders in feeders.items():
        for group in groups:
            if len(group) < WAVE_QUEUES and not any(other in own_feeders or name in feeders[other] for other in group):
                group.append(name)
                break
        else:
            groups.append([name])
    return groups


class VhostConversion:
    """The conversion of those queues of one vhost that are in the journal.

    `expected_seconds` is the plan's estimate of how long clients are kept out. After `run`, `pause_seconds` is how long
    they really were.
    """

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
        self._steps = steps
        self._vhost = vhost
        self._say = say
        self._sleep = sleep
        self._now = monotonic
        self._expected_seconds = expected_seconds
        self._progress_at = monotonic()
        self._unexplained: list[float] = []  # the times of the latest failures while all members served
        self._fenced_at: float | None = None
        self.moved: Counter[str] = Counter()  # the number of messages moved into each new queue
        self.pause_seconds = 0.0

    def run(self) -> None:
        """Convert the queues, and try again after failures that may be temporary, such as a member's restart.

        Raises CommandFailed when it gives up. Before that, it lets the clients back in if it can.
        """
        times_full = 0
        while True:
            try:
                return self._attempt()
            except (*PASSING, OperationRefused) as error:
                times_full += isinstance(error, TransferFailed) and error.code == "full"
                is_late = self._is_lasting(error) or self._now() > self._progress_at + PATIENCE_SECONDS
                if isinstance(error, OperationRefused) or times_full >= FULL_ATTEMPTS or is_late:
                    raise self._give_up(error) from error
                self._tell(f"trying again: {error}")
                self._sleep(AGAIN_SECONDS * (1 + times_full))

    def _is_lasting(self, error: RmqclusterError) -> bool:
        """Note this failure, and tell whether steps have failed for too long although no member was away."""
        is_unexplained = isinstance(error, StepFailed) and error.all_serve
        failure_times = [
            failed_at
            for failed_at in (*self._unexplained, self._now())
            if is_unexplained and failed_at >= self._progress_at
        ]
        self._unexplained = failure_times
        return (
            len(failure_times) >= UNEXPLAINED_ATTEMPTS and failure_times[-1] - failure_times[0] >= UNEXPLAINED_SECONDS
        )

    def _attempt(self) -> None:
        """Make one attempt at all the remaining work: prepare, convert each wave, and let the clients back in."""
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
        """Raise OperationRefused if raising the fence now would do harm.

        That is so if it would lose messages, fail to stop a consumer, or end a shovel for good.
        """
        surveys = self._steps.survey({self._vhost: names}, survey.away_seconds(self._expected_seconds))
        if refusals := [str(refusal) for vhost_survey in surveys for refusal in survey.refusals(vhost_survey)]:
            raise OperationRefused(". ".join(refusals[:REFUSALS_SHOWN]))

    def _convert(self, wave: Sequence[str]) -> None:
        """Convert one wave behind the fence: move the messages aside, replace the queues, and move them back."""
        states = self._steps.fence(self._vhost, wave)
        self.moved.update(dict.fromkeys(wave, 0))
        for _ in range(SWAPS):
            if not (old_queues := [state for state in states if state.is_old]):
                break
            self._move({state.name: state.messages for state in old_queues if state.messages}, is_back=False)
            self._tell(f"replacing {listed(tuple(state.name for state in old_queues))}")
            states = self._steps.swap(self._vhost, wave)
            if sum(state.is_old for state in states) < len(old_queues):
                self._progress_at = self._now()
        self._move(
            {state.name: state.in_helper for state in states if state.in_helper and not state.is_old}, is_back=True
        )
        if not_replaced := tuple(state.name for state in states if state.is_old):
            raise CommandFailed(
                printable(f"RabbitMQ has not deleted {listed(not_replaced)}: not empty, or on a member that starts")
            )

    def _move(self, totals: Mapping[str, int], *, is_back: bool) -> None:
        """Move up to `totals[name]` messages of each queue into its helper or, if `is_back`, out of it.

        The brokers move for a few seconds at a time, which is called a *slice*.
        """
        direction = "back" if is_back else "aside"
        limits = totals
        for name, total in totals.items():
            self._tell(f"{name}: moving {quantity(total, 'message')} {direction}")
        while limits:
            slices = self._steps.move(self._vhost, limits, is_back=is_back)
            if is_back:
                self.moved.update({name: move_slice.messages for name, move_slice in slices.items()})
            # A trickle of messages from a client that gets past the fence does not count as progress.
            if any(
                move_slice.messages >= BATCH or (move_slice.messages and move_slice.left)
                for move_slice in slices.values()
            ):
                self._progress_at = self._now()
            for move_slice in slices.values():
                if move_slice.stop_code == "refused":  # Another attempt would be refused too.
                    raise OperationRefused(move_slice.stop_words)
                if move_slice.stop_code:
                    raise TransferFailed(move_slice.stop_words, move_slice.stop_code)
            limits = {name: move_slice.left for name, move_slice in slices.items() if move_slice.left}
            for name, remaining in limits.items():
                self._tell(f"{name}: moved {totals[name] - remaining:,} of {totals[name]:,} {direction}")

    def _close(self) -> None:
        """End the conversion, let the clients back in, and note how long they were kept out."""
        self._tell("letting clients in")
        self._steps.close(self._vhost)
        self.pause_seconds = self._now() - self._fenced_at if self._fenced_at is not None else 0.0

    def _give_up(self, error: RmqclusterError) -> CommandFailed:
        """Try to let the clients back in, and return an error that says where the messages are and what to do."""
        summary = f"the conversion in {printable(self._vhost)} stopped: {error}"
        try:
            retry = Retry(10.0, AGAIN_SECONDS, PASSING, self._sleep, self._now)
            in_helpers = tuple(retry.call(lambda: self._steps.give_up(self._vhost)))
        except RmqclusterError:
            return CommandFailed(f"{summary}. Its clients may be kept out. See {STATUS} and then finish it: {CONVERT}")
        if not in_helpers:
            return CommandFailed(f"{summary}. Clients are let in, and all messages are in their queues. Run it again")
        return CommandFailed(
            f"{summary}. Clients are let in. Messages of {printable(listed(in_helpers))} wait in helper queues, and "
            f"newer ones may overtake them. When the cause is gone, finish it: {CONVERT}"
        )

    def _tell(self, message: str) -> None:
        self._say(printable(f"{self._vhost}: {message}"))
