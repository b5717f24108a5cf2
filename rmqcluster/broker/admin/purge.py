"""Empties every classic and quorum queue. RabbitMQ cannot purge a stream: only its retention removes its messages."""

from collections.abc import Iterator, Mapping
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.http import ApiClosed, ManagementClient, StatusError, api_path
from rmqcluster.errors import CommandFailed, RmqclusterError

PLANNED, PURGED, FAILED, LEFT_ALONE = "planned", "purged", "failed", "left_alone"  # the outcome for a queue
Entry = dict[str, Any]


def plan(admin: ManagementClient) -> list[Entry]:
    return [planned(row) for row in admin.rows("/api/queues?disable_stats=true&enable_queue_totals=true")]


def planned(row: Mapping[str, Any]) -> Entry:
    """For a queue of the management API. "ready" is None where the broker does not report it."""
    return {
        "vhost": row["vhost"],
        "name": row["name"],
        "ready": row.get("messages_ready", row.get("messages")),
        "outcome": LEFT_ALONE if row.get("type") == "stream" else PLANNED,
        "error": None,
    }


def purge(admin: ManagementClient) -> Iterator[Entry]:
    """Goes on after a queue that RabbitMQ refuses to purge. Raises BrokerUnavailable."""
    for entry in plan(admin):
        if entry["outcome"] == PLANNED:
            try:
                admin.send("DELETE", api_path("queues", entry["vhost"], entry["name"], "contents"))
            except (StatusError, CommandFailed) as error:
                entry.update(outcome=FAILED, error=briefly(error))
            else:
                entry.update(outcome=PURGED)
        yield entry


def line(entry: Entry) -> str:
    ready = "unknown" if entry["ready"] is None else entry["ready"]
    outcomes = {
        PLANNED: f"would be purged ({ready} ready)",
        PURGED: f"purged ({ready} ready)",
        FAILED: f"not purged ({entry['error']})",
        LEFT_ALONE: "a stream, left alone",
    }
    return f"{printable(entry['vhost'])} {printable(entry['name'])}: {outcomes[entry['outcome']]}"


def summary(entries: list[Entry]) -> dict[str, Any]:
    """The answer to a request: "text" is for people."""
    return {
        "queues": entries,
        "is_complete": all(entry["outcome"] != FAILED for entry in entries),
        "text": "\n".join([*map(line, entries), f"queues: {len(entries)}"]),
    }


def briefly(error: RmqclusterError) -> str:
    if isinstance(error, ApiClosed):
        return str(error)
    return f"HTTP {error.status}" if isinstance(error, StatusError) else str(error.__cause__ or error)
