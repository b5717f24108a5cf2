"""The Erlang expressions for what a backup or restore cannot do through the management API.

The API's JSON loses the AMQP types of arguments, and the order of a consistent-hash exchange's ring. `READ` reads both,
and rows that have them are called *exact*. `importing` imports such rows. `counting` counts queues' messages, and
`PLUGINS` lists each member's plugins, both without statistics. Nothing here contacts a broker.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from rmqcluster.broker.argument_types import EXACT, IMPORT
from rmqcluster.broker.definitions.reading import identity
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules

SECONDS = 120.0  # the deadline for each expression
# This field of a consistent-hash exchange's row lists [kind, name, weight] for each destination, in order.
RING = "hash_ring"

_ASK_MILLISECONDS = 10_000
_TRANSFER = Modules("rmqcluster_transfer")
READ = Modules("rmqcluster_exact_rows").run(f"rmqcluster_exact_rows:encoded({as_json(EXACT)}, {as_json(RING)})") + "."
PLUGINS = _TRANSFER.call("plugins", _ASK_MILLISECONDS)


def importing(definitions: Mapping[str, Sequence[Mapping[str, Any]]]) -> str:
    """Return the expression that imports these rows. It yields "" on success, and otherwise RabbitMQ's reason."""
    return IMPORT.call("restore", as_json(EXACT), as_json(definitions))


def counting(queues: Sequence[Sequence[str]]) -> str:
    """Return the expression that yields the backlogs of these queues, each given as [vhost, name]."""
    return _TRANSFER.call("backlogs", as_json(queues))


def adding_replica(vhost: str, queue: str, node: str) -> str:
    """Return the expression that adds a replica to a quorum queue. It yields the same as that of `importing`."""
    return _TRANSFER.call("add_replica", as_json(vhost), as_json(queue), as_json(node))


def completed(export: Mapping[str, Any], answer: Any) -> dict[str, Any]:
    """Return RabbitMQ's export, completed with the types and rings in the answer to `READ`.

    Raises ValueError if the answer comes from another cluster than the export.
    """
    cluster_id, queues, exchanges, bindings = answer
    if {"name": "internal_cluster_id", "value": cluster_id} not in export["global_parameters"]:
        raise ValueError("the node name and the management port belong to different clusters")
    result = dict(export)
    for section, rows in (("queues", queues), ("exchanges", exchanges)):
        exact_fields = {identity(section, row): row for row in rows}
        result[section] = [row | exact_fields.get(identity(section, row), {}) for row in export.get(section, ())]
    exported_ids = {identity("bindings", row) for row in export.get("bindings", ())}
    exact_bindings = [row for row in bindings if identity("bindings", row) in exported_ids]
    replaced_ids = {identity("bindings", row) for row in exact_bindings}
    other_bindings = [row for row in export.get("bindings", ()) if identity("bindings", row) not in replaced_ids]
    result["bindings"] = other_bindings + exact_bindings
    return result
