"""Chooses the broker that a command talks to, and its login, for the management API, for Erlang and for AMQP.

A caller states the members that it prefers and the logins that it may use, and no other account is tried. If a setting
closes the management API, `read_api` and `rows_as_administrator` use the Erlang cookie instead. A password is sent only
to the hosts in `Session.brokers`.
"""

import os
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, TypeVar

from rmqcluster.access.session import Session
from rmqcluster.base.commands import STATUS
from rmqcluster.base.config import parse
from rmqcluster.base.config.accounts import accounts_in
from rmqcluster.base.config.host_settings import LOCAL_FILE, settings_file
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.config.sources import Reader
from rmqcluster.broker.admin import inside_api
from rmqcluster.broker.admin.admin_api import as_administrator, explained
from rmqcluster.broker.admin.listings import get_listing
from rmqcluster.broker.admin.logins import Logins, monitor_logins
from rmqcluster.broker.conf.endpoints import amqps_context, amqps_port, management_endpoint
from rmqcluster.broker.http import LISTING_BYTES_MAX, LOOPBACK, ApiClosed, ManagementClient, as_rows
from rmqcluster.broker.node.remote import Remote
from rmqcluster.cluster.control import members
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.deploy.demo import state
from rmqcluster.deploy.demo.layout import default_directory
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError, RmqclusterError, TooLarge

if TYPE_CHECKING:  # few commands need pika
    from rmqcluster.client.servers import Servers

Answer = TypeVar("Answer")

ASKED_MAX = 2  # how many of the brokers that Redis lists as running are tried


def preferring(nodes: Iterable[str], *favorites: str | None) -> list[str]:
    """Sort the nodes by name, but with the `favorites` first."""
    return sorted(nodes, key=lambda node: (node not in favorites, node))


def own_first(session: Session) -> list[str]:
    """List the members whose addresses are known without Redis, this machine's first."""
    return sorted(session.brokers, key=lambda node: node != session.settings.node)


def first_answer(
    nodes: Iterable[str],
    ask: Callable[[str], Answer],
    *,
    if_none: str,
    failure: str = "",
    passed_over: type[RmqclusterError] = BrokerUnavailable,
) -> Answer:
    """Call `ask` for each of `nodes` in turn, and return the first answer.

    After an error of the type `passed_over`, the next node is tried. If none answers, this raises BrokerUnavailable
    with the last node's reason, or with `if_none` if there is no node to ask. An earlier ApiClosed is preferred as the
    reason. If `failure` is given, the message begins with it and ends with advice. TooLarge is raised at once.
    """
    cause: RmqclusterError | None = None
    for node in nodes:
        try:
            return ask(node)
        except TooLarge:
            raise
        except passed_over as error:
            if not isinstance(cause, ApiClosed):  # keep an error that names a setting, even if a later member is down
                cause = error
    reason = if_none if cause is None else str(cause)
    raise BrokerUnavailable(f"{failure}: {reason}. See: {STATUS}" if failure else reason) from cause


def read_api(session: Session, nodes: Iterable[str], logins: Logins, path: str, seconds: float) -> object:
    """GET `path` from the first of `nodes` that answers to one of the `logins`. Raises BrokerUnavailable.

    If a setting closes a broker's management API, the path is read through Erlang instead.
    """
    tls = management_endpoint(session.settings).tls

    def read(node: str) -> object:
        client = ManagementClient(session.brokers[node], tls=tls, seconds=seconds, bytes_max=LISTING_BYTES_MAX)
        try:
            return get_listing(logins, client, path)
        except ApiClosed as closed:
            return evaluate_instead(session, node, closed, inside_api.reading(path, seconds), seconds)

    if_none = "no running broker is known to this machine's disk; ask again on a host of a member"
    return first_answer(nodes, read, if_none=if_none)


def rows_as_administrator(session: Session, path: str) -> list[dict[str, Any]]:
    """Read a listing from the first broker that answers. Raises BrokerUnavailable and ConfigurationError."""

    def read(node: str, address: str) -> list[dict[str, Any]]:
        admin = replace(
            as_administrator(session.settings, address, "read and move messages"), bytes_max=LISTING_BYTES_MAX
        )
        try:
            with explained(address):
                return admin.rows(path)
        except ApiClosed as closed:
            answer = evaluate_instead(session, node, closed, inside_api.reading(path, admin.seconds), admin.seconds)
            return as_rows(answer, address, path)

    return first_known(session, read)


def evaluate_instead(session: Session, node: str, closed: ApiClosed, expression: str, seconds: float) -> Any:
    """Evaluate `expression` on a node with the cookie, because its management API is `closed`.

    Raises BrokerUnavailable, whose message names the setting that closes the API.
    """
    try:
        cookie = members_cookie(session)
        return evaluator(session, cookie)(node, expression, seconds)
    except (CommandFailed, ConfigurationError) as error:
        raise BrokerUnavailable(f"{closed}. The cookie did not work in its place: {error}") from error


