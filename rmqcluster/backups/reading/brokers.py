"""Handles the requests that backup and restore send to the brokers; `REQUESTS` lists them.

Arguments and answers are JSON, because on Swarm this code runs in a member's container.

When a setting closes the management API to HTTP requests, the handlers work through the Erlang cookie.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from typing import Any

from rmqcluster.access.broker_choice import evaluate_instead, evaluator, first_known, members_cookie
from rmqcluster.access.session import Session
from rmqcluster.backups.model import exact
from rmqcluster.backups.model.contents import Row
from rmqcluster.backups.model.losses import LossRecord
from rmqcluster.backups.model.rings import IN_TURN
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.broker.admin import inside_api
from rmqcluster.broker.admin.admin_api import REPLY_SECONDS, AdminApi, common_plugins, listed_plugins
from rmqcluster.broker.argument_types import EXACT
from rmqcluster.broker.definitions.export import without_helpers
from rmqcluster.broker.erlang import json_answer
from rmqcluster.broker.http import ApiClosed
from rmqcluster.broker.node import purge_detector, site_gate
from rmqcluster.broker.replicas import disks, inspection
from rmqcluster.cluster.core.placement import no_room
from rmqcluster.cluster.core.queues.room import DiskRoom
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError

_UPTIMES = json_answer(
    "[Ms || {ok, {Ms, _}} <- erpc:multicall([node() | nodes()], erlang, statistics, [wall_clock], 2000)]"
)
# The brokers remember a loss for a day. The extra minutes let two nightly backups be a little further apart.
_REMEMBERED_SECONDS = 24 * 3600 + 300

GROW_SECONDS = 30.0
GROW_POLL_SECONDS = 1.0  # A queue accepts only one new replica at a time, so adding one is retried.
# The extras that a "read" request may ask for. Exact rows keep what JSON loses (see `exact.py`).
EXACT_ROWS = "exact rows"
EXCHANGE_TYPES = "exchange types"
_TYPED_AT_ONCE = 100  # rows with typed arguments in one import

COUNT_SECONDS = 10.0  # how long to wait for message counts; a new queue reports its count within 5 s
Replica = Mapping[str, str]  # with the keys "vhost", "name" and "node"
Counts = Mapping[tuple[str, str], int]  # messages by virtual host and name


class InsideAdminApi(AdminApi):
    """An `AdminApi` that evaluates Erlang inside the broker instead of sending HTTP requests.

    `evaluate` takes an expression and returns its result. It raises BrokerUnavailable if that fails.
    """

    def __init__(self, settings: Settings, address: str, evaluate: Callable[[str], Any]) -> None:
        super().__init__(settings, address)
        self._evaluate = evaluate

    def add_replica(self, vhost: str, queue: str, node: str) -> None:
        expression = exact.adding_replica(vhost, queue, node)
        self._change(expression, f"a replica of {printable(queue, 80)} on {node}")

    def _get(self, path: str, seconds: float = REPLY_SECONDS) -> Any:
        return self._evaluate(inside_api.reading(path, seconds))

    def _import(self, definitions: Mapping[str, Sequence[Mapping[str, Any]]], what: str) -> None:
        self._change(exact.importing(definitions), what)

    def _change(self, expression: str, subject: str) -> None:
        """Evaluate an expression that returns "" on success, and raise CommandFailed with its reason otherwise."""
        if reason := self._evaluate(expression):
            raise CommandFailed(f"RabbitMQ refused {subject}: {printable(str(reason), 300)}")


@dataclass(frozen=True, slots=True)
class BackupRequest:
    """A request to the brokers, on behalf of a backup or a restore. The reply has its result under the key "answer"."""

    verb: str  # a key of REQUESTS
    argument: Any = field(default=None, repr=False)  # hidden from the repr, because definitions hold password hashes


@dataclass(frozen=True, slots=True)
class _Broker:
    """The broker that was chosen to handle a request."""

    session: Session
    node: str
    api: AdminApi

    def evaluate(self, expression: str) -> Any:
        """Evaluate an Erlang expression on this broker, and return its result.

        Raises ConfigurationError if the cookie or RabbitMQ's tools are missing, and BrokerUnavailable if the evaluation
        fails.
        """
        evaluate = evaluator(self.session, members_cookie(self.session))
        try:
            return evaluate(self.node, expression, exact.SECONDS)
        except CommandFailed as error:
            # Callers would take CommandFailed for a refusal by RabbitMQ.
            raise BrokerUnavailable(str(error)) from error


def answer(session: Session, request: str, argument: Any) -> Any:
    """Handle a request on the first broker that sees a majority of the members, and return the result.

    A broker in a minority may know less than its cluster. Raises BrokerUnavailable if none is suitable.
    """

    def with_majority(node: str, address: str) -> _Broker:
        api = AdminApi(session.settings, address)
        try:
            nodes = api.nodes()
        except ApiClosed as closed:
            evaluate = partial(evaluate_instead, session, node, closed, seconds=exact.SECONDS)
            api = InsideAdminApi(session.settings, address, evaluate)
            nodes = api.nodes()
        if sum(nodes.values()) <= len(nodes) // 2:
            raise BrokerUnavailable(f"the broker at {address} sees no majority of the members")
        return _Broker(session, node, api)

    return REQUESTS[request](first_known(session, with_majority), argument)


@dataclass(frozen=True, slots=True)
class _ConnectedBroker(_Broker):
    """A broker to which the caller has a connection, so that no program has to be started."""

    evaluate_there: Callable[[str], Any]

    def evaluate(self, expression: str) -> Any:
        return self.evaluate_there(expression)


def read_through(session: Session, evaluate: Callable[[str], Any]) -> dict[str, object]:
    """Answer the request "read", with exact rows, from the one broker in which `evaluate` evaluates expressions."""
    api = InsideAdminApi(session.settings, "the connection", evaluate)
    return _read(_ConnectedBroker(session, "", api, evaluate), [EXACT_ROWS])


def _read(broker: _Broker, extras: Collection[str] | None) -> dict[str, object]:
    """Return the cluster's contents, in the form that `contents.parse_contents` reads."""
    api = broker.api
    definitions = without_helpers(api.definitions())
    contents: dict[str, object] = {
        "definitions": definitions,
        "queues": api.queues(),
        "nodes": api.nodes(),
        "accounts": [account.name for account in broker.session.settings.accounts],
        "internal_exchanges_included": True,
    }
    if EXCHANGE_TYPES in (extras or ()):
        contents["exchange_types"] = api.exchange_types()
    if EXACT_ROWS not in (extras or ()):
        return contents
    contents["enabled_plugins"] = listed_plugins(_plugin_rows(broker))
    try:
        return contents | {"definitions": exact.completed(definitions, broker.evaluate(exact.READ)), "is_exact": True}
    # A backup must work with an administrator's password alone, so go on without the exact rows.
    except (BrokerUnavailable, ConfigurationError, ValueError) as error:
        return contents | {"why_inexact": str(error)}


