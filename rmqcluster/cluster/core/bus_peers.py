"""The instances on the bus, as a broker lists them.

Each instance describes itself in an argument of its private queue, which ends with its connection. So the monitoring
account can list them without a right to read any message.
"""

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace

from rmqcluster.base.text import printable
from rmqcluster.errors import BrokerUnavailable

ARGUMENT = "rmqcluster-peer"
WORD_CHARACTERS = 200
PEERS_MAX = 100
# Without statistics the answer waits for no member that hangs.
PATH = f"/api/queues?disable_stats=true&page=1&page_size={PEERS_MAX}&use_regex=true&name=%5Ebus%5C..*%5C.%5Cd%2B%24"


@dataclass(frozen=True, slots=True, order=True)
class BusPeer:
    """`console` is a URL of HTTP, or "" for none."""

    name: str
    instance: str
    host: str
    version: str
    console: str


def peers_of(answer: object) -> list[BusPeer]:
    """Those in a broker's answer to `PATH`, by name, escaped. Raises BrokerUnavailable if it is no such answer."""
    rows = _part(answer, "items")
    if not isinstance(rows, list):
        raise BrokerUnavailable("the broker's list of queues is not a list")
    found = {_peer(_part(_part(row, "arguments"), ARGUMENT)) for row in rows}  # one that reconnects has two queues
    return sorted(peer for peer in found if peer.name)


def _peer(described: object) -> BusPeer:
    words = (_part(described, field.name) for field in fields(BusPeer))
    peer = BusPeer(*(printable(word, WORD_CHARACTERS) if isinstance(word, str) else "" for word in words))
    return peer if peer.console.startswith(("http://", "https://")) else replace(peer, console="")


def _part(document: object, name: str) -> object:
    return document.get(name) if isinstance(document, Mapping) else None
