"""Commands that move replicas between running members, and that take this member out of its cluster."""

import time
from collections.abc import Callable
from typing import Protocol

from rmqcluster.base.retry import Retry
from rmqcluster.broker.erlang import as_json, called, function, json_call
from rmqcluster.broker.replicas import inspection
from rmqcluster.broker.replicas.commands import DRAIN_SECONDS, RESTART_REPLICAS, Replicas
from rmqcluster.cluster.core import placement
from rmqcluster.cluster.core.operations import RELOCATE_SECONDS
from rmqcluster.cluster.core.placement import Steps
from rmqcluster.cluster.core.queues import facts as q
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.errors import CommandFailed

STALL_SECONDS = 90.0  # without any change in the queues that have to move
LATE_SECONDS = 30.0  # for queues that were declared while the others moved
COORDINATOR_SECONDS = 60.0
STOP_SECONDS = 60.0
_POLL_SECONDS = 0.5

_MARK = json_call(function("node/mark_drained"))
_CLOSE_CLIENTS = json_call(function("node/close_clients"))
_FIND_COORDINATOR = function("streams/find_coordinator")
_PLACE_COORDINATOR = function("streams/place_coordinator")
_STOP = function("node/leave")
_COORDINATOR_NEEDS = function("streams/coordinator_needs")


class NodeTools(Protocol):
    """The part of `Ctl` that is needed; `node` is another member's broker instead of this one."""

    def run(self, tool: str, *arguments: str, deadline_seconds: float, node: str = "") -> str: ...

    def eval_json(self, expression: str, *, deadline_seconds: float, node: str = "") -> object: ...

    def read_json(self, expression: str, *, deadline_seconds: float, node: str = "") -> object: ...


class _On:
    """The same tools, on another member's broker."""

    def __init__(self, tools: NodeTools, node: str) -> None:
        self._tools, self._node = tools, node

    def run(self, tool: str, *arguments: str, deadline_seconds: float) -> str:
        return self._tools.run(tool, *arguments, deadline_seconds=deadline_seconds, node=self._node)

    def eval_json(self, expression: str, *, deadline_seconds: float) -> object:
        return self._tools.eval_json(expression, deadline_seconds=deadline_seconds, node=self._node)

    def read_json(self, expression: str, *, deadline_seconds: float) -> object:
        return self._tools.read_json(expression, deadline_seconds=deadline_seconds, node=self._node)


class Relocation:
    """Port `Relocating`; slow, for a worker. Every method raises CommandFailed."""

    def __init__(
        self,
        tools: NodeTools,
        replicas: Replicas,
        node: str,
        *,
        sleep: Callable[[float], None] = time.sleep,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._tools, self._replicas, self._node = tools, replicas, node
        self._sleep, self._monotonic = sleep, monotonic

    def spread(self) -> Steps:
        """Even out the replicas, and put the stream coordinator on all members. Returns what is left to do."""
        self._place_coordinator(self._replicas.queues().members)
        return self._follow(placement.spreading, RELOCATE_SECONDS)

    def evacuate(self, staying: frozenset[str]) -> bool:
        """Move all replicas to `staying` members, then disconnect the clients. False: time ran out before the end.

        This member is in maintenance from the start, so that it gets no new queue, until it is revived or leaves.
        """

        def plan(report: QueueReport) -> Steps:
            steps = placement.evacuation(report, self._node, staying)
            if steps.withheld and not steps.labels:
                raise CommandFailed(f"{self._node} stays, since {placement.no_room(steps.withheld)}")
            return steps

        self._tools.eval_json(_MARK, deadline_seconds=DRAIN_SECONDS)
        self._tools.eval_json(RESTART_REPLICAS, deadline_seconds=DRAIN_SECONDS)  # an earlier drain has stopped them
        self._place_coordinator(staying)
        if self._follow(plan, RELOCATE_SECONDS).labels:
            return False
        self._tools.eval_json(_CLOSE_CLIENTS, deadline_seconds=DRAIN_SECONDS)
        return not self._follow(plan, LATE_SECONDS).labels

    def leave(self, staying: frozenset[str]) -> None:
        """Stop this broker's application, and let a staying member forget it; its application stays stopped.

        The virtual machine has to run meanwhile: Khepri needs its vote to go from two members to one.
        """
        coordinator = called(_FIND_COORDINATOR, as_json(sorted(staying)))
        heir = min(staying)
        self._tools.eval_json(json_call(_STOP, coordinator), deadline_seconds=STOP_SECONDS)
        theirs = _On(self._tools, heir)
        replicas = Replicas(theirs, heir, placement.DEFAULT_TARGET, sleep=self._sleep, monotonic=self._monotonic)
        report = replicas.queues()
        if late := (*q.dies_with(report, self._node), *q.replicas_on(report, self._node)):
            raise CommandFailed(f"{listed(tuple(dict.fromkeys(late)))} came to {self._node} at the last moment")
        question = json_call(_COORDINATOR_NEEDS, coordinator, as_json(self._node))
        if theirs.read_json(question, deadline_seconds=inspection.DEADLINE_SECONDS) is not False:
            raise CommandFailed(f"the stream coordinator still needs {self._node}")
        replicas.forget(self._node)

    def _follow(self, plan: Callable[[QueueReport], Steps], seconds: float) -> Steps:
        """Inspect, plan and act until nothing can be done, or for so many seconds. Returns the last plan."""
        planned, last, changed_at = Steps(), Steps(), self._monotonic()

        def act(steps: Steps | None) -> None:
            nonlocal last, changed_at
            assert steps is not None, "only what is left is acted on"
            if _progress(steps) != _progress(last):
                last, changed_at = steps, self._monotonic()
            elif self._monotonic() - changed_at >= STALL_SECONDS:
                raise CommandFailed(f"the replicas of {listed(steps.labels)} do not move: see rmqcluster queues")
            self._replicas.take(steps)

        def left() -> Steps | None:
            nonlocal planned
            report = self._replicas.queues(with_disks=True)
            if words := placement.why_not_move(report, report.drained - {self._node}):
                raise CommandFailed(words)
            planned = plan(report)
            return planned if planned.labels else None

        self._within(seconds).until_gone(left, act)
        return planned

    def _place_coordinator(self, staying: frozenset[str]) -> None:
        """Until the stream coordinator has a replica on each of these members, and its leader on one of them."""
        expression = json_call(_PLACE_COORDINATOR, called(_FIND_COORDINATOR, as_json(sorted(staying))))
        placed = self._within(COORDINATOR_SECONDS).until(
            lambda: self._tools.read_json(expression, deadline_seconds=inspection.DEADLINE_SECONDS) is True
        )
        if not placed:
            raise CommandFailed(f"the stream coordinator did not come to {', '.join(sorted(staying))}")

    def _within(self, seconds: float) -> Retry:
        return Retry(seconds, _POLL_SECONDS, sleep=self._sleep, monotonic=self._monotonic)


def _progress(steps: Steps) -> object:
    """What changes while a move gets on. Counts of messages change without that."""
    changed = [(queue.label, node) for queue, node in (*steps.add, *steps.remove)]
    return changed, steps.lead, [(queue.label, queue.members, queue.behind) for queue in steps.waiting]
