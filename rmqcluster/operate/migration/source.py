"""Reads and changes the *source* of a migration, the old broker, through its management API.

This module changes only one thing there: the account of the *forwarder*, the process that moves the messages. Listings
are read in one request, since no release of RabbitMQ pages them unless it is asked to.
"""

import json
import re
import ssl
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from rmqcluster.base.config.settings import Secret
from rmqcluster.base.text import printable
from rmqcluster.base.timed_http import Timed, TimedSocket, connect, secured
from rmqcluster.broker.account import HASHING_ALGORITHM, password_hash
from rmqcluster.broker.definitions import rows
from rmqcluster.broker.definitions.conversion import CLASSIC, TYPE, Row
from rmqcluster.broker.definitions.exchange_types import DELAYED
from rmqcluster.broker.definitions.export import BYTES_MAX, VALUES_MAX, completed, without_helpers
from rmqcluster.broker.definitions.hashing import with_implied_algorithm
from rmqcluster.broker.definitions.name_patterns import fits, sparing
from rmqcluster.broker.http import BASIC_AUTH_SETTING, DENIED, ApiClosed, Https, ManagementClient, StatusError, api_path
from rmqcluster.errors import BrokerRefused, BrokerUnavailable
from rmqcluster.operate.migration.addresses import SourceAddress, trusting
from rmqcluster.operate.migration.answers import checked
from rmqcluster.operate.migration.binding_types import with_keys
from rmqcluster.operate.transfer.forwarding import LOCK_QUEUE

REPLY_SECONDS = 120.0
CONNECT_SECONDS = 10.0
NOT_FOUND = 404
_AMQP_HEADER = b"AMQP\0\0\x09\x01"
# With statistics off, queues have counts only with `enable_queue_totals`. A new queue has none yet.
_QUEUES = (
    "/api/queues?enable_queue_totals=true&columns=vhost,name,type,durable,auto_delete,exclusive,arguments,policy,"
    "operator_policy,state,consumers,messages,messages_ready,messages_unacknowledged,message_bytes,"
    "message_stats.publish"
)
_EXCHANGES = "/api/exchanges?disable_stats=true&columns=vhost,name,type,durable,auto_delete,internal,arguments"
_DELAYS = "/api/exchanges?disable_stats=true&columns=vhost,name,type,arguments,messages_delayed"
_CONNECTIONS = "/api/connections?columns=vhost,name,user,protocol,client_properties.connection_name"
_CHANNELS = "/api/channels?columns=name,connection_details,consumer_count,global_prefetch_count,message_stats.publish"
_CONSUMERS = "/api/consumers?columns=queue,exclusive,channel_details"
# In these releases, a passive declaration needs the `configure` permission. Earlier ones check nothing, and later
# ones accept `read`.
_PASSIVE_NEEDS_CONFIGURE = ("4.2.6", "4.3.0")
ANY_NAME = ".*"
QueueName = tuple[str, str]  # vhost, name


@dataclass(frozen=True, slots=True)
class Activity:
    """The source's queues and clients at one moment. `channels` and `consumers` are None while statistics are off."""

    queues: Mapping[QueueName, Row]
    connections: Sequence[Row] = ()
    channels: Sequence[Row] | None = None
    consumers: Sequence[Row] | None = None
    counts_publishes: bool = False  # the statistics say how many messages each channel has published
    # The messages that each delayed-message exchange holds, on the node that was asked.
    delayed: Mapping[QueueName, int | None] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class SourceFacts:
    """All that the planner knows about the source."""

    version: str
    definitions: Mapping[str, Sequence[Row]]  # its export; for the queues, see `activity`
    activity: Activity
    plugins: Sequence[str] | None = None  # None if it does not report them

    def by_vhost(self, names: Iterable[str]) -> dict[str, "SourceFacts"]:
        """Split the facts by vhost: each of these gets its own definitions, queues, consumers and their channels."""
        activity = self.activity
        definitions = sections_by_vhost(self.definitions)
        queues: dict[str, dict[QueueName, Row]] = defaultdict(dict)
        for key, row in activity.queues.items():
            queues[key[0]][key] = row
        consumers = defaultdict(list)
        channels = defaultdict(list)
        channels_by_name = {row.get("name"): row for row in activity.channels or ()}
        for row in activity.consumers or ():
            consumers[row["queue"]["vhost"]].append(row)
            if channel := channels_by_name.get((row.get("channel_details") or {}).get("name")):
                channels[row["queue"]["vhost"]].append(channel)
        activities = {name: Activity(queues[name], (), channels[name], consumers[name]) for name in names}
        return {name: replace(self, definitions=definitions[name], activity=activities[name]) for name in activities}


def sections_by_vhost(definitions: Mapping[str, Sequence[Row]]) -> Mapping[str, Mapping[str, list[Row]]]:
    """Group the definitions by vhost, and then by section. Looking up what is absent gives an empty list."""
    grouped: dict[str, dict[str, list[Row]]] = defaultdict(lambda: defaultdict(list))
    for section in rows.SECTIONS:
        for row in definitions.get(section, ()):
            grouped[row.get("vhost", "")][section].append(row)
    return grouped


