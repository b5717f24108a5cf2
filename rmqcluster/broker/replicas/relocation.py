"""Moves replicas between running members, and takes this member out of its cluster when it is retired."""

import time
from collections.abc import Callable
from typing import Protocol

from rmqcluster.base.retry import Retry
from rmqcluster.base.text import listed
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.replicas import federation, inspection
from rmqcluster.broker.replicas.commands import DRAIN_SECONDS, RESTART_REPLICAS, Replicas
from rmqcluster.cluster.core import placement
from rmqcluster.cluster.core.operations import RELOCATE_SECONDS
from rmqcluster.cluster.core.placement import Steps
from rmqcluster.cluster.core.queues import copies, facts, growth
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.core.stop_costs import Stop
from rmqcluster.errors import CommandFailed

STALL_SECONDS = 90.0  # Give up after this long without any change in the queues that have to move.
LATE_SECONDS = 30.0  # the time for moving queues that were declared while the others moved
COORDINATOR_SECONDS = 60.0
STOP_SECONDS = 60.0
_POLL_SECONDS = 0.5

_RETIREMENT = Modules("rmqcluster_retirement")

Show = Callable[[QueueReport, float], None]  # takes an inspection, and the time at which it began


class NodeTools(Protocol):
    """What is needed of `Ctl`: as `commands.Tools`, but `node` can name another member's broker to run on."""

    def run(self, tool: str, *arguments: str, deadline_seconds: float, node: str = "") -> str: ...

    def eval_json(self, expression: str, *, deadline_seconds: float, node: str = "") -> object: ...

    def read_json(self, expression: str, *, deadline_seconds: float, node: str = "") -> object: ...


class _ToolsOnNode:
    """Implements `commands.Tools` on another member's broker."""

    def __init__(self, tools: NodeTools, node: str) -> None:
        self._tools = tools
        self._node = node

    def run(self, tool: str, *arguments: str, deadline_seconds: float) -> str:
        return self._tools.run(tool, *arguments, deadline_seconds=deadline_seconds, node=self._node)

    def eval_json(self, expression: str, *, deadline_seconds: float) -> object:
        return self._tools.eval_json(expression, deadline_seconds=deadline_seconds, node=self._node)

    def read_json(self, expression: str, *, deadline_seconds: float) -> object:
        return self._tools.read_json(expression, deadline_seconds=deadline_seconds, node=self._node)