def first_known(session: Session, ask: Callable[[str, str], Answer]) -> Answer:
    """Return the first answer of `ask`, trying the members in the order of `own_first`. Raises BrokerUnavailable.

    `ask` gets a node name and the address of its management API.
    """
    return first_answer(
        own_first(session),
        lambda node: ask(node, session.brokers[node]),
        if_none="none is known here",
        failure="no broker can be asked",
    )


def administrator(session: Session) -> ManagementClient:
    """Return an administrator's client for the first broker that accepts that account.

    Raises BrokerUnavailable, or ConfigurationError if no administrator is configured here.
    """

    def log_in(_node: str, address: str) -> ManagementClient:
        admin = replace(
            as_administrator(session.settings, address, "read and move messages"), bytes_max=LISTING_BYTES_MAX
        )
        with explained(address):
            admin.get("/api/whoami")
        return admin

    return first_known(session, log_in)


def members_cookie(session: Session) -> Secret:
    """Return the Erlang cookie that the brokers use, also during a rotation. Raises ConfigurationError without one."""
    if not session.settings.cookie:
        raise ConfigurationError("RABBITMQ_ERLANG_COOKIE is not set: give the members' cookie, or run this on a member")
    return keyring(session.settings).own or session.settings.cookie


def evaluator(session: Session, cookie: Secret, *, repeatable: bool = False) -> Callable[[str, str, float], Any]:
    """Return a function that evaluates Erlang on a member. It takes a node, an expression and a timeout in seconds.

    That function raises CommandFailed. It is faster if the expressions are `repeatable`, but may then run one twice.
    Raises ConfigurationError if this machine does not have RabbitMQ's tools.
    """
    remote = Remote(session.settings, os.environ, [cookie], keeps_links=True)
    evaluate = remote.read if repeatable else remote.evaluate
    return lambda node, expression, seconds: evaluate(node, cookie, expression, seconds)


def first_evaluation(serving: Iterable[str], evaluate: Callable[[str], Answer], failure: str) -> Answer:
    """Return the first answer of `evaluate`, which uses an `evaluator`, from the `serving` members.

    Raises BrokerUnavailable, whose message begins with `failure`.
    """
    return first_answer(serving, evaluate, if_none="no member serves", failure=failure, passed_over=CommandFailed)


def member_servers(session: Session) -> "Servers":
    """Return the members as AMQP servers, in the order of `Session.brokers`.

    RMQCLUSTER_SERVERS is never used, because it may name any host.
    """
    from rmqcluster.client.server import Server
    from rmqcluster.client.servers import Servers
    from rmqcluster.deploy.demo import clients

    if session.demo:
        return clients.servers(state.load(default_directory()))
    settings = session.settings
    tls_port = amqps_port(session.settings)
    try:
        context = amqps_context(settings) if tls_port else None
    except OSError as error:
        raise ConfigurationError(f"the certificates for AMQP cannot be used: {error}") from error
    hosts = [parse.address(address)[0] for address in session.brokers.values()]
    port = tls_port or settings.amqp_port
    certificate_names = {LOOPBACK: settings.host}
    return Servers(
        (Server(host, port, tls=bool(tls_port), name=certificate_names.get(host, "")) for host in hosts), tls=context
    )


def application_login(session: Session) -> tuple[str, str] | None:
    """Return the user and password with which a command runs a client, or None if no account is configured.

    It is the first account in the settings, which is MQ_ADMIN_USER's if that is set. A password that comes from a file
    is read again when that file changes.
    """
    from rmqcluster.client.password_file import FilePassword

    account = next(iter(session.settings.known_accounts), None)
    if account is None:
        return None
    reader = Reader(os.environ, LOCAL_FILE if session.demo else settings_file(os.environ), lenient=True)
    password = account.password.value
    rows = (row for row in accounts_in(reader.values) if reader.optional(row.user) == account.name)
    file = next((reader.file_of(row.password) for row in rows), None)
    return account.name, FilePassword.of(password, file.absolute()) if file else password


def ask_a_broker(
    session: Session,
    view: StoreView | None,
    path: str,
    seconds: float,
    without: frozenset[str] = frozenset(),
    *,
    prefer: Logins = (),
) -> object:
    """GET `path` from the master's broker, or else from another running one. Raises BrokerUnavailable.

    At most ASKED_MAX brokers are tried. But without a `view` of Redis, every broker that this machine knows may be
    asked. The nodes in `without` never are. The logins in `prefer` are tried before the monitoring account.
    """
    if not session.settings.cookie:
        raise BrokerUnavailable("the brokers' cookie is not configured here (RABBITMQ_ERLANG_COOKIE)")
    candidates = session.brokers.keys() - without
    if view is None:
        nodes = sorted(candidates)
    else:
        nodes = preferring(candidates & members.broker_views(view).keys(), view.master)[:ASKED_MAX]
    return read_api(session, nodes, [*prefer, *monitor_logins(session.settings)], path, seconds)