def _plugin_rows(broker: _Broker) -> list[dict[str, Any]]:
    """Ask each member for its plugins. Without the cookie, only the statistics have them."""
    try:
        return list(broker.evaluate(exact.PLUGINS).values())
    except (BrokerUnavailable, ConfigurationError):
        return broker.api.plugin_rows()


def _declare(broker: _Broker, definitions: Mapping[str, list[Row]]) -> None:
    """Import the definitions section by section. Rows whose order matters are imported first, one at a time."""
    for section, rows in definitions.items():
        for row in (row for row in rows if IN_TURN in row):
            _import(broker, section, [row])
        _import(broker, section, [row for row in rows if IN_TURN not in row])


def _import(broker: _Broker, section: str, rows: list[Row]) -> None:
    """Import the rows of one section: plain ones through the API, and those with typed arguments through Erlang."""
    broker.api.declare({section: [row for row in rows if EXACT not in row]})
    typed_rows = [row for row in rows if EXACT in row]
    for start in range(0, len(typed_rows), _TYPED_AT_ONCE):
        definitions = {section: typed_rows[start : start + _TYPED_AT_ONCE]}
        if reason := broker.evaluate(exact.importing(definitions)):
            raise CommandFailed(f"RabbitMQ refused the {section}: {printable(str(reason), 300)}")


