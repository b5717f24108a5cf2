"""Restarts and rebuilds the parts of running brokers, and checks the result."""

import time
from collections.abc import Callable, Sequence

from rmqcluster.broker.replicas import broker_parts
from rmqcluster.broker.replicas.commands import Tools
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.cluster.core.repairs import Diagnosis
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.errors import CommandFailed

STAYS_UP_SECONDS = 3.0  # a part that crashes again usually does so at once


class PartRepairs:
    """The part of port `Commands` that repairs; slow, for a worker. Every method raises CommandFailed."""

    def __init__(
        self, tools: Tools, node: str, inspect: Callable[[], QueueReport], sleep: Callable[[float], None] = time.sleep
    ) -> None:
        self._tools = tools
        self._node = node
        self._inspect = inspect
        self._sleep = sleep

    def count_try(self, diagnosis: Diagnosis, nodes: frozenset[str]) -> None:
        """Make the brokers of `nodes` remember that this repair begins; my own at least."""
        repair = diagnosis.repair
        expression = broker_parts.count_try(nodes, repair.kind, diagnosis.labels, repair.counted_seconds)
        if self._answer_of(self._node, expression, broker_parts.CALL_SECONDS) is None:
            raise CommandFailed(f"the broker of {self._node} did not record the try")

    def restart_parts(self, parts: Sequence[DownPart]) -> None:
        """Start these parts; returns if they then run, or are still loading their data."""
        for node in sorted({part.node for part in parts}):
            expression = broker_parts.start(node, (part for part in parts if part.node == node))
            if self._answer_of(node, expression, broker_parts.CALL_SECONDS) is None:
                raise CommandFailed(f"the broker of {node} did not answer, or no longer serves")
        self._check_started(parts)

    def rebuild_replica(self, replica: DownPart) -> str | None:
        """Replace a replica of a quorum queue or a stream. Returns the directory of its old files, if it had any."""
        if replica.kind is PartKind.STREAM:
            self._check_other_replicas(replica)
        answer = self._answer_of(replica.node, broker_parts.rebuild(replica), broker_parts.REBUILD_SECONDS)
        if not isinstance(answer, dict):
            raise CommandFailed(f"no answer while {replica.label} was rebuilt", timed_out=True)
        if "error" in answer:
            raise CommandFailed(f"{replica.label} could not be rebuilt: {answer['error']}")
        self._check_started([replica])
        return str(answer["kept"]) if answer["kept"] else None

    def _check_other_replicas(self, replica: DownPart) -> None:
        streams = (
            queue for queue in self._inspect().queues if (queue.vhost, queue.name) == (replica.vhost, replica.name)
        )
        others = sorted({node for stream in streams for node in stream.members} - {replica.node})
        if not others:
            raise CommandFailed(f"{replica.label} was left as it is: the stream has no other replica")
        expression = broker_parts.is_unbroken(others, replica.vhost, replica.name)
        seconds = broker_parts.FOLLOW_SECONDS + broker_parts.TOOL_SECONDS
        by_node = self._tools.eval_json(expression, deadline_seconds=seconds)
        if doubted := tuple(node for node in others if not isinstance(by_node, dict) or by_node.get(node) is not True):
            raise CommandFailed(f"{replica.label} was left as it is: the copy on {listed(doubted)} may have a gap too")

    def _answer_of(self, node: str, expression: str, seconds: float) -> object:
        by_node = self._tools.eval_json(expression, deadline_seconds=seconds + broker_parts.TOOL_SECONDS)
        return by_node.get(node) if isinstance(by_node, dict) else None

    def _check_started(self, parts: Sequence[DownPart]) -> None:
        self._sleep(STAYS_UP_SECONDS)
        report = self._inspect()
        read = report.running - {part.node for part in report.down_parts if part.state is PartState.UNKNOWN}
        down = {part.label for part in report.down_parts if part.state is not PartState.STARTING or part.has_crashed}
        if left := tuple(part.label for part in parts if part.label in down or part.node not in read):
            raise CommandFailed(f"not seen to run after the repair: {listed(left)}")
