"""The exchanges, queues and bindings that tasks need, for definitions files that lack them."""

from collections.abc import Iterator, Mapping
from pathlib import Path

from rmqcluster.broker.definitions.reading import SHIPPED_VHOST, Definitions, identity, load, with_vhost
from rmqcluster.errors import ConfigurationError

_EXCHANGES = {"tasks.direct": "direct", "results.topic": "topic", "metrics.topic": "topic", "dlx": "topic"}
_OFFERS = (
    *("high_priority", "normal", "low_priority"),
    *(f"{tier}.{priority}" for tier in ("medium", "large") for priority in ("high", "normal", "low")),
)
_INBOX = {"x-single-active-consumer": True, "x-delivery-limit": 1_000_000}


def _queues() -> Iterator[tuple[str, str, str, Mapping[str, object]]]:
    """Name, the exchange and routing key that lead to it, and its arguments."""
    for key in _OFFERS:
        failed = {"x-delivery-limit": 3, "x-dead-letter-exchange": "dlx"}
        failed["x-dead-letter-routing-key"] = f"tasks.{key}.failed"
        yield f"tasks.{key}", "tasks.direct", key, _bounded(10_000, "reject-publish") | failed
    yield "scheduler.inbox", "results.topic", "scheduler.#", _bounded(100_000, "reject-publish") | _INBOX
    for name in ("results.success", "results.failed"):
        yield name, "results.topic", f"{name}.#", _bounded(50_000, "drop-head")
    yield "metrics.node", "metrics.topic", "metrics.node.#", _bounded(100_000, "drop-head")
    yield "dlq", "dlx", "#", {}


def _bounded(length: int, overflow: str) -> dict[str, object]:
    return {"x-max-length": length, "x-overflow": overflow}


def topology(vhost: str) -> Definitions:
    """As in the shipped definitions file."""
    lasting = {"vhost": vhost, "durable": True, "auto_delete": False}
    bound = {"vhost": vhost, "destination_type": "queue"}
    return {
        "exchanges": [
            {"name": name, **lasting, "type": kind, "internal": False, "arguments": {}}
            for name, kind in _EXCHANGES.items()
        ],
        "queues": [
            {"name": name, **lasting, "arguments": {"x-queue-type": "quorum", **arguments}}
            for name, _, _, arguments in _queues()
        ],
        "bindings": [
            {"source": source, **bound, "destination": name, "routing_key": key, "arguments": {}}
            for name, source, key, _ in _queues()
        ],
    }


def with_tasks(definitions: Definitions | None, vhost: str) -> Definitions:
    """The definitions, plus what they lack for tasks. The operator's own version of a queue wins."""
    filled = with_vhost(definitions or {}, vhost)
    for section, rows in topology(vhost).items():
        given = filled.get(section, [])
        there = {identity(section, row) for row in given}
        filled[section] = [*given, *(row for row in rows if identity(section, row) not in there)]
    return filled


def conflicts(definitions: Definitions | None, vhost: str) -> Iterator[str]:
    """The operator's exchanges that have a name which tasks need, and another type."""
    for index, row in enumerate((definitions or {}).get("exchanges", [])):
        wanted = _EXCHANGES.get(str(row["name"]))
        if row["vhost"] == vhost and wanted not in (None, row.get("type")):
            yield (
                f"exchanges[{index}] ({row['name']}): tasks need this name for a {wanted} exchange; rename yours, "
                "or move the tasks with RMQCLUSTER_VHOST"
            )


def is_missing(definitions: Path, vhost: str | None = None) -> bool:
    """Would members with this file need RMQCLUSTER_TASKS to run tasks? Also if the file is invalid."""
    vhost = vhost or SHIPPED_VHOST
    try:
        given = load(definitions, vhost)
    except ConfigurationError:
        return True
    return with_tasks(given, vhost) != given
