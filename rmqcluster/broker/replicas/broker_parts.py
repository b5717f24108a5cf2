"""Builds the Erlang expressions that find and repair the parts of a broker that are down, and parses their answers.

A *part* is something within a running broker that can fail by itself, such as a virtual host or a queue's replica. A
*try* is one attempt to repair it. The brokers remember the tries, so that a new lease holder knows of them too.

Each expression answers with a map from node to result. `part_repairs.py` evaluates them. The parts that are down come
with the inspection of queues.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.queues.facts import QueueFacts, ReplicaName
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState

CALL_SECONDS = 5.0
REBUILD_SECONDS = 120.0
SETTLE_SECONDS = 40.0
FOLLOW_SECONDS = 30.0  # to check all segments of a stream for a gap
VERIFY_STEP_SECONDS = 30.0  # After reading a replica's files for so long, a broker says how far it has come.
VERIFY_SECONDS = 150.0  # how long it may take to say so
TOOL_SECONDS = 20.0  # what the command-line tool that evaluates an expression may add to its time


class _OnNodes:
    """Builds the expressions that call one Erlang function on some members, and map each of them to its result."""

    def __init__(self, module: str, function: str, seconds: float) -> None:
        self._modules = Modules("rmqcluster_code", module)
        self._function = f"{module}, {function}"
        self._timeout_ms = round(1000 * seconds)

    def call(self, nodes: Iterable[str], *arguments: object) -> str:
        """Return the complete expression. A member whose call fails or times out is left out of its answer."""
        nodes_json = as_json(sorted(nodes))
        return self._modules.call("answers", nodes_json, self._function, as_json(arguments), self._timeout_ms)


_COUNT_TRY = _OnNodes("rmqcluster_repair_notes", "count_try", CALL_SECONDS)
_START = _OnNodes("rmqcluster_start_parts", "start", CALL_SECONDS)
_REBUILD = _OnNodes("rmqcluster_rebuild", "rebuild", REBUILD_SECONDS)
_SETTLE = _OnNodes("rmqcluster_unlisted", "settle", SETTLE_SECONDS)
_IS_UNBROKEN = _OnNodes("rmqcluster_stream_log", "is_unbroken", FOLLOW_SECONDS)
_VERIFY = _OnNodes("rmqcluster_checksums", "verify", VERIFY_SECONDS)


def count_try(nodes: Iterable[str], kind: str, labels: Iterable[str], seconds: float) -> str:
    """Return the expression that makes these brokers remember a try for `seconds`. Each that does answers "ok".

    `kind` is the kind of repair, and `labels` name what is repaired.
    """
    return _COUNT_TRY.call(nodes, kind, list(labels), round(seconds))


def start(node: str, parts: Iterable[DownPart]) -> str:
    """Return the expression that begins to start these parts of `node`."""
    return _START.call([node], [[part.kind, part.vhost, part.name] for part in parts])


def rebuild(replica: DownPart) -> str:
    """Return the expression that replaces a replica of a quorum queue or a stream by a new one."""
    return _REBUILD.call([replica.node], replica.kind, replica.vhost, replica.name)


def settle(node: str, queues: Iterable[QueueFacts]) -> str:
    """Return the expression that lists or removes the unlisted replicas that these quorum queues have on `node`.

    That broker answers with the virtual host, the name and the reason for each replica that it has left as it is.
    """
    return _SETTLE.call([node], [[queue.vhost, queue.name] for queue in queues])


def is_unbroken(nodes: Iterable[str], vhost: str, stream: str) -> str:
    """Return the expression that checks these brokers' replicas of a stream. Each without a gap answers true."""
    return _IS_UNBROKEN.call(nodes, vhost, stream)


def verify(places: Mapping[str, object], replica: DownPart) -> str:
    """Return the expression that goes on to verify the checksums of some brokers' replicas of this queue or stream.

    `places` has each one's last answer, or None to begin. One that is sound to its end answers true, and one that has
    more to read answers with a list. One that is damaged is reported as altered from then on.
    """
    return _VERIFY.call(places, replica.kind, replica.vhost, replica.name, places, round(1000 * VERIFY_STEP_SECONDS))


def parse_down(by_node: Mapping[str, Any]) -> tuple[DownPart, ...]:
    """Return the parts that are down, from an inspection's `parts`.

    A broker that could not be read gets one part whose state is unknown.
    """
    unknown_parts = [{"kind": PartKind.VHOST, "state": PartState.UNKNOWN}]
    return tuple(
        DownPart(node, **{**fields, "kind": PartKind(fields["kind"]), "state": PartState(fields["state"])})
        for node, answer in sorted(by_node.items())
        for fields in (unknown_parts if answer is None or answer["down"] is None else answer["down"])
    )


def parse_unlisted(by_node: Mapping[str, Any]) -> frozenset[ReplicaName]:
    """Return the replicas that their queues' records do not list, from an inspection's `parts`."""
    answers = {node: answer for node, answer in by_node.items() if answer is not None}
    return frozenset(
        (vhost, name, node) for node, answer in answers.items() for vhost, name in answer.get("unlisted", ())
    )


def parse_tries(by_node: Mapping[str, Any]) -> dict[tuple[str, str], tuple[float, ...]] | None:
    """Return the ages in seconds of the tries in an inspection's `parts`, by kind and label. None if no broker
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
