"""Builds the Erlang expressions that find and repair the parts of a broker that are down, and parses their answers.

A *part* is something within a running broker that can fail by itself, such as a virtual host or a queue's replica. A
*try* is one attempt to repair it. The brokers remember the tries, so that a new lease holder knows of them too.

Each expression answers with a map from node to result. `part_repairs.py` evaluates those that repair, and `READ` is
part of the inspection of queues.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

from rmqcluster.broker.erlang import ON_NODES, as_json, called, function, json_answer, quoted
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.queues.facts import QueueFacts, ReplicaName
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState

CALL_SECONDS = 5.0
REBUILD_SECONDS = 120.0
SETTLE_SECONDS = 40.0
FOLLOW_SECONDS = 30.0  # to check all segments of a stream for a gap
TOOL_SECONDS = 20.0  # what the command-line tool that evaluates an expression may add to its time
_DOWN_PARTS = function("parts/down_parts")
_COUNT_TRY = function("parts/count_try")
_REMOVAL = Modules("rmqcluster_removal")
_START_COORDINATOR = f"fun() -> {_REMOVAL.run(called(function('streams/start_coordinator')))} end"
_START = f"fun(Asked) -> {called(function('parts/start_parts'), 'Asked', _START_COORDINATOR)} end"
_SETTLE = f"fun(Asked) -> {_REMOVAL.run(called(function('replicas/settle_unlisted'), 'Asked'))} end"
_REBUILD_REPLICA = _REMOVAL.run(called(function("parts/rebuild_replica"), "VHost", "Name"))
_REBUILD = {
    PartKind.REPLICA: f"fun(VHost, Name) -> {_REBUILD_REPLICA} end",
    PartKind.STREAM: function("streams/rebuild_replica"),
}
_IS_UNBROKEN = function("streams/is_unbroken")


def _call(fun: str, nodes: str, arguments: str, seconds: float) -> str:
    """Return Erlang code that calls `fun` on these nodes, and maps each node to its result."""
    return f"maps:from_list({called(ON_NODES, nodes, quoted(fun), arguments, round(1000 * seconds))})"


# An Erlang function that asks nodes for their parts that are down, and for the tries that they remember.
READ = f"fun(Asked, QuorumQueues) -> {_call(_DOWN_PARTS, 'Asked', '[QuorumQueues]', CALL_SECONDS)} end"


def count_try(nodes: Iterable[str], kind: str, labels: Iterable[str], seconds: float) -> str:
    """Return the expression that makes these brokers remember a try for `seconds`. Each that does answers "ok".

    `kind` is the kind of repair, and `labels` name what is repaired.
    """
    return _expression(_COUNT_TRY, nodes, [kind, list(labels), round(seconds)], CALL_SECONDS)


def start(node: str, parts: Iterable[DownPart]) -> str:
    """Return the expression that begins to start these parts of `node`."""
    return _expression(_START, [node], [[[part.kind, part.vhost, part.name] for part in parts]], CALL_SECONDS)


def rebuild(replica: DownPart) -> str:
    """Return the expression that replaces a replica of a quorum queue or a stream by a new one."""
    return _expression(_REBUILD[replica.kind], [replica.node], [replica.vhost, replica.name], REBUILD_SECONDS)


def settle(node: str, queues: Iterable[QueueFacts]) -> str:
    """Return the expression that lists or removes the unlisted replicas that these quorum queues have on `node`.

    That broker answers with the virtual host, the name and the reason for each replica that it has left as it is.
    """
    return _expression(_SETTLE, [node], [[[queue.vhost, queue.name] for queue in queues]], SETTLE_SECONDS)


def is_unbroken(nodes: Iterable[str], vhost: str, stream: str) -> str:
    """Return the expression that checks these brokers' replicas of a stream. Each without a gap answers true."""
    return _expression(_IS_UNBROKEN, nodes, [vhost, stream], FOLLOW_SECONDS)


def _expression(fun: str, nodes: Iterable[str], arguments: list[object], seconds: float) -> str:
    call = _call(fun, as_json(sorted(nodes)), as_json(arguments), seconds)
    return json_answer(call)


def parse_down(by_node: Mapping[str, Any]) -> tuple[DownPart, ...]:
    """Return the parts that are down, from the answer to `READ`.

    A broker that could not be read gets one part whose state is unknown.
    """
    unknown_parts = [{"kind": PartKind.VHOST, "state": PartState.UNKNOWN}]
    return tuple(
        DownPart(node, **{**fields, "kind": PartKind(fields["kind"]), "state": PartState(fields["state"])})
        for node, answer in sorted(by_node.items())
        for fields in (unknown_parts if answer is None or answer["down"] is None else answer["down"])
    )


def parse_unlisted(by_node: Mapping[str, Any]) -> frozenset[ReplicaName]:
    """Return the replicas that their queues' records do not list, from the answer to `READ`."""
    answers = {node: answer for node, answer in by_node.items() if answer is not None}
    return frozenset(
        (vhost, name, node) for node, answer in answers.items() for vhost, name in answer.get("unlisted", ())
    )


def parse_tries(by_node: Mapping[str, Any]) -> dict[tuple[str, str], tuple[float, ...]] | None:
    """Return the ages in seconds of the tries in the answer to `READ`, by kind and label. None if no broker
    answered.

    A broker that was away has missed some tries, so the longest list counts.
    """
    tries: dict[tuple[str, str], tuple[float, ...]] = {}
    for answer in filter(None, by_node.values()):
        node_tries = defaultdict(list)
        for kind, label, age_seconds in answer["tries"]:
            node_tries[kind, label].append(float(age_seconds))
        tries |= {key: tuple(ages) for key, ages in node_tries.items() if len(ages) > len(tries.get(key, ()))}
    return tries if any(by_node.values()) else None
