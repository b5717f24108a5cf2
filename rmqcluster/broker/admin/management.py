"""What brokers report of their members and alarms: this member's over its socket, the others over their management API.

Reads ask for `disable_stats`: with statistics the answer waits for every member, and one paused peer (SIGSTOP,
a hanging disk) makes it take 20 s or more. Without, the list of nodes still takes 5 s once on 3.10.8, and 10 s on 4.2.5
until that peer is given up. Alarms need no peer and are asked first, so a broker that is itself frozen fails early.
"""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress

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
VIEW_SECONDS = 6.0  # of a peer: others wait for their turn
READ_SECONDS = 2.0
_COMMAND_PAUSE_SECONDS = 5.0  # each command starts a process
_NAME_CHARACTERS_MAX = 255


class ManagementApi:
    """Port `BrokerApi`.

    A peer whose management API we cannot use (no plugin, a certificate that we cannot verify, another interface or
    path, accounts that are kept elsewhere) is queried by a command instead, if one is given: `by_command` takes a node.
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
        self._own, self._tls = f"{LOOPBACK}:{endpoint.port}", endpoint.tls
        self._settings, self._password = settings, monitor_password(settings.cookie)
        self._by_command, self._node = by_command, settings.node
        self._epmd_port = settings.epmd_port
        self._view_socket = view_socket
        self._monotonic = monotonic
        self._last_command: tuple[float, BrokerFacts] | None = None

    def facts(self) -> BrokerFacts:
        """Read this member's own broker. The management API is asked only if no command can open the socket."""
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
        """What only a command can read: over HTTP it would need an account that may set policies."""
        if self._by_command is None:
            raise BrokerUnavailable(f"no command can query {self._node} here")
        return self._by_command(self._node)

    def peer_view(self, node: str, address: str) -> View:
        """Whom another member's broker lists; of `address`, "host:port" of its management API, only the port counts.

        Without an address it is asked by a command, which needs no account.
        """
        if not address and self._by_command is not None and (listed := self._by_command(node).view) is not None:
            return listed
        try:
            return self._view(own_address(node, address) or "", VIEW_SECONDS)
        except BrokerUnavailable as error:
            if self._by_command is None or not _is_closed(error):
                raise
            found = self._by_command(node).view
            if found is None:
                raise
            return found

    def peer_disk(self, address: str) -> DiskReport:
        """What another member's supervisor reports of its disk; `address` is "host:port" of its HTTP."""
        return parse_disk(ManagementClient(address, seconds=READ_SECONDS).get("/disk"))

    def ask_own(self, path: str, seconds: float) -> object:
        """What this member's own broker answers to `path`, within so many seconds."""
        return self._get(self._own, path, seconds)

    def signs_of_life(self, lost: Mapping[str, tuple[str, ...]]) -> tuple[str, ...]:
        """What still answers of members that are taken for lost; `life` defines what counts as an answer."""
        return signs_of_life(lost, self._epmd_port)

    def _view(self, address: str, seconds: float) -> View:
        alarms = self._get(address, "/api/health/checks/alarms", READ_SECONDS, also_accept=503)
        nodes = self._get(address, "/api/nodes?disable_stats=true&columns=name,running", seconds)
        return parse_view(nodes, alarms)

    def _get(self, address: str, path: str, seconds: float, also_accept: int = 200) -> object:
        def ask(password: Secret) -> object:
            return ManagementClient(address, MONITOR_USER, password, self._tls, seconds).get(path, also_accept)

        try:
            return ask(self._password)
        except BrokerRefused:
            for other in [one for one in monitor_passwords(self._settings) if one != self._password]:
                with suppress(BrokerRefused):
                    answer, self._password = ask(other), other
                    return answer
            raise


def _is_closed(error: BrokerUnavailable) -> bool:
    """Nothing listens, or we are denied. In maintenance 3.10 closes this port, too."""
    return isinstance(error, BrokerRefused) or isinstance(error.__cause__, ConnectionRefusedError)


def parse_disk(answer: object) -> DiskReport:
    """Raises BrokerUnavailable if the answer is not that of a supervisor."""
    fields = answer if isinstance(answer, Mapping) else {}
    cluster_id, generation, rows = (fields.get(name) for name in ("cluster_id", "generation", "generations"))
    known: dict[str, int] = dict(rows) if isinstance(rows, Mapping) else {"": -1}
    counters = [*known.values(), *([] if generation is None else [generation])]
    if not isinstance(cluster_id, str | None) or not all(type(n) is int and 0 <= n <= 10**12 for n in counters):
        raise BrokerUnavailable("the supervisor's answer about its disk is not valid")
    return DiskReport(cluster_id, generation, tuple(sorted(known.items())))


def parse_view(nodes: object, alarms: object) -> View:
    """Raises BrokerUnavailable if the answer is not RabbitMQ's."""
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
    rows = answer.get("alarms") if isinstance(answer, Mapping) else None
    if not isinstance(rows, list):
        return ()
    words = (
        f"{str(row.get('resource', '')).removesuffix(' space')} {row.get('node', '')}"[:_NAME_CHARACTERS_MAX]
        for row in rows
        if isinstance(row, Mapping)
    )
    return tuple(sorted(set(words)))
