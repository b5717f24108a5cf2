"""The HTTP interface of one supervisor: what it serves, from when on, until when."""

import socket
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from threading import Thread

from rmqcluster.base.config.public_certificate import choosing_context
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.config.tls_context import ReloadingContext
from rmqcluster.cluster.control.request import OperatorStore
from rmqcluster.cluster.core.records import Event, Snapshot
from rmqcluster.cluster.status.model import Status
from rmqcluster.errors import ConfigurationError
from rmqcluster.supervisor.api import health
from rmqcluster.supervisor.api.answers import Answer, Context, Reach, Request
from rmqcluster.supervisor.api.feed import Feed
from rmqcluster.supervisor.api.http_server import HttpServer
from rmqcluster.supervisor.api.routes import answer, answer_after_login

STOP_SECONDS = 2.0
POLL_SECONDS = 2.0  # how soon a slow connection is cut


class ApiServer:
    """Serves what `snapshot` returns. `start` binds; `port` is the bound port (settings may ask for port 0).

    Until `attach` it only shows that the start makes progress (`starting`).
    """

    def __init__(
        self,
        settings: Settings,
        snapshot: Callable[[], Snapshot | None] = lambda: None,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._settings = settings
        self._snapshot = snapshot
        self._monotonic = monotonic
        self._feed = Feed(self._read, monotonic)
        self._reach = Reach(listen=self._feed.listen)
        self._sign: tuple[float, str] = (0.0, "")
        self._open: list[tuple[HttpServer, Thread]] = []

    @property
    def port(self) -> int:
        return self.ports[0] if self._open else self._settings.http_port

    @property
    def ports(self) -> list[int]:
        """Those that are open: for the cluster's network, and for browsers outside of it."""
        return [int(server.server_address[1]) for server, _ in self._open]

    @property
    def is_running(self) -> bool:
        return bool(self._open)

    def attach(
        self,
        snapshot: Callable[[], Snapshot | None],
        store: OperatorStore,
        lookups: Mapping[str, Callable[[], Answer]],
        witness: Callable[[Context], Answer] | None = None,
    ) -> None:
        """From now on it serves everything."""
        self._reach = replace(self._reach, store=store, lookups=lookups, witness=witness)
        self._snapshot = snapshot

    def wake(self) -> None:
        """There may be news for those who listen. Returns at once."""
        self._feed.wake()

    def starting(self, waits_for: str) -> None:
        """A sign of life from a supervisor whose loop has not started yet, with what it waits for."""
        self._sign = (self._monotonic(), waits_for)

    def start(self) -> None:
        """Raises ConfigurationError when an address cannot be bound; then nothing listens."""
        self.starting(self._sign[1])
        mine = self._settings
        try:
            self._listen(mine.http_port, self.respond, (mine.host, *mine.http_hosts), for_proxy=self._for_proxy)
            if mine.http_login_port is not None and mine.http_token:
                build = partial(choosing_context, own_host=mine.host)
                tls = ReloadingContext(build, mine.tls) if mine.tls.is_on else None
                self._listen(mine.http_login_port, self._respond_after_login, None, tls)
        except ConfigurationError:
            self._close()
            raise

    def _listen(
        self,
        port: int,
        respond: Callable[[Request], Answer],
        names: tuple[str, ...] | None,
        tls: ReloadingContext | None = None,
        for_proxy: Callable[[], str] | None = None,
    ) -> None:
        address = (self._settings.http_bind.strip("[]"), port)
        try:
            server = HttpServer(address, respond, names, tls, for_proxy)
        except OSError as error:
            raise ConfigurationError(
                f"RMQCLUSTER_HTTP_BIND/_PORT {address[0]}:{address[1]} cannot be used: {error.strerror or error}. "
                "Choose a free port, or stop the process that listens there"
            ) from error
        thread = Thread(target=server.serve_forever, name="http", args=(POLL_SECONDS,), daemon=True)
        thread.start()
        self._open.append((server, thread))

    def stop(self) -> None:
        """Stop listening and close open connections; may be called twice."""
        self._feed.close()
        self._close()

    def _close(self) -> None:
        for server, _ in self._open:
            server.socket.shutdown(socket.SHUT_RDWR)  # ends the poll at once: a stop budget is short
        for server, thread in self._open:
            server.shutdown()
            thread.join(STOP_SECONDS)
            server.server_close()
            server.connections.cut_all()
        self._open = []

    def respond(self, request: Request) -> Answer:
        return answer(request, self._context())

    def _respond_after_login(self, request: Request) -> Answer:
        return answer_after_login(request, self._context())

    def _for_proxy(self) -> str:
        return health.for_proxy(self._context())

    def _context(self) -> Context:
        return Context(self._settings, self._snapshot(), self._monotonic(), *self._sign, self._reach)

    def _read(self) -> tuple[Status, tuple[Event, ...]] | None:
        context = self._context()
        status, snapshot = context.status, context.snapshot
        return None if status is None or snapshot is None else (status, snapshot.events)
