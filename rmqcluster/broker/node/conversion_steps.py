"""The steps of a queue conversion, each of which is a call of our Erlang modules inside a broker.

A conversion moves a queue's messages into a *helper* queue, replaces the queue (the *swap*), and moves them back.
Meanwhile the *fence* keeps clients out of the vhost. The queues are converted in groups, called *waves*. The *journal*
is a global parameter that lists the queues that are still to be converted.

The modules are in `erlang/conversion/`, and `operate/conversion` calls the steps in order.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.conversion import QUORUM, TYPE, ConversionPlan
from rmqcluster.broker.node import broker_code
from rmqcluster.broker.node.broker_code import Evaluate
from rmqcluster.broker.node.mover import MoveSlice
from rmqcluster.cluster.core.queues.helpers import helper_name
from rmqcluster.errors import CommandFailed, OperationRefused

STEP_SECONDS = 120.0  # a step has several waits of 10 s, and a write to Khepri gives up after 30 s
SECONDS_PER_QUEUE = 2.0  # added to a step's timeout for each queue of the conversion
RENEW_SECONDS = 10.0


@dataclass(frozen=True, slots=True)
class QueueState:
    """How far one queue's conversion has got. It is read behind the fence, so no consumer holds a message."""

    name: str
    is_old: bool  # it has not been swapped yet
    messages: int
    in_helper: int  # the number of messages in its helper


@dataclass(frozen=True, slots=True)
class QueueSurvey:
    """What one queue stands to lose while the clients are kept out of its vhost."""

    name: str
    answers: bool = True
    doomed: int = 0  # unacknowledged messages that would expire if their consumer were disconnected
    expires_ms: int | None = None  # its message TTL, or the least time that one of its next messages has left
    is_delay: bool = False  # it dead-letters and has no consumer, as a delay queue does
    delayed_ms: int = 0  # until its last delayed message is due, if this queue has yet to be emptied
    strangers: Sequence[str] = ()  # the consumers that the fence cannot stop, if this queue is to be converted


@dataclass(frozen=True, slots=True)
class Shovel:
    """A shovel that uses the vhost, and so is interrupted by the fence."""

    name: str
    is_local: bool  # it uses this vhost with the shovel protocol `local`, so a conversion has to stop it
    restarts: bool | None  # whether RabbitMQ restarts it after it has ended; None if unknown
    counts: bool  # it ends after a number of messages


@dataclass(frozen=True, slots=True)
class VhostSurvey:
    """A vhost before its fence goes up: all queues that outlive their clients, and the shovels known to use it."""

    vhost: str
    queues: Sequence[QueueSurvey] = ()
    shovels: Sequence[Shovel] = ()


class StepFailed(CommandFailed):
    """A step failed inside the broker. If `all_serve` is true, no member was away, so waiting for one will not help."""

    def __init__(self, words: str, *, all_serve: bool) -> None:
        super().__init__(words)
        self.all_serve = all_serve


