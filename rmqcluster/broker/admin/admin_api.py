"""A broker's definitions, by its management API and as an administrator: this needs no local broker."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from rmqcluster.base.config.settings import Settings
from rmqcluster.base.text import printable
from rmqcluster.broker.admin.logins import administrator_logins
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.definitions.export import BYTES_MAX, VALUES_MAX, completed
from rmqcluster.broker.http import DENIED, ApiClosed, ManagementClient, StatusError, api_path, as_rows
from rmqcluster.errors import BrokerRefused, BrokerUnavailable, CommandFailed, ConfigurationError

NODES_SECONDS = 20.0
REPLY_SECONDS = 120.0
ROW_REFUSED = 400  # any other status of an import is a failure of the broker
_EXCHANGES = "/api/exchanges?disable_stats=true&columns=vhost,name,type,durable,auto_delete,internal,arguments"
# RabbitMQ limits a request's size, and closes a connection that is idle for 60 s.
_ROWS_AT_ONCE = {"vhosts": 5, "queues": 25}
_OTHER_ROWS_AT_ONCE = 200


def as_administrator(settings: Settings, address: str, purpose: str) -> ManagementClient:
    """Raises ConfigurationError, which names the `purpose`."""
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
    """Turns a denied login into advice and, given a `refusal`, any other status (or `only` one) into CommandFailed."""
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


class AdminApi:
    """Of the broker at "host:port". Methods raise BrokerUnavailable, and CommandFailed for what RabbitMQ refuses."""

    def __init__(self, settings: Settings, address: str) -> None:
        client = as_administrator(settings, address, "read and write definitions")
        self._client = replace(client, seconds=REPLY_SECONDS, bytes_max=BYTES_MAX, values_max=VALUES_MAX)
        self._address = address

    def nodes(self) -> dict[str, bool]:
        """The members, and whether this broker sees each running."""
        rows = self._rows("/api/nodes?disable_stats=true&columns=name,running", NODES_SECONDS)
        return {str(row.get("name")): row.get("running") is True for row in rows}

    def plugins(self) -> list[str] | None:
        """Those that every member has; None if statistics are off or not there yet.

        For some seconds after a boot, the applications lack plugins that are enabled and run.
        """
        rows = self._rows("/api/nodes?columns=name,applications,enabled_plugins")
        known = [
            {*(one["name"] for one in row["applications"]), *row.get("enabled_plugins", ())}
            for row in rows
            if row.get("applications")
        ]
        return sorted(set.intersection(*known)) if known else None

    def enabled_plugins(self) -> list[str]:
        """Those that some member's enabled_plugins names; none if statistics are off or not there yet."""
        rows = self._rows("/api/nodes?columns=name,enabled_plugins")
        return sorted({str(plugin) for row in rows for plugin in row.get("enabled_plugins") or ()})

    def exchange_types(self) -> list[str] | None:
        """Those that this broker has; None if it does not say."""
        overview = self._get("/api/overview?disable_stats=true")
        types = overview.get("exchange_types") if isinstance(overview, dict) else None
        return [str(row.get("name")) for row in types if isinstance(row, dict)] if isinstance(types, list) else None

    def queues(self) -> list[dict[str, Any]]:
        """Type and replicas of each. Without statistics, these come from the metadata and are never late."""
        rows = self._rows("/api/queues?disable_stats=true&columns=vhost,name,type,members")
        return [{**row, "members": row.get("members") or []} for row in rows if row.get("type")]

    def message_counts(self) -> dict[tuple[str, str], int]:
        """By virtual host and name, of the queues that have reported theirs."""
        rows = self._rows("/api/queues?disable_stats=true&enable_queue_totals=true&columns=vhost,name,messages")
        return {(row["vhost"], row["name"]): row["messages"] for row in rows if isinstance(row.get("messages"), int)}

    def definitions(self) -> dict[str, Any]:
        """The export, with what RabbitMQ leaves out of it."""
        export = self._get("/api/definitions")
        listings = self._rows(_EXCHANGES), self._rows("/api/global-parameters")
        try:
            return completed(export, *listings)
        except (AttributeError, TypeError) as error:
            words = f"the broker at {self._address} reported its definitions in an unknown form"
            raise BrokerUnavailable(words) from error

    def declare(self, definitions: Mapping[str, Sequence[Mapping[str, Any]]]) -> None:
        """Import them in the given order of sections. May be repeated."""
        for section, rows in definitions.items():
            step, what = _ROWS_AT_ONCE.get(section, _OTHER_ROWS_AT_ONCE), f"the {section.replace('_', ' ')}"
            for start in range(0, len(rows), step):
                self._import({section: rows[start : start + step]}, what)

    def add_replica(self, vhost: str, queue: str, node: str) -> None:
        """Of a quorum queue; from RabbitMQ 3.13 on."""
        path = api_path("queues", "quorum", vhost, queue, "replicas", "add")
        self._post(path, {"node": node}, f"a replica of {printable(queue, 80)} on {node}")

    def _rows(self, path: str, seconds: float = REPLY_SECONDS) -> list[dict[str, Any]]:
        return as_rows(self._get(path, seconds), self._address, path)

    def _get(self, path: str, seconds: float = REPLY_SECONDS) -> Any:
        with explained(self._address):
            return replace(self._client, seconds=seconds).get(path)

    def _import(self, definitions: Mapping[str, Sequence[Mapping[str, Any]]], what: str) -> None:
        self._post("/api/definitions", definitions, what, ROW_REFUSED)

    def _post(self, path: str, document: object, what: str, only: int | None = None) -> None:
        with explained(self._address, f"RabbitMQ refused {what}", only):
            self._client.send("POST", path, document)
