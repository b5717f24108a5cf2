"""The HTTP interface of `rmqcluster monitor`: those read-only routes of a supervisor that need no broker.

`supervisor/run/monitor.py` reads the cluster's status regularly, and passes each reading to `MonitorApi.show`.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from threading import Thread

from rmqcluster.base.commands import Here
from rmqcluster.base.config.settings import Settings
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.status.incidents import text as incident_text
from rmqcluster.cluster.status.model import Status
from rmqcluster.errors import ConfigurationError
from rmqcluster.supervisor.api.answers import (
    EVENTS,
    HTML,
    PROMETHEUS,
    TEXT,
    Answer,
    HistoryReader,
    NoHistory,
    Request,
    as_json,
    not_now,
)
from rmqcluster.supervisor.api.document import FROM_MONITOR
from rmqcluster.supervisor.api.feed import Feed
from rmqcluster.supervisor.api.history import newest_events
from rmqcluster.supervisor.api.http_server import HttpServer
from rmqcluster.supervisor.api.metrics import metrics_text
from rmqcluster.supervisor.api.operator_shell import ANYWHERE
from rmqcluster.supervisor.api.page.document import POLICY, page_html
from rmqcluster.supervisor.api.page.frame import HISTORY_PATH
from rmqcluster.supervisor.api.page.incidents import HISTORY_POLICY, history_html
from rmqcluster.supervisor.api.routes import LOG_IN, ROUTES, lacks_login

# An older status is not shown, although its history is. This is longer than a reading takes even if Redis and all
# members time out.
STALE_SECONDS = 30.0


@dataclass(frozen=True, slots=True)
class _Reading:
    """The status and the recent history, as read at the monotonic time `at`."""

    at: float
    status: Status | None = None
    events: tuple[Event, ...] = ()


class MonitorApi:
    """Answers requests from the latest reading of the cluster, and stops showing a status once it is stale."""

    def __init__(self, settings: Settings, name: str, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._settings = settings
        self._name = name
        self._monotonic = monotonic
        self._reading = _Reading(monotonic())
        self.history: HistoryReader = NoHistory()
        self._feed = Feed(lambda: (status, self._reading.events) if (status := self._status) else None, monotonic)
        self.routes: dict[str, Callable[[Request], Answer]] = {
            "/": self._with_status(self._page),
            "/status": self._with_status(lambda status: as_json({**status.as_json(), FROM_MONITOR: True})),
            "/metrics": lambda _: Answer(200, PROMETHEUS, metrics_text(self._status, None, self._age)),
            "/history": lambda _: newest_events(self.history, self._reading.events),
            "/incidents": lambda _: as_json(
                list(map(incident_text.as_json, self.history.incidents(names_clients=False)))
            ),
            HISTORY_PATH: self._history_page,
            "/events": self._events,
            "/livez": self._livez,
        }

    def show(self, status: Status, events: tuple[Event, ...]) -> None:
        """Serve this reading from now on, without clients' accounts and addresses, since a login is optional here."""
        anonymous = replace(status, workload=status.workload and status.workload.anonymous())
        self._reading = _Reading(self._monotonic(), anonymous, events)
        self._feed.wake()

    def respond(self, request: Request) -> Answer:
        """Pass a request to its route, or answer 401, 404 or 405."""
        if lacks_login(request, self._settings):
            return LOG_IN
        if request.path not in self.routes:
            return Answer(404, TEXT, f"Ask a member. The monitor has no broker; it serves {' '.join(self.routes)}\n")
        if request.method not in ("GET", "HEAD"):
            return Answer(405, TEXT, f"{request.path} takes GET, HEAD\n", (("Allow", "GET, HEAD"),))
        return self.routes[request.path](request)

    @contextmanager
    def listening(self) -> Iterator[None]:
        """Serve HTTP on a thread for the duration of the `with` block.

        Raises ConfigurationError if the address cannot be bound.
        """
        settings = self._settings
        host = settings.http_bind.strip("[]")
        port = settings.http_port
        try:
            server = HttpServer((host, port), self.respond, (settings.host, *settings.http_hosts))
        except OSError as error:
            raise ConfigurationError(
                f"the monitor cannot listen on {host}:{port}: {error.strerror or error}. "
                "Choose a free --port, or another RMQCLUSTER_HTTP_BIND"
            ) from error
        with server, closing(self._feed):
            Thread(target=server.serve_forever, name="http", daemon=True).start()
            try:
                yield
            finally:
                server.shutdown()

    @property
    def _age(self) -> float:
        """The seconds since the last reading or, before the first one, since the start."""
        return max(0.0, self._monotonic() - self._reading.at)

    @property
    def _status(self) -> Status | None:
        """The latest status, or None if there is none yet or it is stale."""
        return self._reading.status if self._age <= STALE_SECONDS else None

    def _with_status(self, answer: Callable[[Status], Answer]) -> Callable[[Request], Answer]:
        """Make a handler that calls `answer` with the current status, or answers 503 if there is none."""
        return lambda _: answer(status) if (status := self._status) else not_now("the monitor has no current reading")

    def _page(self, status: Status) -> Answer:
        ttl = self._settings.policy.ttl_seconds
        now = datetime.now(UTC).timestamp()
        console = self._settings.console_url
        incidents = self.history.incidents(names_clients=False)
        text = page_html(status, self._name, incidents, ttl, now, outside=False, console_url=console)
        return Answer(200, HTML, text, (POLICY,))

    def _history_page(self, request: Request) -> Answer:
        try:
            number = int(ROUTES[HISTORY_PATH].read(request.query).get("page", 1))
        except ValueError as error:
            return Answer(400, TEXT, f"{error}\n")
        incidents = self.history.incidents(names_clients=False)
        text = history_html(incidents, number, self._name, Here.shell, ANYWHERE, datetime.now(UTC).timestamp())
        return Answer(200, HTML, text, (HISTORY_POLICY,))

    def _events(self, request: Request) -> Answer:
        return Answer(200, EVENTS, "", stream=self._feed.listen(request.headers.get("last-event-id", "")))

    def _livez(self, _: Request) -> Answer:
        age = self._age
        return Answer(200 if age <= STALE_SECONDS else 503, TEXT, f"the last tick was {age:.1f} s ago\n")