class ConversionSteps:
    """Runs the steps on one of the brokers in `nodes`.

    Every step is safe to repeat. One that fails raises OperationRefused if repeating it would not help, and otherwise
    CommandFailed. `run` identifies this command in the journal: once another command has started, most of this one's
    steps are refused.
    """

    def __init__(self, evaluate: Evaluate, nodes: Sequence[str], run: str) -> None:
        self._evaluate = evaluate
        self._nodes = tuple(nodes)
        self._run_id = run
        self._queue_count = 0

    def survey(self, names: Mapping[str, Sequence[str]], away_seconds: float) -> list[VhostSurvey]:
        """Find out what keeping clients out for `away_seconds` would harm.

        `names` has the queues to convert, by vhost.

        A vhost whose fence is already up is left out. Consumers get a few seconds to acknowledge the messages that
        would expire.
        """
        answer = self._step("survey", {"names": names, "pause_ms": round(1000 * away_seconds)})
        return [
            VhostSurvey(
                vhost, [QueueSurvey(**row) for row in rows["queues"]], [Shovel(**row) for row in rows["shovels"]]
            )
            for vhost, rows in sorted(answer.items())
        ]

    def is_mandated(self) -> bool:
        """Tell whether a holder of the cookie has started a conversion, and neither finished it nor given it up."""
        return bool(self._step("is_mandated", None))

    def take_over(self) -> tuple[list[str], int]:
        """Continue a conversion whose command has died, limited to the queues that `start` was given.

        Returns the vhosts that have work left, and the number of takeovers since that start, including this one.
        """
        vhosts, self._queue_count, takeovers = self._step("take_over", None)
        return list(vhosts), takeovers

    def stop(self) -> None:
        """Keep the members from taking this conversion over, unless a fence is still up."""
        self._step("stop", None)

    def start(self, plan: ConversionPlan) -> list[str]:
        """Write the plan's policies, and add its queues to the journal. Return the vhosts that the journal now has."""
        request = {
            "queues": [
                {"vhost": row.vhost, "name": row.name, "helper": helper_name(row.name), "arguments": row.arguments}
                for row in plan.queues
            ],
            "relax": any(row.arguments[TYPE] == QUORUM for row in plan.queues),
            "defaults": plan.make_default,
            "pinned": plan.pinned_defaults,
            "policies": plan.policies,
            "operator_policies": plan.operator_policies,
        }
        vhosts, self._queue_count = self._step("start", request)
        return list(vhosts)

    def prepare(self, vhost: str) -> Mapping[str, Sequence[str]]:
        """Declare the helpers. Return each queue that has work left, with the queues that dead-letter into it."""
        return dict(self._step("prepare", vhost))

    def fence(self, vhost: str, wave: Sequence[str]) -> list[QueueState]:
        """Keep clients out of the vhost, and dead letters out of the wave's queues. Return those queues' states."""
        return self._states("fence", vhost, wave)

    def move(self, vhost: str, limits: Mapping[str, int], *, is_back: bool) -> dict[str, MoveSlice]:
        """Move messages for a few seconds: from each queue into its helper, or back if `is_back`.

        `limits` has the queues, each with the most messages to move.
        """
        answers = self._step("move", {"vhost": vhost, "limits": limits, "is_back": is_back})
        return {name: MoveSlice.of(answer) for name, answer in answers.items()}

    def swap(self, vhost: str, wave: Sequence[str]) -> list[QueueState]:
        """Replace each of the wave's old queues that is empty with the new one. Return the queues' states."""
        return self._states("swap", vhost, wave)

    def close(self, vhost: str) -> None:
        """Finish a vhost: set its default queue type if the journal says so, let clients in, and remove the helpers."""
        self._step("close", vhost)

    def give_up(self, vhost: str) -> list[str]:
        """Let clients in without finishing.

        Return the queues that stay in the journal, as their helpers hold messages.
        """
        return list(self._step("give_up", vhost))

    def renew(self) -> None:
        """Keep the fence up. Without renewals it ends after 30 s, unless a helper holds messages."""
        self._step("renew", None, RENEW_SECONDS)

    def _states(self, step: str, vhost: str, wave: Sequence[str]) -> list[QueueState]:
        return [QueueState(*row) for row in self._step(step, {"vhost": vhost, "names": wave})]

    def _step(self, step: str, argument: object, seconds: float | None = None) -> Any:
        """Run one step on the member that answered last, and return its answer.

        After a CommandFailed, the next call goes to the next member. The step is not repeated here.
        """
        nodes = self._nodes
        if not nodes:
            raise CommandFailed("Redis lists no member that could run the conversion. Try again once one is ready")
        expression = broker_code.call("rmqcluster_conversion", step, self._run_id, argument)
        try:
            reply = self._evaluate(
                nodes[0], expression, seconds or STEP_SECONDS + SECONDS_PER_QUEUE * self._queue_count
            )
            if "failed" in reply:
                raise StepFailed(printable(reply["failed"]), all_serve=reply["all_serve"])
        except CommandFailed:
            self._nodes = (*nodes[1:], nodes[0])
            raise
        if "refused" in reply:
            raise OperationRefused(printable(reply["refused"]))
        return reply["answer"]
