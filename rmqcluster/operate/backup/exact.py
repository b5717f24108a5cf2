"""The Erlang expressions for what a backup or restore cannot do through the management API.

The API's JSON loses the AMQP types of arguments, and the order of a consistent-hash exchange's ring. `READ` reads both,
and rows that have them are called *exact*. `IMPORT` imports such rows. `BACKLOGS` counts queues' messages, and
`PLUGINS` lists each member's plugins, both without statistics. Nothing here contacts a broker.
"""

from collections.abc import Mapping
from typing import Any

from rmqcluster.broker.argument_types import EXACT
from rmqcluster.broker.definitions.reading import identity
from rmqcluster.broker.erlang import asking, called, function, inlined, json_answer

SECONDS = 120.0  # the deadline for each expression
# This field of a consistent-hash exchange's row lists [kind, name, weight] for each destination, in order.
RING = "hash_ring"

READ = inlined(function("backup/exact_rows"), EXACT, RING) + "."

IMPORT = function("backup/import")
BACKLOGS = function("backup/backlogs")
_ASK_SECONDS = 10.0
PLUGINS = json_answer(called(asking(function("backup/plugins"), _ASK_SECONDS), called(function("khepri/members"))))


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
