"""Expressions that find and repair the parts of a broker that are down, and the parsers of their answers."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

from rmqcluster.broker.erlang import ON_NODES, as_json, called, function, json_answer, quoted
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState

CALL_SECONDS = 5.0
REBUILD_SECONDS = 120.0
FOLLOW_SECONDS = 30.0  # through all segments of a stream
TOOL_SECONDS = 20.0  # what the tool itself may add to a call
_DOWN_PARTS = function("parts/down_parts")
_COUNT_TRY = function("parts/count_try")
_START = function("parts/start_parts")
_REBUILD = {PartKind.REPLICA: function("parts/rebuild_replica"), PartKind.STREAM: function("streams/rebuild_replica")}
_IS_UNBROKEN = function("streams/is_unbroken")


def _call(fun: str, nodes: str, arguments: str, seconds: float) -> str:
    return f"maps:from_list({called(ON_NODES, nodes, quoted(fun), arguments, round(1000 * seconds))})"


READ = f"fun(Asked, QuorumQueues) -> {_call(_DOWN_PARTS, 'Asked', '[QuorumQueues]', CALL_SECONDS)} end"


def count_try(nodes: Iterable[str], kind: str, labels: Iterable[str], seconds: float) -> str:
    """The expression that makes these brokers remember a try. It gives "ok" for each one that does."""
    return _expression(_COUNT_TRY, nodes, [kind, list(labels), round(seconds)], CALL_SECONDS)


def start(node: str, parts: Iterable[DownPart]) -> str:
    """The expression that begins to start these parts of `node`."""
    return _expression(_START, [node], [[[part.kind, part.vhost, part.name] for part in parts]], CALL_SECONDS)


def rebuild(replica: DownPart) -> str:
    """The expression that replaces a replica."""
    return _expression(_REBUILD[replica.kind], [replica.node], [replica.vhost, replica.name], REBUILD_SECONDS)


def is_unbroken(nodes: Iterable[str], vhost: str, stream: str) -> str:
    """The expression that gives true for each of these brokers whose replica of the stream has no gap."""
    return _expression(_IS_UNBROKEN, nodes, [vhost, stream], FOLLOW_SECONDS)


def _expression(fun: str, nodes: Iterable[str], arguments: list[object], seconds: float) -> str:
    call = _call(fun, as_json(sorted(nodes)), as_json(arguments), seconds)
    return json_answer(call)


def parse_down(by_node: Mapping[str, Any]) -> tuple[DownPart, ...]:
    """Reads the parts in the answer to `READ`."""
    unread = [{"kind": PartKind.VHOST, "state": PartState.UNKNOWN}]
    return tuple(
        DownPart(node, **{**fields, "kind": PartKind(fields["kind"]), "state": PartState(fields["state"])})
        for node, answer in sorted(by_node.items())
        for fields in (unread if answer is None or answer["down"] is None else answer["down"])
    )


def parse_tries(by_node: Mapping[str, Any]) -> dict[tuple[str, str], tuple[float, ...]] | None:
    """Reads the tries in the answer to `READ`. A broker that was away has missed some, so the longest list counts."""
    tries: dict[tuple[str, str], tuple[float, ...]] = {}
    for answer in filter(None, by_node.values()):
        own = defaultdict(list)
        for kind, label, age_seconds in answer["tries"]:
            own[kind, label].append(float(age_seconds))
        tries |= {key: tuple(ages) for key, ages in own.items() if len(ages) > len(tries.get(key, ()))}
    return tries if any(by_node.values()) else None
