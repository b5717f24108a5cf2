"""The exchanges, queues and bindings that tasks need, for definitions files that lack them."""

from collections.abc import Iterator, Mapping
from pathlib import Path

from rmqcluster.broker.definitions.reading import SHIPPED_VHOST, Definitions, identity, load, with_vhost
from rmqcluster.errors import ConfigurationError

_EXCHANGES = {"tasks.direct": "direct", "results.topic": "topic", "metrics.topic": "topic", "dlx": "topic"}
# The routing keys of the queues through which the scheduler offers tasks to workers, by tier and priority.
_OFFERS = (
    *("high_priority", "normal", "low_priority"),
    *(f"{tier}.{priority}" for tier in ("medium", "large") for priority in ("high", "normal", "low")),
)
_INBOX = {"x-single-active-consumer": True, "x-delivery-limit": 1_000_000}


def _queues() -> Iterator[tuple[str, str, str, Mapping[str, object]]]:
    """Yield each queue's name, the exchange and routing key that lead to it, and its arguments."""
    for key in _OFFERS:
        dead_lettering = {"x-delivery-limit": 3, "x-dead-letter-exchange": "dlx"}
        dead_lettering["x-dead-letter-routing-key"] = f"tasks.{key}.failed"
        yield f"tasks.{key}", "tasks.direct", key, _bounded(10_000, "reject-publish") | dead_lettering
    yield "scheduler.inbox", "results.topic", "scheduler.#", _bounded(100_000, "reject-publish") | _INBOX
    for name in ("results.success", "results.failed"):
        yield name, "results.topic", f"{name}.#", _bounded(50_000, "drop-head")
    yield "metrics.node", "metrics.topic", "metrics.node.#", _bounded(100_000, "drop-head")
    yield "dlq", "dlx", "#", {}


def _bounded(length: int, overflow: str) -> dict[str, object]:
    return {"x-max-length": length, "x-overflow": overflow}


def topology(vhost: str) -> Definitions:
    """Return the exchanges, queues and bindings of tasks in this vhost, as the shipped definitions file has them."""
    durable_fields = {"vhost": vhost, "durable": True, "auto_delete": False}
    binding_fields = {"vhost": vhost, "destination_type": "queue"}
    return {
        "exchanges": [
            {"name": name, **durable_fields, "type": kind, "internal": False, "arguments": {}}
            for name, kind in _EXCHANGES.items()
        ],
        "queues": [
            {"name": name, **durable_fields, "arguments": {"x-queue-type": "quorum", **arguments}}
            for name, _, _, arguments in _queues()
        ],
        "bindings": [
            {"source": source, **binding_fields, "destination": name, "routing_key": key, "arguments": {}}
            for name, source, key, _ in _queues()
        ],
    }


def with_tasks(definitions: Definitions | None, vhost: str) -> Definitions:
    """Return the definitions, plus what they lack for tasks. The operator's own version of a row wins."""
    filled = with_vhost(definitions or {}, vhost)
    for section, rows in topology(vhost).items():
        own_rows = filled.get(section, [])
        defined = {identity(section, row) for row in own_rows}
        filled[section] = [*own_rows, *(row for row in rows if identity(section, row) not in defined)]
    return filled


def conflicts(definitions: Definitions | None, vhost: str) -> Iterator[str]:
    """Yield a problem for each of the operator's exchanges that has a name which tasks need, but another type."""
    for index, row in enumerate((definitions or {}).get("exchanges", [])):
        needed_type = _EXCHANGES.get(str(row["name"]))
        if row["vhost"] == vhost and needed_type not in (None, row.get("type")):
            yield (
                f"exchanges[{index}] ({row['name']}): tasks need this name for a {needed_type} exchange; rename yours, "
                "or move the tasks with RMQCLUSTER_VHOST"
            )


def is_missing(definitions: Path, vhost: str | None = None) -> bool:
    """Tell whether this file lacks something for tasks, so that members need RMQCLUSTER_TASKS. True if it is
    invalid.
    """
    vhost = vhost or SHIPPED_VHOST
    try:
        loaded = load(definitions, vhost)
    except ConfigurationError:
        return True
    return with_tasks(loaded, vhost) != loaded