def forwarder_rights(version: str, queues: Collection[str]) -> dict[str, str]:
    """Return the permissions that the forwarder's account needs in a vhost of a source of this version.

    The forwarder reads messages, declares the queue that is its lock, and counts the messages in `queues` with passive
    declarations.
    """
    configure = f"^{LOCK_QUEUE.replace('.', '[.]')}$"
    if needs_configure(version):
        all_but_these = sparing("", [LOCK_QUEUE, *queues])
        only_these = f"^(?!{all_but_these})"
        configure = only_these if fits(only_these, version) else ANY_NAME
    return {"configure": configure, "write": "^$", "read": ANY_NAME}


def needs_configure(version: str) -> bool:
    """Tell whether this version of RabbitMQ demands the `configure` permission for a passive declaration."""
    return re.split("[-+]", version)[0] in _PASSIVE_NEEDS_CONFIGURE


class _Trusting(Https):
    """Opens HTTPS connections that are verified with the given TLS context."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self._context = context
        self.idle = {}

    def open(self, host: str, port: int, seconds: float) -> Timed:
        with connect(host, port, seconds) as connected:
            return secured(connected, self._context, host, seconds)


class SourceBroker:
    """A client for the source's management API. Creating it logs in, and checks that the user is an administrator.

    Methods raise BrokerUnavailable, or its subclass BrokerRefused if trying again cannot help.
    """

    def __init__(self, address: SourceAddress, password: Secret, ca: str) -> None:
        self.address = address
        self._ca = ca
        tls = _Trusting(trusting(ca)) if address.is_tls else None
        limits = REPLY_SECONDS, BYTES_MAX, VALUES_MAX
        self._client = ManagementClient(address.endpoint, address.user, password, tls, *limits)
        with self._explained():
            if "administrator" not in rows.tags(self._get("/api/whoami")):
                raise BrokerRefused(f"{printable(address.user)} is no administrator of {address.endpoint}; name one")
            self.overview: Mapping[str, Any] = checked("overview", [self._get("/api/overview")])[0]
        self.version = printable(self.overview.get("rabbitmq_version", ""))

    def facts(self) -> SourceFacts:
        """Read all that planning needs: the source's definitions, queues, clients and plugins."""
        activity = self.activity()
        with self._explained():
            listings = self._rows(_EXCHANGES), self._rows("/api/global-parameters")
            export = without_helpers(completed(self._get("/api/definitions"), *listings))
            # Before RabbitMQ 3.11, the export has only the name of each vhost.
            export["vhosts"] = self._rows("/api/vhosts?columns=name,description,tags,default_queue_type,metadata")
            export["bindings"] = with_keys(export["bindings"], lambda: self._rows("/api/bindings"))
            sections = {name: checked(name, map(_with_objects, export.get(name, ()))) for name in rows.SECTIONS}
            sections["users"] = [with_implied_algorithm(row, export) for row in sections["users"]]
            nodes = checked("nodes", self._rows("/api/nodes?columns=name,enabled_plugins"))
            plugin_lists = [row.get("enabled_plugins") for row in nodes]
            plugins = sorted({name for names in plugin_lists for name in names or ()}) or None
        return SourceFacts(self.version, sections, activity, plugins)

    def activity(self) -> Activity:
        """Read the source's queues, with their counts, and its clients."""
        has_statistics = not self.overview.get("disable_stats")
        with self._explained():
            queues = {(row["vhost"], row["name"]): _queue(row) for row in checked("queues", self._rows(_QUEUES))}
            channels = checked("channels", self._rows(_CHANNELS)) if has_statistics else None
            consumers = checked("consumers", self._rows(_CONSUMERS)) if has_statistics else None
            counts_publishes = has_statistics and self.overview.get("rates_mode") in ("basic", "detailed")
            connections = checked("connections", self._rows(_CONNECTIONS))
            return Activity(queues, connections, channels, consumers, counts_publishes, self._delayed())

    def _delayed(self) -> dict[QueueName, int | None]:
        """Return the number of messages that each delayed-message exchange holds, or None where it is not reported."""
        types = self.overview.get("exchange_types", ())
        listing = checked("exchanges", self._rows(_DELAYS)) if any(row["name"] == DELAYED for row in types) else ()
        return {(row["vhost"], row["name"]): row.get("messages_delayed") for row in listing if row["type"] == DELAYED}

    def check_listener(self, address: SourceAddress) -> None:
        """Check, without logging in, that this address speaks AMQP 0-9-1. Raises BrokerUnavailable if not."""
        try:
            with connect(address.host, address.port, CONNECT_SECONDS) as connected:
                if address.is_tls:
                    stream = secured(connected, trusting(self._ca), address.host, CONNECT_SECONDS)
                else:
                    stream = TimedSocket(connected, CONNECT_SECONDS)
            with closing(stream):
                stream.sendall(_AMQP_HEADER)
                if stream.recv(1) != b"\1":
                    raise OSError("it does not speak AMQP 0-9-1")
        except OSError as error:
            fix = "Name its listener with --amqp" + (", and its CA with --ca" if address.is_tls else "")
            raise BrokerUnavailable(f"the source cannot be reached at {address}: {error}. {fix}") from error

    def has_account(self, user: str) -> bool:
        with self._explained():
            return any(row["name"] == user for row in self._rows("/api/users?columns=name"))

    def rights_of(self, user: str) -> dict[str, Row]:
        """Return this user's permissions, by vhost."""
        with self._explained():
            listing = checked("permissions", self._rows("/api/permissions"))
        return {row["vhost"]: row for row in listing if row["user"] == user}

    def has_admitted(self, user: str, queues: Mapping[str, Collection[str]]) -> bool:
        """Tell whether the user already has exactly the permissions that `admit` would give for these queues."""
        return not self._differing_rights(user, queues)

    def admit(self, user: str, password: Secret, queues: Mapping[str, Collection[str]]) -> None:
        """Create or update the forwarder's account, with the permissions to forward these queues of each vhost."""
        account = {"password_hash": password_hash(password), "hashing_algorithm": HASHING_ALGORITHM, "tags": ""}
        with self._explained():
            self._client.send("PUT", self.address.prefix + api_path("users", user), account)
        for vhost, rights in self._differing_rights(user, queues).items():
            with self._explained():
                self._client.send("PUT", self.address.prefix + api_path("permissions", vhost, user), rights)

    def _differing_rights(self, user: str, queues: Mapping[str, Collection[str]]) -> dict[str, dict[str, str]]:
        """Return the permissions that the user needs to forward these queues, for each vhost where it has others."""
        present = self.rights_of(user)
        needed = {vhost: forwarder_rights(self.version, names) for vhost, names in queues.items()}
        return {
            vhost: rights for vhost, rights in needed.items() if not rights.items() <= present.get(vhost, {}).items()
        }

    def dismiss(self, user: str, vhosts: Sequence[str] | None = None) -> None:
        """Remove the user's permissions in these vhosts or, if `vhosts` is None, delete the user. Safe to repeat."""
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
        """Turn the block's failures into errors that tell the operator what to check."""
        subject = f"the source at {self.address.endpoint}"
        user = printable(self.address.user)
        try:
            yield
        except StatusError as error:
            if isinstance(error, ApiClosed) and error.setting == BASIC_AUTH_SETTING:
                raise BrokerRefused(
                    f"{subject} accepts no password, because of {error.setting}: {error.fix}"
                ) from error
            if error.status in DENIED:
                fix = "check its password, and that it is an administrator who may log in from this host"
                raise BrokerRefused(f"{subject} does not accept the account {user}: {fix}") from error
            if error.status == NOT_FOUND:
                raise BrokerRefused(f"{subject} has no management API there: check port and path in --from") from error
            raise BrokerUnavailable(f"{subject} answered with HTTP {error.status}: {error.reason}") from error
        except BrokerUnavailable as error:
            if isinstance(cause := error.__cause__, ssl.SSLError):
                is_unverified = isinstance(cause, ssl.SSLCertVerificationError)
                fix = "Name its CA with --ca" if is_unverified else "If that port has no TLS, write http:// in --from"
                raise BrokerRefused(f"TLS with {subject} failed: {cause}. {fix}") from error
            if isinstance(cause, json.JSONDecodeError):
                fix = "Check port and path in --from, and any proxy in between"
                raise BrokerUnavailable(f"{subject} answered with something that is not JSON. {fix}") from error
            if cause is None:
                raise
            fix = "--from has to name its management API, not its AMQP port, as the members reach it"
            raise BrokerUnavailable(f"{subject} gave no answer: {printable(str(cause))}. {fix}") from error
        except (AttributeError, KeyError, RecursionError, TypeError, ValueError) as error:
            fix = "Check port and path in --from, and any proxy in between"
            problem = f"{subject} does not answer as RabbitMQ's management API does ({printable(str(error), 80)})"
            raise BrokerRefused(f"{problem}. {fix}") from error


@contextmanager
def _unless_absent() -> Iterator[None]:
    """Ignore an HTTP 404 in the block."""
    try:
        yield
    except StatusError as error:
        if error.status != NOT_FOUND:
            raise


def _with_objects(row: Row) -> Row:
    """Return the row with empty `arguments` and `limits` as objects, which older releases write as empty lists."""
    return {key: {} if value == [] and key in ("arguments", "limits") else value for key, value in row.items()}


def _queue(row: Row) -> Row:
    """Normalise a queue's row: drop empty fields and stale counts, and make sure that it has arguments and a type."""
    arguments = row.get("arguments") or {}
    fields = {key: value for key, value in row.items() if value not in ("", None, [], {})}
    # The counts of a queue in such a state are out of date.
    if row.get("state") in ("down", "stopped", "crashed", "minority"):
        fields = {key: value for key, value in fields.items() if not key.startswith(("messages_", "consumers"))}
    return fields | {
        "name": row["name"],
        "arguments": arguments,
        "type": row.get("type") or arguments.get(TYPE, CLASSIC),
    }
