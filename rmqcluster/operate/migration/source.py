"""The source, by its management API. Listings are not paged unless that is asked for, in any release."""

import json
import ssl
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Any

from rmqcluster.broker.account import HASHING_ALGORITHM, password_hash
from rmqcluster.broker.definitions import rows
from rmqcluster.broker.definitions.conversion import CLASSIC, TYPE, Row
from rmqcluster.broker.definitions.export import BYTES_MAX, VALUES_MAX, completed, without_helpers
from rmqcluster.broker.http import DENIED, Https, ManagementClient, StatusError, api_path
from rmqcluster.config.settings import Secret
from rmqcluster.errors import BrokerRefused, BrokerUnavailable
from rmqcluster.operate.migration.addresses import SourceAddress, trusting
from rmqcluster.text import printable
from rmqcluster.timed_http import Timed, TimedSocket, connect, secured
from rmqcluster.transfer.forwarding import LOCK_QUEUE

REPLY_SECONDS, CONNECT_SECONDS = 120.0, 10.0
NOT_FOUND = 404
_AMQP_HEADER = b"AMQP\0\0\x09\x01"
# With statistics off, only `enable_queue_totals` gives counts. Those of a new queue are missing.
_QUEUES = (
    "/api/queues?enable_queue_totals=true&columns=vhost,name,type,durable,auto_delete,exclusive,arguments,policy,"
    "operator_policy,state,consumers,messages_ready,messages_unacknowledged,message_bytes,message_stats.publish"
)
_EXCHANGES = "/api/exchanges?disable_stats=true&columns=vhost,name,type,durable,auto_delete,internal,arguments"
_CONNECTIONS = "/api/connections?columns=vhost,name,user,protocol,client_properties.connection_name"
_CHANNELS = "/api/channels?columns=name,connection_details,consumer_count,global_prefetch_count,message_stats.publish"
_CONSUMERS = "/api/consumers?columns=queue,exclusive,channel_details"
QueueName = tuple[str, str]  # vhost, name


@dataclass(frozen=True, slots=True)
class Activity:
    """`channels` and `consumers` are None while statistics are off."""

    queues: Mapping[QueueName, Row]
    connections: Sequence[Row] = ()
    channels: Sequence[Row] | None = None
    consumers: Sequence[Row] | None = None
    counts_publishes: bool = False


@dataclass(frozen=True, slots=True)
class SourceFacts:
    version: str
    definitions: Mapping[str, Sequence[Row]]  # its export; the queues are those of `activity`
    activity: Activity
    plugins: Sequence[str] | None = None


class _Trusting(Https):
    def __init__(self, context: ssl.SSLContext) -> None:
        self._context, self.idle = context, {}

    def open(self, host: str, port: int, seconds: float) -> Timed:
        with connect(host, port, seconds) as connected:
            return secured(connected, self._context, host, seconds)


