"""The inventory of what a cluster's brokers hold, apart from messages.

The same record describes a running cluster and the contents of a backup, so that the two can be compared.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from rmqcluster.backups.model.exact import RING
from rmqcluster.broker.argument_types import EXACT
from rmqcluster.broker.definitions import large_parameters
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.broker.definitions.export import omits_internal_exchanges
from rmqcluster.broker.definitions.rows import SECTIONS
from rmqcluster.broker.definitions.wanted_rows import CLUSTER_NAME

# The global parameter that records the last backup. "at" is its Unix time, "messages_at" that of the last one with
# the messages of all queues, and "continues" is the id of the cluster whose backup was restored here.
# "abandoned" is that id if the restore was given up: local points then go on, but no backup file is replaced.
# For "takeover", see `succession.py`.
BACKUP_PARAMETER = "rmqcluster_backup"
# A global parameter. "of" is the id of the backup's cluster, and "at" the backup's Unix time. It is empty afterwards.
RESTORE_PARAMETER = "rmqcluster_restoring"
# A global parameter. For each restore that has not ended, it has the stamp of its backup. See `restore_mark.py`.
NEEDED_PARAMETER = "rmqcluster_needed_backups"
REPLAYS_PARAMETER = "rmqcluster_replays"  # a global parameter; see `replay/unfinished.py`
COUNTED = ("users", "vhosts", "policies", "exchanges", "queues", "bindings")  # for reports and retention
# The fields of a row that hold names.
_NAMING = ("vhost", "name", "user", "exchange", "source", "destination", "destination_type")
Row = dict[str, Any]
QueueName = tuple[str, str]  # virtual host, name


class WaitingMessages(NamedTuple):
    """A queue's ready messages, their size, and its number of consumers."""

    messages: int
    size_bytes: int
    consumers: int


@dataclass(frozen=True, slots=True)
class Replicated:
    """A queue's type, and the members that have its replicas."""

    kind: str  # classic, quorum or stream
    members: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Inventory:
    """The definitions and queues of a running cluster, or of a backup.

    `definitions` is RabbitMQ's export. Only a running cluster has `nodes`, `accounts`, `why_inexact`, `exchange_types`
    and `enabled_plugins`.
    """

    definitions: Mapping[str, Any]
    queues: Mapping[QueueName, Replicated]
    nodes: Mapping[str, bool] = field(default_factory=dict)  # whether each member is running
    accounts: frozenset[str] = frozenset()  # the accounts that the settings define
    # Earlier releases saved RabbitMQ's export as it came, which may lack the internal exchanges.
    internal_exchanges_included: bool = False
    # The rows also have the AMQP types of their arguments, and the rings of consistent-hash exchanges.
    is_exact: bool = False
    why_inexact: str = ""  # why those could not be read
    exchange_types: frozenset[str] | None = None
    enabled_plugins: tuple[str, ...] = ()

    def rows(self, section: str) -> list[Row]:
        return list(self.definitions.get(section, ()))

    def parameter(self, name: str) -> Mapping[str, Any]:
        """Return the value of a global parameter.

        The result is empty if there is no such parameter, or if an administrator has set it to something other than an
        object.
        """
        value = large_parameters.joined(large_parameters.by_name(self.rows("global_parameters")), name)
        return value if isinstance(value, dict) else {}

    @property
    def cluster_id(self) -> str:
        """The id that rmqcluster has given the cluster, or "" before it is provisioned."""
        return str(self.parameter(PARAMETER).get("cluster_id", ""))

    @property
    def own_ids(self) -> tuple[str, ...]:
        """The cluster's id, and the one that it had before a `recover`."""
        former_id = self.parameter(PARAMETER).get("former_id")
        return (self.cluster_id, former_id) if former_id and isinstance(former_id, str) else (self.cluster_id,)

    @property
    def cluster_name(self) -> str:
        """RabbitMQ's name for the cluster, or "" if none is set."""
        names = (row.get("value") for row in self.rows("global_parameters") if row.get("name") == CLUSTER_NAME)
        return next((name for name in names if isinstance(name, str)), "")

    @property
    def version(self) -> str:
        """The version of RabbitMQ that exported the definitions."""
        return str(self.definitions.get("rabbitmq_version", ""))

    @property
    def omits_internal_exchanges(self) -> bool:
        """Whether internal exchanges, if the cluster has any, are missing from the definitions."""
        return not self.internal_exchanges_included and omits_internal_exchanges(self.version)

    def queue_rows(self) -> list[Row]:
        """Return `queues` as JSON rows, in the form that `parse_contents` reads."""
        return [
            {"vhost": vhost, "name": name, "type": queue.kind, "members": list(queue.members)}
            for (vhost, name), queue in sorted(self.queues.items())
        ]


def parse_contents(found: Any) -> Inventory:
    """Build an inventory from the parsed JSON `found`, which comes from the brokers or from a backup.

    Raises KeyError, TypeError or ValueError if it has an unexpected shape.
    """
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
    nodes = dict(found.get("nodes", {}))
    accounts = frozenset(found.get("accounts", ()))
    exchange_types = found.get("exchange_types")
    return Inventory(
        definitions,
        queues,
        nodes,
        accounts,
        found.get("internal_exchanges_included") is True,
        found.get("is_exact") is True,
        str(found.get("why_inexact", "")),
        frozenset(exchange_types) if exchange_types else None,
        tuple(found.get("enabled_plugins", ())),
    )


def _is_row(section: str, row: object) -> bool:
    """Tell whether `row` is an object whose fields have the types on which this package relies."""
    if not isinstance(row, dict) or (section == "users" and "name" not in row):
        return False
    if not isinstance(row.get(EXACT, ""), str) or not _is_ring(row.get(RING, [])):
        return False
    # A global parameter's name is an Erlang atom, so one such as `true` or `null` is not a string in JSON.
    has_names = section == "global_parameters" or all(isinstance(row.get(key, ""), str) for key in _NAMING)
    return has_names and all(isinstance(row.get(key) or {}, dict) for key in ("arguments", "metadata"))


def _is_ring(ring: object) -> bool:
    """Tell whether this is a valid hash ring: a list of [kind, name, weight]."""
    return isinstance(ring, list) and all(
        isinstance(entry, list) and list(map(type, entry)) == [str, str, int] for entry in ring
    )


def is_unfinished(contents: Inventory) -> bool:
    """Tell whether a whole restore has begun in this cluster, and has not ended. This reads only global parameters."""
    return bool(contents.parameter(RESTORE_PARAMETER))


def is_restored_from(contents: Inventory, cluster_id: str) -> bool:
    """Tell whether a whole restore of a backup of that cluster has ended here."""
    return contents.parameter(BACKUP_PARAMETER).get("continues") == cluster_id and not is_unfinished(contents)


def needed_stamps(contents: Inventory) -> dict[str, float]:
    """Return the Unix time of the backup that each running or unfinished restore needs, by that restore's subject."""
    rows = contents.parameter(NEEDED_PARAMETER).items()
    return {subject: stamp for subject, stamp in rows if isinstance(stamp, (int, float))}
