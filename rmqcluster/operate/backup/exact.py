"""What the management API cannot tell or do, and a broker's Erlang can: the expressions, and their answers. Pure."""

from collections.abc import Mapping
from typing import Any

from rmqcluster.broker.argument_types import EXACT
from rmqcluster.broker.definitions.reading import identity
from rmqcluster.broker.erlang import function, inlined

SECONDS = 120.0
RING = "hash_ring"  # a field of a consistent-hash exchange's row: [kind, name, weight] of each destination, in order

READ = inlined(function("backup/exact_rows"), EXACT, RING) + "."

IMPORT = function("backup/import")
BACKLOGS = function("backup/backlogs")


def completed(export: Mapping[str, Any], answer: Any) -> dict[str, Any]:
    """The export with the answer to `READ`. Raises ValueError if that is another cluster's."""
    cluster_id, queues, exchanges, bindings = answer
    if {"name": "internal_cluster_id", "value": cluster_id} not in export["global_parameters"]:
        raise ValueError("the node name and the management port belong to different clusters")
    whole = dict(export)
    for section, rows in (("queues", queues), ("exchanges", exchanges)):
        fields = {identity(section, row): row for row in rows}
        whole[section] = [row | fields.get(identity(section, row), {}) for row in export.get(section, ())]
    exported = {identity("bindings", row) for row in export.get("bindings", ())}
    exact = [row for row in bindings if identity("bindings", row) in exported]
    replaced = {identity("bindings", row) for row in exact}
    whole["bindings"] = [row for row in export.get("bindings", ()) if identity("bindings", row) not in replaced] + exact
    return whole