class SourceBroker:
    """Logs in at once. Methods raise BrokerUnavailable, which is a BrokerRefused if trying again cannot help."""

    def __init__(self, address: SourceAddress, password: Secret, ca: str) -> None:
        self.address, self._ca = address, ca
        tls = _Trusting(trusting(ca)) if address.is_tls else None
        limits = REPLY_SECONDS, BYTES_MAX, VALUES_MAX
        self._client = ManagementClient(address.endpoint, address.user, password, tls, *limits)
        with self._explained():
            if "administrator" not in rows.tags(self._get("/api/whoami")):
                raise BrokerRefused(f"{printable(address.user)} is no administrator of {address.endpoint}; name one")
            self.overview: Mapping[str, Any] = dict(self._get("/api/overview"))

    def facts(self) -> SourceFacts:
        activity = self.activity()
        with self._explained():
            listings = self._rows(_EXCHANGES), self._rows("/api/global-parameters")
            export = without_helpers(completed(self._get("/api/definitions"), *listings))
            # Before 3.11, the export has only the name of a vhost.
            export["vhosts"] = self._rows("/api/vhosts?columns=name,description,tags,default_queue_type,metadata")
            sections = {name: [_with_objects(row) for row in export.get(name, ())] for name in rows.SECTIONS}
            lists = [row.get("enabled_plugins") for row in self._rows("/api/nodes?columns=name,enabled_plugins")]
            plugins = sorted({name for names in lists for name in names or ()}) or None
        return SourceFacts(str(self.overview.get("rabbitmq_version", "")), sections, activity, plugins)

    def activity(self) -> Activity:
        has_statistics = not self.overview.get("disable_stats")
        with self._explained():
            queues = {(row["vhost"], row["name"]): _queue(row) for row in self._rows(_QUEUES)}
            channels, consumers = (self._rows(path) if has_statistics else None for path in (_CHANNELS, _CONSUMERS))
            counts = has_statistics and self.overview.get("rates_mode") in ("basic", "detailed")
            return Activity(queues, self._rows(_CONNECTIONS), channels, consumers, counts)

    def check_listener(self, address: SourceAddress) -> None:
        """Without a login."""
        try:
            with connect(address.host, address.port, CONNECT_SECONDS) as connected:
                if address.is_tls:
                    opened = secured(connected, trusting(self._ca), address.host, CONNECT_SECONDS)
                else:
                    opened = TimedSocket(connected, CONNECT_SECONDS)
            with closing(opened):
                opened.sendall(_AMQP_HEADER)
                if opened.recv(1) != b"\1":
                    raise OSError("it does not speak AMQP 0-9-1")
        except OSError as error:
            fix = "Name its listener with --amqp" + (", and its CA with --ca" if address.is_tls else "")
            raise BrokerUnavailable(f"the source cannot be reached at {address}: {error}. {fix}") from error

    def has_account(self, user: str) -> bool:
        with self._explained():
            return any(row["name"] == user for row in self._rows("/api/users?columns=name"))

    def vhosts_of(self, user: str) -> set[str]:
        """Those in which the account has permissions."""
        with self._explained():
            return {row["vhost"] for row in self._rows("/api/permissions") if row["user"] == user}

    def admit(self, user: str, password: Secret, vhosts: Sequence[str]) -> None:
        """An account that may only read the queues of these vhosts."""
        account = {"password_hash": password_hash(password), "hashing_algorithm": HASHING_ALGORITHM, "tags": ""}
        rights = {"configure": f"^{LOCK_QUEUE.replace('.', '[.]')}$", "write": "^$", "read": ".*"}
        with self._explained():
            self._client.send("PUT", self.address.prefix + api_path("users", user), account)
            for vhost in vhosts:
                self._client.send("PUT", self.address.prefix + api_path("permissions", vhost, user), rights)

    def dismiss(self, user: str, vhosts: Sequence[str] | None = None) -> None:
        """From these vhosts, or altogether. May be repeated."""
        paths = [("users", user)] if vhosts is None else [("permissions", vhost, user) for vhost in vhosts]
        for path in paths:
            with self._explained(), _unless_absent():
                self._client.send("DELETE", self.address.prefix + api_path(*path))

    def _get(self, path: str) -> Any:
        return self._client.get(self.address.prefix + path)

    def _rows(self, path: str) -> list[dict[str, Any]]:
        return self._client.rows(self.address.prefix + path)

    @contextmanager
    def _explained(self) -> Iterator[None]:
        where, user = f"the source at {self.address.endpoint}", printable(self.address.user)
        try:
            yield
        except StatusError as error:
            if error.status in DENIED:
                fix = "check its password, and that it is an administrator who may log in from this host"
                raise BrokerRefused(f"{where} does not accept the account {user}: {fix}") from error
            if error.status == NOT_FOUND:
                raise BrokerRefused(f"{where} has no management API there: check port and path in --from") from error
            raise BrokerUnavailable(f"{where} answered with HTTP {error.status}: {error.reason}") from error
        except BrokerUnavailable as error:
            if isinstance(cause := error.__cause__, ssl.SSLError):
                is_unverified = isinstance(cause, ssl.SSLCertVerificationError)
                fix = "Name its CA with --ca" if is_unverified else "If that port has no TLS, write http:// in --from"
                raise BrokerRefused(f"TLS with {where} failed: {cause}. {fix}") from error
            if isinstance(cause, json.JSONDecodeError):
                fix = "Check port and path in --from, and any proxy in between"
                raise BrokerUnavailable(f"{where} answered with something that is not JSON. {fix}") from error
            if cause is None:
                raise
            fix = "--from has to name its management API, not its AMQP port, as the members reach it"
            raise BrokerUnavailable(f"{where} gave no answer: {printable(str(cause))}. {fix}") from error
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise BrokerRefused(f"{where} does not answer as RabbitMQ's management API does") from error


@contextmanager
def _unless_absent() -> Iterator[None]:
    try:
        yield
    except StatusError as error:
        if error.status != NOT_FOUND:
            raise


def _with_objects(row: Row) -> Row:
    """Older releases write an empty object as an empty list."""
    return {key: {} if value == [] and key in ("arguments", "limits") else value for key, value in row.items()}


def _queue(row: Row) -> Row:
    arguments = row.get("arguments") or {}
    known = {key: value for key, value in row.items() if value not in ("", None, [], {})}
    if row.get("state") in ("down", "stopped", "crashed", "minority"):  # its counts are those of some time ago
        known = {key: value for key, value in known.items() if not key.startswith(("messages_", "consumers"))}
    return known | {
        "name": row["name"],
        "arguments": arguments,
        "type": row.get("type") or arguments.get(TYPE, CLASSIC),
    }
