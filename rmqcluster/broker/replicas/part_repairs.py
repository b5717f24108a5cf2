"""Restarts and rebuilds the parts of running brokers that are down, and checks the result.

A *part* is something within a broker that can fail by itself, such as a virtual host or a queue's replica.
"""

import time
from collections.abc import Callable, Sequence

from rmqcluster.base.text import listed
from rmqcluster.broker.replicas import broker_parts
from rmqcluster.broker.replicas.commands import Tools
from rmqcluster.cluster.core.queues import damaged_replicas
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.cluster.core.repairs import Diagnosis
from rmqcluster.errors import CommandFailed

STAYS_UP_SECONDS = 3.0  # the pause before the check: a part that crashes again usually does so at once


class PartRepairs:
    """Carries out repairs through the broker `node`. `inspect` returns a fresh inspection of the queues.

    This is the part of the supervisor's `Commands` interface that repairs. The methods are slow, so call them on a
    worker thread. All of them raise CommandFailed.
    """

    def __init__(
        self, tools: Tools, node: str, inspect: Callable[[], QueueReport], sleep: Callable[[float], None] = time.sleep
    ) -> None:
        self._tools = tools
        self._node = node
        self._inspect = inspect
        self._sleep = sleep

    def count_try(self, diagnosis: Diagnosis, nodes: frozenset[str]) -> None:
        """Make the brokers of `nodes` remember that this repair is being tried. Fail unless this member's broker
        does.
        """
        repair = diagnosis.repair
        expression = broker_parts.count_try(nodes, repair.kind, diagnosis.labels, repair.counted_seconds)
        if self._answer_of(self._node, expression, broker_parts.CALL_SECONDS) is None:
            raise CommandFailed(f"the broker of {self._node} did not record the try")

    def restart_parts(self, parts: Sequence[DownPart]) -> None:
        """Start these parts. Fail unless they are then running, or still loading their data."""
        for node in sorted({part.node for part in parts}):
            expression = broker_parts.start(node, (part for part in parts if part.node == node))
            if self._answer_of(node, expression, broker_parts.CALL_SECONDS) is None:
                raise CommandFailed(f"the broker of {node} did not answer, or no longer serves")
        self._check_started(parts)

    def rebuild_replica(self, replica: DownPart) -> str | None:
        """Replace a replica of a quorum queue or a stream. Return the directory that keeps its old files, if any."""
        if replica.kind is not PartKind.REPLICA:
            self._check_other_replicas(replica)
        answer = self._answer_of(replica.node, broker_parts.rebuild(replica), broker_parts.REBUILD_SECONDS)
        if not isinstance(answer, dict):
            raise CommandFailed(f"no answer while {replica.label} was rebuilt", timed_out=True)
        if "error" in answer:
            raise CommandFailed(f"{replica.label} could not be rebuilt: {answer['error']}")
        self._check_started([replica])
        return str(answer["kept"]) if answer["kept"] else None

    def _check_other_replicas(self, replica: DownPart) -> None:
        """Raise CommandFailed unless the queue has other replicas, and none of them has damage like this one's."""
        queues = (
            queue for queue in self._inspect().queues if (queue.vhost, queue.name) == (replica.vhost, replica.name)
        )
        others = sorted({node for queue in queues for node in queue.members} - {replica.node})
        if not others:
            raise CommandFailed(f"{replica.label} was left as it is: there is no other replica")
        if replica.kind is PartKind.STREAM:
            expression = broker_parts.is_unbroken(others, replica.vhost, replica.name)
            answers = self._answers(expression, broker_parts.FOLLOW_SECONDS)
            _refuse_if_any(replica, [node for node in others if answers.get(node) is not True], "have a gap")
        if replica.state is PartState.ALTERED:
            self._verify(replica, others)

    def _verify(self, replica: DownPart, others: list[str]) -> None:
        """Raise CommandFailed unless the `others` pass their checksums. It goes on while each of them gets further."""
        places: dict[str, object] = dict.fromkeys(others)
        while places:
            answers = self._answers(broker_parts.verify(places, replica), broker_parts.VERIFY_SECONDS)
            unfinished = {node: answers.get(node) for node in places if answers.get(node) is not True}
            stuck = [node for node, place in unfinished.items() if not isinstance(place, list) or place == places[node]]
            _refuse_if_any(replica, stuck, "be damaged")
            places = unfinished
            # Looking after each step also frees the cluster for another operation as soon as a replica fails.
            if not damaged_replicas.is_replaceable(replica.label, self._inspect()):
                raise CommandFailed(f"{replica.label} was left as it is: the other replicas have changed meanwhile")

    def _answer_of(self, node: str, expression: str, seconds: float) -> object:
        """Evaluate an expression that answers by node, and return this node's answer, or None if it gave none."""
        return self._answers(expression, seconds).get(node)

    def _answers(self, expression: str, seconds: float) -> dict[str, object]:
        by_node = self._tools.eval_json(expression, deadline_seconds=seconds + broker_parts.TOOL_SECONDS)
        return by_node if isinstance(by_node, dict) else {}

    def _check_started(self, parts: Sequence[DownPart]) -> None:
        """Wait a moment, and raise CommandFailed unless an inspection shows these parts running or starting."""
        self._sleep(STAYS_UP_SECONDS)
        report = self._inspect()
        inspected_nodes = report.running - {part.node for part in report.down_parts if part.state is PartState.UNKNOWN}
        down_labels = {
            part.label for part in report.down_parts if part.state is not PartState.STARTING or part.has_crashed
        }
        if failed_labels := tuple(
            part.label for part in parts if part.label in down_labels or part.node not in inspected_nodes
        ):
            raise CommandFailed(f"not seen to run after the repair: {listed(failed_labels)}")


def _refuse_if_any(replica: DownPart, doubtful_nodes: list[str], fault: str) -> None:
    """Raise CommandFailed, which names the `fault`, if any node's replica may have it too."""
    if doubtful_nodes:
        nodes = listed(tuple(doubtful_nodes))
        raise CommandFailed(f"{replica.label} was left as it is: the copy on {nodes} may {fault} too")
