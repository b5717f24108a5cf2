"""A supervisor's real HTTP server without a cluster: a test sets what it has observed, and what its broker says."""

import time
from collections.abc import Iterable
from dataclasses import replace
from functools import partial

from rmqcluster.base.config.settings import Settings
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.records import Event, Snapshot
from rmqcluster.cluster.status.incidents.changes import unfinished_rollout
from rmqcluster.cluster.store import history_exchange
from rmqcluster.cluster.store.history import EventHistory
from rmqcluster.supervisor.api.answers import Answer, Request
from rmqcluster.supervisor.api.lookups import UPTIMES, lookups
from rmqcluster.supervisor.api.server import ApiServer
from tests.support.builders import scenes
from tests.support.builders.history_builder import EVENING
from tests.support.builders.shown_reports import quiet
from tests.support.builders.status_builder import ALL, A, said, store

QUEUES = 10


class SlowServer(ApiServer):
    """Makes each answer at once, and sends it late, so that it is as old as on a slow network."""

    delay_seconds = 0.0

    def respond(self, request: Request) -> Answer:
        answer = super().respond(request)
        time.sleep(self.delay_seconds)
        return answer


def healthy() -> StoreView:
    return store({node: said(node) for node in ALL})


class ServedMember:
    """Member A. It keeps its port when it is killed and started again."""

    def __init__(self, settings: Settings | None = None) -> None:
        self.settings = settings or scenes.settings()
        self.store = healthy()
        self.report = quiet()
        self.online = sorted(ALL)  # whose replicas run, by the broker's statistics, which lag behind
        self.queue_count = QUEUES
        self.history = EventHistory()
        self.start()
        self.settings = replace(self.settings, http_port=self.server.port)
        self.finish_starting()

    @property
    def address(self) -> str:
        return f"http://127.0.0.1:{self.settings.http_port}/"

    def start(self) -> None:
        """Listen as a supervisor does that has observed nothing yet."""
        self.server = SlowServer(self.settings)
        self.server.start()

    def finish_starting(self) -> None:
        self.server.attach(self._snapshot, scenes.Redis(), lookups(self._ask_broker, None))
        self.server.serve_history(self.history, partial(history_exchange.answer, self.history, self.settings))

    def kill(self) -> None:
        self.server.stop()

    def observe(self, reading: StoreView) -> None:
        self.store = reading
        self.server.wake()

    def remember(self, events: Iterable[Event], *, now: float) -> None:
        """Add events of `history_builder`, moved so that its second `now` is the present."""
        shift = time.time() - EVENING - now
        for event in events:
            losses = tuple(replace(loss, at=loss.at + shift) for loss in event.losses)
            self.history.keep(replace(event, at=event.at + shift, key="", losses=losses))

    def _snapshot(self) -> Snapshot:
        now = time.monotonic()
        unfinished = unfinished_rollout(self.history.events(), time.time())
        own = replace(self.store.announcements[A], unfinished_rollout=unfinished)
        reading = replace(self.store, at=now, announcements={**self.store.announcements, A: own})
        made = scenes.snapshot(store=reading, view=reading.announcements[A].view, workload=self.report, tick_at=now)
        return replace(made, said=reading.announcements[A])

    def _ask_broker(self, path: str, _seconds: float) -> object:
        if path == UPTIMES:
            return [{"name": node, "running": True, "uptime": 300_000} for node in ALL]
        if not path.startswith("/api/queues"):
            return []
        queue = {"vhost": "/", "type": "quorum", "durable": True, "leader": A, "node": A, "members": sorted(ALL)}
        return [queue | {"name": f"orders{number}", "online": self.online} for number in range(self.queue_count)]
