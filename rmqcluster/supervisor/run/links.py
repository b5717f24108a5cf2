"""Connects a supervisor's `LinkWatch` to the real network, to its broker and to its HTTP server."""

import secrets
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from rmqcluster.base import tcp_probe
from rmqcluster.base.config import parse
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.process import procfs
from rmqcluster.base.timed_http import Timed, resolved
from rmqcluster.broker.admin.life import NOT_ASKED, distribution_port
from rmqcluster.broker.replicas.needs import read_needs
from rmqcluster.cluster.core.link_measures import Round
from rmqcluster.cluster.core.links import LINKS_PATH, Needs
from rmqcluster.cluster.store import codec, link_reports
from rmqcluster.cluster.store.fields import Malformed
from rmqcluster.errors import BrokerUnavailable, CommandFailed
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.link_watch import AgedReports, LinkWatch
from rmqcluster.supervisor.agent.stall_watch import StallWatch

LOOKUP_SECONDS = 0.9
CONNECT_SECONDS = 1.5
ANSWER_SECONDS = 2.5
SEGMENT_BYTES = 900  # reports travel in small packets, so that they pass where large ones are lost


class RealNetwork:
    """The `Network` of a `LinkWatch`, which describes the methods."""

    def __init__(self, settings: Settings, read_json: Callable[[str], Any]) -> None:
        self._settings = settings
        self._read_json = read_json
        self._addresses: dict[str, str] = {}  # by host name, for as long as the supervisor there answers

    def probe(self, host: str, port: int, count: int, *, large_port: int, must_listen: bool) -> Round | None:
        try:
            address = self._address_of(host)
        except OSError as error:
            return None if error.errno in NOT_ASKED else Round()
        try:
            times, large_seconds, lost_large = tcp_probe.probe(
                address, port, count, large_port=large_port, must_listen=must_listen
            )
        except OSError:
            return None
        median = sorted(times)[len(times) // 2] if times else None
        return Round(count, len(times), median, large_seconds, lost_large)

    def fetch(self, host: str, port: int) -> AgedReports | None:
        nonce = secrets.token_hex(8)
        try:
            address = self._address_of(host)
            answer = _get(address, port, f"{LINKS_PATH}?nonce={nonce}")
            reports = link_reports.decode(answer, nonce, keyring(self._settings).accepted)
        except (OSError, Malformed):
            reports = ()
        # Another member's container may have taken over the address. A supervisor's own report is the last.
        if not reports or reports[-1][0].node.partition("@")[2] != host:
            self._addresses.pop(host, None)
            return None
        self._addresses[host] = address
        return reports

    def own_port(self) -> int | None:
        try:
            return distribution_port(self._settings.node, self._settings.epmd_port)
        except (OSError, BrokerUnavailable):
            return None

    def needs(self) -> Needs | None:
        try:
            return read_needs(self._read_json)
        except CommandFailed:
            return None

    def _address_of(self, host: str) -> str:
        """Return a host's IP address, of version 4 if it has one, as Erlang would choose. Raises OSError."""
        if known := self._addresses.get(host):
            return known
        return min((address for address, _ in resolved(host, 0, LOOKUP_SECONDS)), key=lambda address: ":" in address)


def _get(address: str, port: int, path: str) -> str:
    """Return the body of a supervisor's answer, whatever its status is. Raises OSError."""
    with Timed(socket.AF_INET6 if ":" in address else socket.AF_INET) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)
        connection.settimeout(CONNECT_SECONDS)
        connection.connect((address, port))
        connection.allow(ANSWER_SECONDS)
        connection.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
        with connection.makefile("rb") as answer:
            return answer.read(codec.VALUE_LIMIT_BYTES).partition(b"\r\n\r\n")[2].decode(errors="replace")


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
