"""Asks brokers which members they list and see running, and which alarms are raised. That answer is a `View`.

This member's own broker is normally asked over its Unix socket, and the others over their management API.

The request for the nodes sets `disable_stats`. With statistics the answer waits for every member, so one paused peer
(SIGSTOP, a hanging disk) makes it take 20 s or more. Even without them, the list of nodes then takes 5 s once on
3.10.8, and 10 s on 4.2.5 until that peer is given up. The alarms need no peer and are asked for first, so a broker that
is itself frozen fails early.
"""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress

from rmqcluster.base.config.reader_key import READER, reader_key
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.broker.account import MONITOR_USER, monitor_password, monitor_passwords
from rmqcluster.broker.admin.life import signs_of_life
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.http import LOOPBACK, ManagementClient
from rmqcluster.broker.node.view_socket import NotOpen, ViewSocket
from rmqcluster.cluster.core.hosts import own_address
from rmqcluster.cluster.core.model import DiskReport, View
from rmqcluster.cluster.core.records import BrokerFacts
from rmqcluster.errors import BrokerRefused, BrokerUnavailable

OWN_VIEW_SECONDS = 20.0
VIEW_SECONDS = 6.0  # for a peer's view; shorter, because other requests wait behind it
ANSWER_BYTES_MAX = 16 * 1024 * 1024  # The largest answer is the list of queues for the page.
READ_SECONDS = 2.0
_COMMAND_PAUSE_SECONDS = 5.0  # how long a command's answer is reused, since each command starts a process
_NAME_CHARACTERS_MAX = 255


class ManagementApi:
    """Reads brokers for a supervisor or a command. It implements the supervisor's `BrokerApi` protocol.

    A management API may be unusable: no plugin, a certificate that we cannot verify, another interface or path, or
    accounts that are kept elsewhere. That broker is then read with `by_command`, if given, which takes a node name and
    queries it through Erlang distribution.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        by_command: Callable[[str], BrokerFacts] | None = None,
        view_socket: ViewSocket | None = None,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        endpoint = management_endpoint(settings)
        self._own = f"{LOOPBACK}:{endpoint.port}"
        self._tls = endpoint.tls
        self._settings = settings
        self._password = monitor_password(settings.cookie)
        self._by_command = by_command
        self._node = settings.node
        self._epmd_port = settings.epmd_port
        self._view_socket = view_socket
        self._monotonic = monotonic
        self._last_command: tuple[float, BrokerFacts] | None = None  # when it answered, and what

    def facts(self) -> BrokerFacts:
        """Read this member's own broker, over its socket if that is open or can be opened, and otherwise over HTTP.

        A closed management API is replaced by `by_command` here only if no `view_socket` was given at all.
        """
        if self._view_socket is not None:
            with suppress(NotOpen):
                answer = self._view_socket.read()
                view = parse_view(answer.get("nodes"), answer)
                return BrokerFacts(view, is_drained=answer.get("drained"), is_full=answer.get("full"))
        elif self._by_command is not None:
            return self._facts_without_socket(self._by_command)
        return BrokerFacts(self._view(self._own, OWN_VIEW_SECONDS))

    def _facts_without_socket(self, by_command: Callable[[str], BrokerFacts]) -> BrokerFacts:
        """Ask the management API, or a command if that API is closed. A command's answer is reused for a while."""
        if self._last_command is not None and self._monotonic() - self._last_command[0] < _COMMAND_PAUSE_SECONDS:
            return self._last_command[1]
        try:
            return BrokerFacts(self._view(self._own, OWN_VIEW_SECONDS))
        except BrokerUnavailable as error:
            if not _is_closed(error):
                raise
            self._last_command = (self._monotonic(), by_command(self._node))
            return self._last_command[1]

    def provisioned(self) -> BrokerFacts:
        """Read this member's own broker with a command, whose answer also says what was provisioned.

        Over HTTP, reading that would need an account that may set policies.
        """
        if self._by_command is None:
            raise BrokerUnavailable(f"no command can query {self._node} here")
        return self._by_command(self._node)

    def peer_view(self, node: str, address: str) -> View:
        """Return the members and alarms that another member's broker lists.

        `address` is the "host:port" of its management API. Only its port is used, with the host in the node's name, so
        that no password goes elsewhere. Without an address the broker is asked by a command, which needs no account.
        """
        if not address and self._by_command is not None and (command_view := self._by_command(node).view) is not None:
            return command_view
        try:
            return self._view(own_address(node, address) or "", VIEW_SECONDS)
        except BrokerUnavailable as error:
            if self._by_command is None or not _is_closed(error):
                raise
            view = self._by_command(node).view
            if view is None:
                raise
            return view

    def peer_disk(self, address: str) -> DiskReport:
        """Ask another member's supervisor about its disk. `address` is the "host:port" of its HTTP server."""
        supervisor = ManagementClient(address, READER, reader_key(self._settings), seconds=READ_SECONDS)
        return parse_disk(supervisor.get("/disk"))

    def ask_own(self, path: str, seconds: float) -> object:
        """GET `path` from the management API of this member's own broker, within `seconds`."""
        return self._get(self._own, path, seconds)

    def signs_of_life(self, lost: Mapping[str, tuple[str, ...]]) -> tuple[str, ...]:
        """Describe what still answers of members that are believed to be lost. The module `life` says what counts."""
        return signs_of_life(lost, self._epmd_port)

    def _view(self, address: str, seconds: float) -> View:
        alarms = self._get(address, "/api/health/checks/alarms", READ_SECONDS, also_accept=503)
        nodes = self._get(address, "/api/nodes?disable_stats=true&columns=name,running", seconds)
        return parse_view(nodes, alarms)

    def _get(self, address: str, path: str, seconds: float, also_accept: int = 200) -> object:
        """GET `path` as the monitoring account.

        Its password changes with the cookie. If it is refused, try the other candidates, and keep the one that works.
        """

        def ask(password: Secret) -> object:
            client = ManagementClient(address, MONITOR_USER, password, self._tls, seconds, ANSWER_BYTES_MAX)
            return client.get(path, also_accept)

        try:
            return ask(self._password)
        except BrokerRefused:
            for other in [password for password in monitor_passwords(self._settings) if password != self._password]:
                with suppress(BrokerRefused):
                    answer = ask(other)
                    self._password = other
                    return answer
            raise


