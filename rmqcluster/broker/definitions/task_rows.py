"""Adds the policies and bindings with which the shipped queues of tasks lose no message. Pure.

They are policies because other arguments would refuse the clients that declare these queues. And they are not in the
shipped file, so that an existing directory gets them too.

A worker gives each result a second routing key, `results.copy.…`, to which subscribers bind. Unless
RMQCLUSTER_COPY_RESULTS is false, the queues `results.*` are bound to it, and drop their oldest message when full:
refusing a copy would refuse the result. Otherwise only the user's own workers publish there, and a full queue refuses.
"""

from collections.abc import Iterator, Mapping

from rmqcluster.broker.definitions.name_patterns import exactly, sparing
from rmqcluster.broker.definitions.reading import SHIPPED_VHOST, Definitions
from rmqcluster.broker.definitions.task_topology import topology

DEAD_LETTERS = "rmqcluster-dead-letters"
RESULTS = "rmqcluster-results"
_GENERAL = "rmqcluster"  # our policy for all quorum queues, on the releases that need one
_EXCHANGE = "results.topic"
_COPY_KEYS = {f"results.{outcome}": f"results.copy.{outcome}.#" for outcome in ("success", "failed")}  # by queue
_SHIPPED = {row["name"]: row["arguments"] for row in topology(SHIPPED_VHOST)["queues"]}

Row = Mapping[str, object]


def with_task_rows(definitions: Definitions, vhost: str, *, copies_results: bool) -> Definitions:
    """Return the definitions, plus those rows for the shipped queues that they have in `vhost`.

    A queue whose arguments the operator has changed gets no policy.
    """
    queues = {str(row["name"]): row.get("arguments") for row in definitions.get("queues", []) if row["vhost"] == vhost}
    unchanged = [name for name, arguments in queues.items() if name in _SHIPPED and arguments == _SHIPPED[name]]
    protected = {
        DEAD_LETTERS: [name for name in unchanged if name.startswith("tasks.")],
        RESULTS: [name for name in unchanged if name in _COPY_KEYS and not copies_results],
    }
    # A file that was exported from a cluster already has our rows, so replace those.
    filled = {
        section: [row for row in rows if not is_task_row(section, row)] if section in ("policies", "bindings") else rows
        for section, rows in definitions.items()
    }
    if any(protected.values()):
        filled["policies"] = list(_policies(filled.get("policies", []), vhost, protected))
    has_exchange = any((row["vhost"], row["name"]) == (vhost, _EXCHANGE) for row in definitions.get("exchanges", []))
    if copies_results and has_exchange:
        fields: dict[str, object] = {"vhost": vhost, "source": _EXCHANGE, "destination_type": "queue", "arguments": {}}
        keys = ((name, key) for name, key in _COPY_KEYS.items() if name in queues)
        copies = [fields | {"destination": name, "routing_key": key} for name, key in keys]
        filled["bindings"] = [*filled.get("bindings", []), *copies]
    return filled


def _policies(
    present: list[dict[str, object]], vhost: str, protected: Mapping[str, list[str]]
) -> Iterator[dict[str, object]]:
    """Yield the `present` policies, and ours for the `protected` queues. Any policy of the operator's overrides those.

    Only one policy applies to a queue, so ours take over the keys of the general one, which then spares these queues.
    """
    general_keys: dict[str, object] = {}
    spared = [name for names in protected.values() for name in names]
    for row in present:
        if (row["vhost"], row["name"]) == (vhost, _GENERAL) and isinstance(definition := row.get("definition"), dict):
            general_keys = definition
            yield {**row, "pattern": sparing(str(row["pattern"]), spared)}
        else:
            yield row
    keys = {DEAD_LETTERS: {"dead-letter-strategy": "at-least-once"}, RESULTS: {"overflow": "reject-publish"}}
    for name, queue_names in protected.items():
        for pattern, _ in exactly(queue_names):  # So few names fit into one pattern.
            scope = {"pattern": pattern, "apply-to": "queues", "priority": -1}
            yield {"vhost": vhost, "name": name, **scope, "definition": general_keys | keys[name]}


def is_task_row(section: str, row: Row) -> bool:
    """Tell whether this is one of the rows that `with_task_rows` adds."""
    return follows_setting(section, row) or (section, row.get("name")) == ("policies", DEAD_LETTERS)


def follows_setting(section: str, row: Row) -> bool:
    """Tell whether this row comes and goes with RMQCLUSTER_COPY_RESULTS. It must never stay as a leftover."""
    if section == "bindings":
        ends = row.get("destination"), row.get("routing_key")
        return row.get("source") == _EXCHANGE and ends in list(_COPY_KEYS.items())
    return (section, row.get("name")) == ("policies", RESULTS)