class Relocation:
    """Implements the supervisor's `Relocating` interface for the member `node`.

    A queue that declares no size has a replica on every member, up to `replicas_max`. The configured size plays no
    part, because it may still be the old one. The methods are slow, so call them on a worker thread. All of them
    raise CommandFailed.
    """

    def __init__(
        self,
        tools: NodeTools,
        replicas: Replicas,
        node: str,
        replicas_max: int = growth.REDUNDANT_COUNT,
        *,
        sleep: Callable[[float], None] = time.sleep,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._tools = tools
        self._replicas = replicas
        self._node = node
        self._replicas_max = replicas_max
        self._sleep = sleep
        self._monotonic = monotonic

    def spread(self, show: Show | None = None) -> Steps:
        """Spread the replicas evenly, and put the stream coordinator on all members. Return what is left to do.

        `show` gets each inspection that is made meanwhile, here and in `evacuate`.
        """
        self._place_coordinator(self._replicas.queues().members)
        return self._follow(lambda report: placement.spreading(report, self._replicas_max), RELOCATE_SECONDS, show)

    def evacuate(self, staying: frozenset[str], show: Show | None = None) -> bool:
        """Move all of this member's replicas to the `staying` members, and then disconnect its clients.

        Return False if time ran out before the end. The member is marked as in maintenance from the start, so that it
        gets no new queue, and stays so until it is revived or leaves. Unlike a drain, that mark leaves its replicas
        running. Raises OperationRefused beforehand if federated messages would be lost.
        """

        def plan(report: QueueReport) -> Steps:
            steps = placement.evacuation(report, self._node, staying, self._replicas_max)
            if steps.withheld and not steps.labels:
                raise CommandFailed(f"{self._node} stays, since {placement.no_room(steps.withheld)}")
            return steps

        federation.movable_links(self._tools.read_json, self._node, Stop.RETIRE)
        self._tools.eval_json(_RETIREMENT.call("mark_drained"), deadline_seconds=DRAIN_SECONDS)
        # An earlier drain may have stopped the replicas.
        self._tools.eval_json(RESTART_REPLICAS, deadline_seconds=DRAIN_SECONDS)
        self._place_coordinator(staying)
        if self._follow(plan, RELOCATE_SECONDS, show).labels:
            return False
        self._tools.eval_json(_RETIREMENT.call("close_clients"), deadline_seconds=DRAIN_SECONDS)
        return not self._follow(plan, LATE_SECONDS, show).labels

    def leave(self, staying: frozenset[str]) -> None:
        """Stop the RabbitMQ application on this member for good, and have a staying member forget it.

        The Erlang VM has to keep running meanwhile, because Khepri needs its vote to go from two members to one.
        """
        staying_json = as_json(sorted(staying))
        staying_node = min(staying)
        self._tools.read_json(federation.BEFORE_STOP, deadline_seconds=federation.DEADLINE_SECONDS)
        self._tools.eval_json(_RETIREMENT.call("leave", staying_json), deadline_seconds=STOP_SECONDS)
        remote_tools = _ToolsOnNode(self._tools, staying_node)
        replicas = Replicas(
            remote_tools, staying_node, self._replicas_max, sleep=self._sleep, monotonic=self._monotonic
        )
        report = replicas.queues()
        if late_queues := (*facts.dies_with(report, self._node), *facts.replicas_on(report, self._node)):
            raise CommandFailed(f"{listed(tuple(dict.fromkeys(late_queues)))} came to {self._node} at the last moment")
        expression = _RETIREMENT.call("coordinator_needs", staying_json, as_json(self._node))
        if remote_tools.read_json(expression, deadline_seconds=inspection.DEADLINE_SECONDS) is not False:
            raise CommandFailed(f"the stream coordinator still needs {self._node}")
        replicas.forget(self._node)

    def _follow(self, plan: Callable[[QueueReport], Steps], seconds: float, show: Show | None) -> Steps:
        """Inspect, plan and act in rounds, until nothing more can be done or `seconds` have passed. Return the last
        plan.

        Raises CommandFailed if moving is unsafe, or if nothing changes and no copy advances for `STALL_SECONDS`.
        """
        planned = Steps()
        previous = Steps()
        changed_at = self._monotonic()
        moving_at = changed_at  # when a copy last advanced, or none was awaited

        def act(steps: Steps | None) -> None:
            nonlocal previous, changed_at
            assert steps is not None, "only what is left is acted on"
            if _progress(steps) != _progress(previous):
                previous = steps
                changed_at = self._monotonic()
            elif self._monotonic() - changed_at >= STALL_SECONDS:
                raise _not_moving(steps.labels)
            self._replicas.take(steps)

        def remaining_steps() -> Steps | None:
            nonlocal planned, changed_at, moving_at
            asked_at = self._monotonic()
            report = self._replicas.queues(with_disks=True)
            if reason := placement.why_not_move(report, report.drained - {self._node}):
                raise CommandFailed(reason)
            self._replicas.settle_unlisted(report)  # An interrupted move may have left one where the next should go.
            planned = plan(report)
            changed_at = max(changed_at, report.copied_at)
            # Under load the plan changes all the time, which must not hide a copy that hangs.
            awaited = tuple(queue.label for queue in planned.waiting if queue.stuck or queue.incomplete)
            moving_at = max(moving_at, report.copied_at) if awaited else asked_at
            if asked_at - moving_at >= STALL_SECONDS:
                raise _not_moving(awaited)
            if show is not None:
                show(copies.with_planned(report, (*planned.add, *planned.add_later)), asked_at)
            return planned if planned.labels else None

        self._within(seconds).until_gone(remaining_steps, act)
        return planned

    def _place_coordinator(self, staying: frozenset[str]) -> None:
        """Wait until the stream coordinator has a replica on each of these members and its leader on one of them.

        Each poll also prompts it to take a step towards that. If the cluster has no coordinator, there is nothing to
        do.
        """
        expression = _RETIREMENT.call("place_coordinator", as_json(sorted(staying)))
        placed = self._within(COORDINATOR_SECONDS).until(
            lambda: self._tools.read_json(expression, deadline_seconds=inspection.DEADLINE_SECONDS) is True
        )
        if not placed:
            raise CommandFailed(f"the stream coordinator did not come to {', '.join(sorted(staying))}")

    def _within(self, seconds: float) -> Retry:
        return Retry(seconds, _POLL_SECONDS, sleep=self._sleep, monotonic=self._monotonic)


def _not_moving(labels: tuple[str, ...]) -> CommandFailed:
    return CommandFailed(f"the replicas of {listed(labels)} do not move: see rmqcluster queues")


def _progress(steps: Steps) -> object:
    """Return a value that changes when a move advances. It leaves out message counts, which change anyway."""
    changed = [(queue.label, node) for queue, node in (*steps.add, *steps.remove)]
    return changed, steps.lead, [(queue.label, queue.members, queue.behind) for queue in steps.waiting]