def _is_closed(error: BrokerUnavailable) -> bool:
    """Tell whether nothing listens, or the API refuses us: by HTTP 401, 403 or 404, or by a failure of TLS.

    RabbitMQ 3.10 also closes the port in maintenance.
    """
    return isinstance(error, BrokerRefused) or isinstance(error.__cause__, ConnectionRefusedError)


def parse_disk(answer: object) -> DiskReport:
    """Parse a supervisor's answer to `GET /disk`. Raises BrokerUnavailable if it is malformed."""
    fields = answer if isinstance(answer, Mapping) else {}
    cluster_id, generation, rows = (fields.get(name) for name in ("cluster_id", "generation", "generations"))
    # The placeholder's negative counter fails the check below.
    generations: dict[str, int] = dict(rows) if isinstance(rows, Mapping) else {"": -1}
    counters = [*generations.values(), *([] if generation is None else [generation])]
    if not isinstance(cluster_id, str | None) or not all(
        type(counter) is int and 0 <= counter <= 10**12 for counter in counters
    ):
        raise BrokerUnavailable("the supervisor's answer about its disk is not valid")
    return DiskReport(cluster_id, generation, tuple(sorted(generations.items())))


def parse_view(nodes: object, alarms: object) -> View:
    """Build a view from a broker's lists of nodes and of alarms. Raises BrokerUnavailable for malformed nodes."""
    if not isinstance(nodes, list) or not nodes:
        raise BrokerUnavailable("the broker's list of nodes is empty or not a list")
    members: set[str] = set()
    running: set[str] = set()
    for row in nodes:
        name = row.get("name") if isinstance(row, dict) else None
        if not isinstance(name, str) or "@" not in name or len(name) > _NAME_CHARACTERS_MAX:
            raise BrokerUnavailable("the broker's list of nodes holds something that is not a node")
        members.add(name)
        if row.get("running") is True:
            running.add(name)
    return View(members=frozenset(members), running=frozenset(running), alarms=_alarms(alarms))


def _alarms(answer: object) -> tuple[str, ...]:
    """Return the raised alarms as sorted labels, such as "disk rabbit@rabbitmq1"."""
    rows = answer.get("alarms") if isinstance(answer, Mapping) else None
    if not isinstance(rows, list):
        return ()
    labels = (
        f"{str(row.get('resource', '')).removesuffix(' space')} {row.get('node', '')}"[:_NAME_CHARACTERS_MAX]
        for row in rows
        if isinstance(row, Mapping)
    )
    return tuple(sorted(set(labels)))