def _grow(broker: _Broker, replicas: list[dict[str, str]]) -> None:
    """Add those of the replicas that fit on their members' disks, and then raise CommandFailed if any did not fit."""
    allowed, refusal = fitting_replicas(replicas, broker.api.message_counts, broker.evaluate, broker.node)
    for replica in allowed:
        add_replica = partial(broker.api.add_replica, replica["vhost"], replica["name"], replica["node"])
        Retry(GROW_SECONDS, GROW_POLL_SECONDS, (CommandFailed,)).call(add_replica)
    if refusal:
        raise CommandFailed(printable(refusal))


def _losses(broker: _Broker, _: None) -> dict[str, Any]:
    """Return the `LossRecord` of the brokers, who keep it in memory."""
    losses = purge_detector.known_losses(broker.evaluate)
    if losses is None:
        return LossRecord().as_json()
    seconds = min(_REMEMBERED_SECONDS, max(broker.evaluate(_UPTIMES), default=0) / 1000)
    return LossRecord(tuple(losses), datetime.now(UTC).timestamp() - seconds).as_json()


def _site(broker: _Broker, _: None) -> dict[str, Any] | None:
    reading = site_gate.read(broker.evaluate)
    return None if reading is None else asdict(reading.state)


def _swap_site(broker: _Broker, state: Mapping[str, Any]) -> dict[str, Any] | None:
    stored = site_gate.swap(broker.evaluate, site_gate.state_from(state))
    return None if stored is None else asdict(stored)


REQUESTS: Mapping[str, Callable[[_Broker, Any], Any]] = {
    "read": _read,
    "plugins": lambda broker, _: common_plugins(_plugin_rows(broker)),
    "backlogs": lambda broker, queues: broker.evaluate(exact.counting(queues)),
    "declare": _declare,
    "grow": _grow,
    "losses": _losses,
    "site": _site,
    "swap_site": _swap_site,
    "admit": lambda broker, _: site_gate.admit(broker.evaluate),
    "remove": lambda broker, argument: site_gate.remove(broker.evaluate, argument["role"], argument["rows"]),
    "empty": lambda broker, role: site_gate.empty(broker.evaluate, role),
}


def fitting_replicas(
    replicas: Sequence[Replica], count: Callable[[], Counts], evaluate: Callable[[str], object], node: str
) -> tuple[list[Replica], str]:
    """Return the replicas that may be added, and the reason why the others may not ("" if there is none).

    `count` returns the number of messages in each queue, and `evaluate` evaluates Erlang on the broker of `node`. An
    empty queue needs no room, so a restore into a new cluster measures no disk and needs no cookie. If a queue is not
    known to be empty and the broker's inspection does not list it, its replicas are left out without a reason.
    """
    counts: dict[tuple[str, str], int] = {}

    def are_counted() -> bool:
        counts.update(count())
        return all(_queue(replica) in counts for replica in replicas)

    Retry(COUNT_SECONDS, 1.0).until(are_counted)
    allowed = [replica for replica in replicas if counts.get(_queue(replica)) == 0]
    if len(allowed) == len(replicas):
        return allowed, ""
    report = inspection.parse(evaluate(inspection.EXPRESSION), node)
    room = DiskRoom(replace(report, disks=disks.parse(evaluate(disks.EXPRESSION), node)))
    withheld = []
    queues = {(queue.vhost, queue.name): queue for queue in report.queues}
    for replica in replicas:
        if counts.get(_queue(replica)) == 0 or (queue := queues.get(_queue(replica))) is None:
            continue
        if room.with_room(queue, [replica["node"]]):
            room.reserve(queue, replica["node"])
            allowed.append(replica)
        else:
            withheld.append(room.withhold(queue, [replica["node"]]))
    return allowed, no_room(withheld) if withheld else ""


def _queue(replica: Replica) -> tuple[str, str]:
    return replica["vhost"], replica["name"]
