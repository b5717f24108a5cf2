"""Lists the application instances that are connected to the client library's bus, from a broker's list of queues.

Each instance describes itself in an argument of its private queue, which ends with its connection. So the monitoring
account can list them without the right to read any message.
"""

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace

from rmqcluster.base.text import printable
from rmqcluster.errors import BrokerUnavailable

ARGUMENT = "rmqcluster-peer"  # the queue argument in which an instance describes itself
WORD_CHARACTERS = 200  # the longest value that is kept for each field
PEERS_MAX = 100  # how many of the bus's queues are read; instances beyond that are not listed
# The management API's list of the bus's queues. Without statistics, the answer does not wait for a member that
# hangs.
PATH = f"/api/queues?disable_stats=true&page=1&page_size={PEERS_MAX}&use_regex=true&name=%5Ebus%5C..*%5C.%5Cd%2B%24"


@dataclass(frozen=True, slots=True, order=True)
class BusPeer:
    """One instance on the bus, as it describes itself. `console` is an HTTP or HTTPS URL, or "" if it has none."""

    name: str
    instance: str
    host: str
    version: str
    console: str


def peers_of(answer: object) -> list[BusPeer]:
    """Return the instances in a broker's answer to `PATH`, sorted by name and safe to print.

    A queue whose argument names no instance is left out. Raises BrokerUnavailable if the answer is not a list of
    queues.
    """
    rows = _part(answer, "items")
    if not isinstance(rows, list):
        raise BrokerUnavailable("the broker's list of queues is not a list")
    # This is a set, because an instance has two queues while it reconnects.
    peers = {_peer(_part(_part(row, "arguments"), ARGUMENT)) for row in rows}
    return sorted(peer for peer in peers if peer.name)


def _peer(description: object) -> BusPeer:
    """Build a peer from a queue argument that any client may have written. What is not valid becomes ""."""
    values = (_part(description, field.name) for field in fields(BusPeer))
    peer = BusPeer(*(printable(value, WORD_CHARACTERS) if isinstance(value, str) else "" for value in values))
    return peer if peer.console.startswith(("http://", "https://")) else replace(peer, console="")


def _part(document: object, name: str) -> object:
    """Return a field of a JSON object, or None if it is missing or `document` is no object."""
    return document.get(name) if isinstance(document, Mapping) else None
