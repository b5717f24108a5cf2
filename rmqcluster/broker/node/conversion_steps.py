"""Runs the steps of a conversion inside the brokers. They are the Erlang modules in `conversion/`."""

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
SECONDS_PER_QUEUE = 2.0
RENEW_SECONDS = 10.0


@dataclass(frozen=True, slots=True)
class QueueState:
    """Behind the fence, with no message at a consumer."""

    name: str
    is_old: bool
    messages: int
    in_helper: int


@dataclass(frozen=True, slots=True)
class QueueSurvey:
    name: str
    answers: bool = True
    doomed: int = 0  # unacknowledged messages that would expire if their consumer were disconnected
    expires_ms: int | None = None  # its TTL, or the least time that one of its next messages has left
    is_delay: bool = False  # it dead-letters, and has no consumer
    strangers: Sequence[str] = ()  # of a queue to convert: the consumers that the fence cannot stop


@dataclass(frozen=True, slots=True)
class Shovel:
    name: str
    is_local: bool
    restarts: bool | None
    counts: bool  # it ends after a number of messages


@dataclass(frozen=True, slots=True)
class VhostSurvey:
    """Of a vhost before its fence: all queues that outlive their clients, and the shovels that are known to use it."""

    vhost: str
    queues: Sequence[QueueSurvey] = ()
    shovels: Sequence[Shovel] = ()


class StepFailed(CommandFailed):
    """`all_serve`: no member was away, so the return of one will not help."""

    def __init__(self, words: str, *, all_serve: bool) -> None:
        super().__init__(words)
        self.all_serve = all_serve


class ConversionSteps:
    """Each step may be repeated. It raises OperationRefused if that would not help, else CommandFailed.

    `run` names this command in the journal: once another has started, its steps are refused.
    """

    def __init__(self, evaluate: Evaluate, nodes: Sequence[str], run: str) -> None:
        self._evaluate, self._nodes, self._run = evaluate, tuple(nodes), run
        self._queues = 0

    def survey(self, names: Mapping[str, Sequence[str]], away_seconds: float) -> list[VhostSurvey]:
        """For the queues to convert, by vhost. Leaves out a vhost whose fence is up already.

        It gives consumers a few seconds to acknowledge what would expire.
        """
        answer = self._step("survey", {"names": names, "pause_ms": round(1000 * away_seconds)})
        return [
            VhostSurvey(
                vhost, [QueueSurvey(**row) for row in rows["queues"]], [Shovel(**row) for row in rows["shovels"]]
            )
            for vhost, rows in sorted(answer.items())
        ]

    def is_mandated(self) -> bool:
        """Has a holder of the cookie started a conversion, and neither finished it nor given it up?"""
        return bool(self._step("is_mandated", None))

    def take_over(self) -> tuple[list[str], int]:
        """Continues only what `start` was given. Returns the vhosts, and the number of this takeover since then."""
        vhosts, self._queues, takeovers = self._step("take_over", None)
        return list(vhosts), takeovers

    def stop(self) -> None:
        """No member takes over after this, unless a fence is still up."""
        self._step("stop", None)

    def start(self, plan: ConversionPlan) -> list[str]:
        """Writes the plan's policies, and adds its queues to the journal. Returns the vhosts that are in it."""
        given = {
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
        vhosts, self._queues = self._step("start", given)
        return list(vhosts)

    def prepare(self, vhost: str) -> Mapping[str, Sequence[str]]:
        """Declares the helpers. Returns each queue with work left, and the queues that dead-letter into it."""
        return dict(self._step("prepare", vhost))

    def fence(self, vhost: str, wave: Sequence[str]) -> list[QueueState]:
        """Keeps clients out of the vhost, and dead letters out of these queues."""
        return self._states("fence", vhost, wave)

    def move(self, vhost: str, limits: Mapping[str, int], *, is_back: bool) -> dict[str, MoveSlice]:
        """For a few seconds, and at most so many messages of each queue: into its helper, or back from there."""
        answers = self._step("move", {"vhost": vhost, "limits": limits, "is_back": is_back})
        return {name: MoveSlice.of(answer) for name, answer in answers.items()}

    def swap(self, vhost: str, wave: Sequence[str]) -> list[QueueState]:
        """Replaces each old queue that is empty with the new one."""
        return self._states("swap", vhost, wave)

    def close(self, vhost: str) -> None:
        """Sets the default queue type if the journal says so, lets clients in, and removes the helpers."""
        self._step("close", vhost)

    def give_up(self, vhost: str) -> list[str]:
        """Lets clients in. Returns the queues that stay in the journal, since their helpers hold messages."""
        return list(self._step("give_up", vhost))

    def renew(self) -> None:
        """Without this, a fence ends after 30 s unless messages are in a helper."""
        self._step("renew", None, RENEW_SECONDS)

    def _states(self, step: str, vhost: str, wave: Sequence[str]) -> list[QueueState]:
        return [QueueState(*row) for row in self._step(step, {"vhost": vhost, "names": wave})]

    def _step(self, step: str, given: object, seconds: float | None = None) -> Any:
        """On the member that answered last; after a failure the next one is asked."""
        nodes, expression = self._nodes, broker_code.call("rmqcluster_conversion", step, self._run, given)
        try:
            said = self._evaluate(nodes[0], expression, seconds or STEP_SECONDS + SECONDS_PER_QUEUE * self._queues)
            if "failed" in said:
                raise StepFailed(printable(said["failed"]), all_serve=said["all_serve"])
        except CommandFailed:
            self._nodes = (*nodes[1:], nodes[0])
            raise
        if "refused" in said:
            raise OperationRefused(printable(said["refused"]))
        return said["answer"]
