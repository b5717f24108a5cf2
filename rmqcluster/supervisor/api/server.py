"""Starts and stops a supervisor's HTTP servers, and connects their routes to the supervisor's state.

The main port is for the cluster's network, and asks for a login only with RMQCLUSTER_HTTP_LOGIN. The optional
*login port* is for browsers outside of it: there, every request needs the HTTP token, and TLS is used if it is on.
"""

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
from rmqcluster.supervisor.api.answers import Answer, Context, DaysDocument, HistoryReader, Reach, Request
from rmqcluster.supervisor.api.feed import Feed
from rmqcluster.supervisor.api.http_server import HttpServer
from rmqcluster.supervisor.api.routes import answer, answer_after_login

STOP_SECONDS = 2.0  # how long to wait for a server's thread to end
POLL_SECONDS = 2.0  # how often an idle server looks for overdue connections to shut down


class ApiServer:
    """A supervisor's HTTP interface, which answers from whatever the function `snapshot` returns.

    It is started early, so that health checks are answered while the supervisor is still starting. Until `attach` is
    called, the routes that need the supervisor's state answer 503, and the health checks show the progress that is
    reported through `starting`.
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
        self._sign: tuple[float, str] = (0.0, "")  # when `starting` was last called, and with which text
        self._open: list[tuple[HttpServer, Thread]] = []

    @property
    def port(self) -> int:
        """The main port. Once started, this is the bound port, which differs if the settings ask for port 0."""
        return self.ports[0] if self._open else self._settings.http_port

    @property
    def ports(self) -> list[int]:
        """The bound ports: the main port and then, if it is open, the login port."""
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
        """Connect the routes to the assembled supervisor, so that all of them work from now on."""
        self._reach = replace(self._reach, store=store, lookups=lookups, witness=witness)
        self._snapshot = snapshot

    def serve_links(self, signed_reports: Callable[[str], str]) -> None:
        """Answer `/links` with what this function returns for the request's nonce."""
        self._reach = replace(self._reach, links=signed_reports)

    def serve_history(self, history: HistoryReader, days: DaysDocument) -> None:
        """Answer from this history, and give peers and commands what `days` returns."""
        self._reach = replace(self._reach, history=history, history_days=days)

    def wake(self) -> None:
        """Tell the clients of `/events` that there may be news, without waiting for them."""
        self._feed.wake()

    def starting(self, waits_for: str) -> None:
        """Record that the supervisor is alive although its loop has not started yet, and what it is waiting for."""
        self._sign = (self._monotonic(), waits_for)

    def start(self) -> None:
        """Open the main port, and the login port if both it and a token are configured.

        Raises ConfigurationError if an address cannot be bound. No port is left open in that case.
        """
        self.starting(self._sign[1])
        settings = self._settings
        try:
            self._listen(
                settings.http_port, self.respond, (settings.host, *settings.http_hosts), for_proxy=self._for_proxy
            )
            if settings.http_login_port is not None and settings.http_token:
                build_context = partial(choosing_context, own_host=settings.host)
                tls = ReloadingContext(build_context, settings.tls) if settings.tls.is_on else None
                self._listen(settings.http_login_port, self._respond_after_login, None, tls)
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
        """Bind one port, and serve it on a new thread. `HttpServer` explains the other arguments."""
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
        """Stop listening, and close the open connections. It is safe to call this twice."""
        self._feed.close()
        self._close()

    def _close(self) -> None:
        for server, _ in self._open:
            # This wakes the server's thread from its poll at once, because a supervisor has little time to stop.
            server.socket.shutdown(socket.SHUT_RDWR)
        for server, thread in self._open:
            server.shutdown()
            thread.join(STOP_SECONDS)
            server.server_close()
            server.connections.cut_all()
        self._open = []

    def respond(self, request: Request) -> Answer:
        """Answer a request to the main port."""
        return answer(request, self._context())

    def _respond_after_login(self, request: Request) -> Answer:
        return answer_after_login(request, self._context())

    def _for_proxy(self) -> str:
        return health.for_proxy(self._context())

    def _context(self) -> Context:
        return Context(self._settings, self._snapshot(), self._monotonic(), *self._sign, self._reach)

    def _read(self) -> tuple[Status, tuple[Event, ...]] | None:
        """Return the status and the recent events for `/events`, or None before the first tick."""
        context = self._context()
        status = context.status
        snapshot = context.snapshot
        return None if status is None or snapshot is None else (status, snapshot.events)
