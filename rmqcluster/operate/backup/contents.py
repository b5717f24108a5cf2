"""What the brokers of a cluster hold, messages aside: as they report it, or as a backup has it. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from rmqcluster.broker.argument_types import EXACT
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.broker.definitions.export import omits_internal_exchanges
from rmqcluster.broker.definitions.rows import SECTIONS as SECTIONS
from rmqcluster.operate.backup.exact import RING

BACKUP_PARAMETER = "rmqcluster_backup"  # {"at": Unix time, "continues": id of the cluster that was restored here}
COUNTED = ("users", "vhosts", "policies", "exchanges", "queues", "bindings")
_NAMING = ("vhost", "name", "user", "exchange", "source", "destination", "destination_type")
Row = dict[str, Any]
QueueName = tuple[str, str]  # virtual host, name


class WaitingMessages(NamedTuple):
    """What waits in a queue."""

    messages: int
    size_bytes: int
    consumers: int


@dataclass(frozen=True, slots=True)
class Replicated:
    kind: str  # classic, quorum or stream
    members: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Inventory:
    """`definitions` is RabbitMQ's export. `nodes` and `accounts` are known of a running cluster only."""

    definitions: Mapping[str, Any]
    queues: Mapping[QueueName, Replicated]
    nodes: Mapping[str, bool] = field(default_factory=dict)  # does it run?
    accounts: frozenset[str] = frozenset()  # those that the settings define
    internal_exchanges_included: bool = False  # earlier releases took the export as it came
    is_exact: bool = False  # its rows have the types of their arguments, and the rings of consistent-hash exchanges
    why_inexact: str = ""  # these last three are known of a running cluster only
    exchange_types: frozenset[str] | None = None
    enabled_plugins: tuple[str, ...] = ()

    def rows(self, section: str) -> list[Row]:
        return list(self.definitions.get(section, ()))

    def parameter(self, name: str) -> Mapping[str, Any]:
        """A global one; empty if there is none, or an administrator has set it to something else than an object."""
        value = next((row.get("value") for row in self.rows("global_parameters") if row.get("name") == name), None)
        return value if isinstance(value, dict) else {}

    @property
    def cluster_id(self) -> str:
        return str(self.parameter(PARAMETER).get("cluster_id", ""))

    @property
    def version(self) -> str:
        return str(self.definitions.get("rabbitmq_version", ""))

    @property
    def omits_internal_exchanges(self) -> bool:
        return not self.internal_exchanges_included and omits_internal_exchanges(self.version)

    def queue_rows(self) -> list[Row]:
        return [
            {"vhost": vhost, "name": name, "type": one.kind, "members": list(one.members)}
            for (vhost, name), one in sorted(self.queues.items())
        ]


def parse_contents(found: Any) -> Inventory:
    """From JSON. Raises KeyError, TypeError or ValueError for another shape."""
    definitions = found["definitions"]
    if not isinstance(definitions, dict) or not definitions.get("users"):
        raise ValueError("the definitions have no users")
    for section in SECTIONS:
        rows = definitions.get(section, [])
        if not isinstance(rows, list) or not all(_is_row(section, row) for row in rows):
            raise ValueError(f"{section} is not a list of definitions")
    queues = {
        (str(row["vhost"]), str(row["name"])): Replicated(str(row["type"]), tuple(map(str, row["members"])))
        for row in found["queues"]
    }
    nodes, accounts = dict(found.get("nodes", {})), frozenset(found.get("accounts", ()))
    types = found.get("exchange_types")
    return Inventory(
        definitions,
        queues,
        nodes,
        accounts,
        found.get("internal_exchanges_included") is True,
        found.get("is_exact") is True,
        str(found.get("why_inexact", "")),
        frozenset(types) if types else None,
        tuple(found.get("enabled_plugins", ())),
    )


def _is_row(section: str, row: object) -> bool:
    if not isinstance(row, dict) or (section == "users" and "name" not in row):
        return False
    if not isinstance(row.get(EXACT, ""), str) or not _is_ring(row.get(RING, [])):
        return False
    # The name of a global parameter is an Erlang atom, and JSON has its own words for some of those.
    has_names = section == "global_parameters" or all(isinstance(row.get(key, ""), str) for key in _NAMING)
    return has_names and all(isinstance(row.get(key) or {}, dict) for key in ("arguments", "metadata"))


def _is_ring(ring: object) -> bool:
    return isinstance(ring, list) and all(
        isinstance(entry, list) and list(map(type, entry)) == [str, str, int] for entry in ring
    )
