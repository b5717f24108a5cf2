"""Connects a supervisor's `LinkWatch` to the real network, to its broker and to its HTTP server."""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from rmqcluster.base.config import parse
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.process import procfs
from rmqcluster.broker.admin.life import distribution_port
from rmqcluster.broker.replicas.needs import NeedsReader
from rmqcluster.cluster.core.links import Needs
from rmqcluster.cluster.store import link_reports
from rmqcluster.errors import BrokerUnavailable, CommandFailed
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.link_watch import LinkWatch
from rmqcluster.supervisor.agent.stall_watch import StallWatch
from rmqcluster.supervisor.run.link_client import LinkClient


class RealNetwork(LinkClient):
    """The `Network` of a `LinkWatch`, which describes the methods."""

    def __init__(self, settings: Settings, read_json: Callable[[str], Any]) -> None:
        super().__init__(settings)
        self._needs_reader = NeedsReader(read_json)

    def own_port(self) -> int | None:
        try:
            return distribution_port(self._settings.node, self._settings.epmd_port)
        except (OSError, BrokerUnavailable):
            return None

    def needs(self) -> Needs | None:
        try:
            return self._needs_reader.read()
        except CommandFailed:
            return None


class LinkService:
    """The watches of one member's links and stalls. A thread of its own calls `step`."""

    def __init__(
        self,
        settings: Settings,
        read_json: Callable[[str], Any],
        broker_pid: Callable[[], int | None],
        journal: Journal,
    ) -> None:
        self._settings = settings
        self._journal = journal
        self._stalls = StallWatch(time, lambda: procfs.cpu_seconds(pid) if (pid := broker_pid()) else 0.0)
        redis = None
        with suppress(ValueError):  # a list of sentinels
            redis = parse.address(settings.redis.address)
        self.watch = LinkWatch(
            RealNetwork(settings, read_json),
            time,
            self._spawn,
            self._stalls,
            redis,
            brokers_use_tls=settings.tls.is_only,
        )

    def step(self) -> float:
        """Step both watches, and return the seconds until the next step."""
        pause_seconds = self._stalls.step()
        redis = self._settings.redis
        if redis.host_file and not redis.url:  # Redis may have moved
            self.watch.redis = redis.current_host(), redis.port
        self.watch.step()
        return pause_seconds

    def answer(self, nonce: str) -> str:
        """Return the signed reports for another supervisor."""
        return link_reports.encode(self.watch.reports(), nonce, keyring(self._settings).accepted[0])

    def _spawn(self, call: Callable[[], None]) -> None:
        def guarded() -> None:
            try:
                call()
            except Exception as error:
                self._journal.bug("the probes of the links", error)

        with suppress(RuntimeError):  # the system cannot start another thread; the next round tries again
            threading.Thread(target=guarded, name="link", daemon=True).start()
