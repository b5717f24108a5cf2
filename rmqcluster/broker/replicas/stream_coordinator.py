"""Builds the Erlang expressions that inspect and move RabbitMQ's stream coordinator, and parses its answer.

The coordinator starts and stops the replicas of all streams. A *lost action* is such a start or stop for which it waits
although no process is working on it, so that the replica stays down. Moving the coordinator's leader repairs that.
"""

from collections import defaultdict
from dataclasses import replace
from typing import Any

from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.errors import CommandFailed

DEADLINE_SECONDS = 30.0
_LOST_ACTIONS = Modules("rmqcluster_lost_actions")
_DRAIN = Modules("rmqcluster_stream_drain")


def lost_actions(running: frozenset[str]) -> str:
    """Return the expression that lists the coordinator's lost actions. It answers null if they cannot be read."""
    return _LOST_ACTIONS.call("list", as_json(sorted(running)))


def move_leader(heirs: frozenset[str]) -> str:
    """Return the expression that hands the coordinator's leadership to one of the members `heirs`.

    It answers true if the transfer has begun.
    """
    return _LOST_ACTIONS.call("move_leader", as_json(sorted(heirs)))


def drain() -> str:
    """Return the expression that moves stream leaders and stream clients off this broker.

    It answers with the streams whose leaders have stayed.
    """
    return _DRAIN.call("drain", round(DEADLINE_SECONDS))


def with_lost_actions(report: QueueReport, answer: Any) -> QueueReport:
    """Return the report with the answer to `lost_actions` added to the streams that lack a writer or a replica.

    Raises CommandFailed if the answer has another shape.
    """
    by_stream = defaultdict(set)
    try:
        for vhost, name, node, index in answer:
            by_stream[vhost, name].add((str(node), int(index)))
    except (TypeError, ValueError) as error:
        raise CommandFailed("the state of the stream coordinator could not be read") from error
    queues = (
        replace(queue, lost_actions=frozenset(by_stream[queue.vhost, queue.name]))
        if queue.is_interrupted_stream(report.running)
        else queue
        for queue in report.queues
    )
    return replace(report, queues=tuple(queues))
