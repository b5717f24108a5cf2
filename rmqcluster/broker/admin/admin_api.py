"""Reads and imports a broker's definitions through its management API, logged in as the administrator.

Backups and migrations use it. Unlike `rabbitmqctl`, it needs no broker on this machine.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

from rmqcluster.base.broker_statistics import read_despite_statistics
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.text import printable
from rmqcluster.broker.admin.logins import administrator_logins
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.definitions.batches import batches
from rmqcluster.broker.definitions.export import BYTES_MAX, VALUES_MAX, completed
from rmqcluster.broker.http import DENIED, ApiClosed, ManagementClient, StatusError, api_path, as_rows
from rmqcluster.errors import BrokerRefused, BrokerUnavailable, CommandFailed, ConfigurationError

NODES_SECONDS = 20.0
REPLY_SECONDS = 120.0
ROW_REFUSED = 400  # HTTP status of a refused import; any other error status means that the broker has failed
_EXCHANGES = "/api/exchanges?disable_stats=true&columns=vhost,name,type,durable,auto_delete,internal,arguments"


def as_administrator(settings: Settings, address: str, purpose: str) -> ManagementClient:
    """Return a client for the management API at `address` that logs in as the administrator.

    Raises ConfigurationError if none is configured. Its message says "only an administrator may `purpose`".
    """
    logins = administrator_logins(settings)
    if not logins:
        raise ConfigurationError(
            f"only an administrator may {purpose}: set MQ_ADMIN_USER and MQ_ADMIN_PASS_FILE "
            "(or MQ_ADMIN_PASS) for this command"
        )
    [(user, password)] = logins
    return ManagementClient(address, user, password, management_endpoint(settings).tls)


@contextmanager
def explained(address: str, refusal: str = "", only: int | None = None) -> Iterator[None]:
    """Turn the HTTP errors of a block into errors that an operator can act on.

    A denied login becomes BrokerRefused. If `refusal` is given, any other status becomes CommandFailed, whose message
    begins with it. If `only` is given too, just that status does, and the others become BrokerUnavailable. ApiClosed,
    which already names the setting that closes the API, is passed on.
    """
    try:
        yield
    except ApiClosed:
        raise
    except StatusError as error:
        if error.status in DENIED:
            raise BrokerRefused(
                f"the broker at {address} does not accept MQ_ADMIN_USER as an administrator "
                "(or, if that is not set, RABBITMQ_DEFAULT_USER)"
            ) from error
        if not refusal:
            raise
        reason = error.reason or "its log has the reason"
        if only not in (None, error.status):
            raise BrokerUnavailable(f"the broker at {address} failed (HTTP {error.status}): {reason}") from error
        raise CommandFailed(f"{refusal} (HTTP {error.status}): {reason}") from error


def common_plugins(nodes: Sequence[Mapping[str, Any]]) -> list[str] | None:
    """Return the plugins that all nodes have which report any, or None if none does.

    A node's applications and its enabled plugins both count: for some seconds after a boot, the statistics' list of
    applications lacks plugins that already run.
    """
    plugins_per_node = [
        {*(application["name"] for application in row["applications"]), *row.get("enabled_plugins", ())}
        for row in nodes
        if row.get("applications")
    ]
    return sorted(set.intersection(*plugins_per_node)) if plugins_per_node else None


def listed_plugins(nodes: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return the plugins in any node's `enabled_plugins`."""
    return sorted({str(plugin) for row in nodes for plugin in row.get("enabled_plugins") or ()})


class AdminApi:
    """The management API of the broker at "host:port".

    Methods raise BrokerUnavailable, and CommandFailed if RabbitMQ refuses a change.
    """

    def __init__(self, settings: Settings, address: str) -> None:
        client = as_administrator(settings, address, "read and write definitions")
        self._client = replace(client, seconds=REPLY_SECONDS, bytes_max=BYTES_MAX, values_max=VALUES_MAX)
        self._address = address

    def nodes(self) -> dict[str, bool]:
        """Map each member to whether this broker sees it running."""
        rows = self._rows("/api/nodes?disable_stats=true&columns=name,running", NODES_SECONDS)
        return {str(row.get("name")): row.get("running") is True for row in rows}

    def plugins(self) -> list[str] | None:
        """Return the plugins that all reporting members have, or None if the statistics do not say."""
        return common_plugins(self.plugin_rows())

    def enabled_plugins(self) -> list[str]:
        """Return the plugins in any member's `enabled_plugins`, or [] if the statistics do not say."""
        return listed_plugins(self.plugin_rows())

    def plugin_rows(self) -> list[dict[str, Any]]:
        """Read each member's applications and enabled plugins from the statistics, which may be off, late or hang."""
        path = "/api/nodes?columns=name,applications,enabled_plugins"
        rows, _ = read_despite_statistics(partial(self._rows, seconds=NODES_SECONDS), path)
        return rows

    def exchange_types(self) -> list[str] | None:
        """Return the exchange types that this broker supports, or None if it does not list them."""
        overview = self._get("/api/overview?disable_stats=true")
        types = overview.get("exchange_types") if isinstance(overview, dict) else None
        return [str(row.get("name")) for row in types if isinstance(row, dict)] if isinstance(types, list) else None

    def queues(self) -> list[dict[str, Any]]:
        """Return each queue with its type and the members that hold its replicas.

        It asks for no statistics, so the answer comes from the metadata store and is never out of date.
        """
        rows = self._rows("/api/queues?disable_stats=true&columns=vhost,name,type,members")
        return [{**row, "members": row.get("members") or []} for row in rows if row.get("type")]

    def message_counts(self) -> dict[tuple[str, str], int]:
        """Map (vhost, queue) to its number of messages. Queues that have not reported a count are left out."""
        rows = self._rows("/api/queues?disable_stats=true&enable_queue_totals=true&columns=vhost,name,messages")
        return {(row["vhost"], row["name"]): row["messages"] for row in rows if isinstance(row.get("messages"), int)}

    def definitions(self) -> dict[str, Any]:
        """Export the definitions, including the exchanges and global parameters that RabbitMQ's export omits."""
        export = self._get("/api/definitions")
        listings = self._rows(_EXCHANGES), self._rows("/api/global-parameters")
        try:
            return completed(export, *listings)
        except (AttributeError, TypeError) as error:
            message = f"the broker at {self._address} reported its definitions in an unknown form"
            raise BrokerUnavailable(message) from error

    def declare(self, definitions: Mapping[str, Sequence[Mapping[str, Any]]]) -> None:
        """Import the definitions in batches, in the order of their sections. It is safe to repeat.

        RabbitMQ limits the size of a request, and closes a connection that is idle for 60 s.
        """
        for section, rows in definitions.items():
            subject = f"the {section.replace('_', ' ')}"
            for batch in batches({section: rows}):
                self._import(batch, subject)

    def add_replica(self, vhost: str, queue: str, node: str) -> None:
        """Add a replica of a quorum queue on `node`. This needs RabbitMQ 3.13 or later."""
        path = api_path("queues", "quorum", vhost, queue, "replicas", "add")
        self._post(path, {"node": node}, f"a replica of {printable(queue, 80)} on {node}")

    def _rows(self, path: str, seconds: float = REPLY_SECONDS) -> list[dict[str, Any]]:
        return as_rows(self._get(path, seconds), self._address, path)

    def _get(self, path: str, seconds: float = REPLY_SECONDS) -> Any:
        with explained(self._address):
            return replace(self._client, seconds=seconds).get(path)

    def _import(self, definitions: Mapping[str, Sequence[Mapping[str, Any]]], subject: str) -> None:
        self._post("/api/definitions", definitions, subject, ROW_REFUSED)

    def _post(self, path: str, document: object, subject: str, only: int | None = None) -> None:
        """Send a POST. `subject` says in an error what RabbitMQ refused; see `explained` for `only`."""
        with explained(self._address, f"RabbitMQ refused {subject}", only):
            self._client.send("POST", path, document)
