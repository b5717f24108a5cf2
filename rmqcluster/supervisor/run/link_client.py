"""Probes other hosts by name, and fetches the link reports of their supervisors."""

import secrets
import socket
import time

from rmqcluster.base import tcp_probe
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.reader_key import reader_login
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.timed_http import Timed, resolved
from rmqcluster.broker.admin.life import NOT_ASKED
from rmqcluster.cluster.core.links import LINKS_PATH, Round
from rmqcluster.cluster.store import codec, link_reports
from rmqcluster.cluster.store.fields import Malformed
from rmqcluster.supervisor.agent.link_watch import AgedReports

LOOKUP_SECONDS = 0.9
CONNECT_SECONDS = 1.5
ANSWER_SECONDS = 2.5
SEGMENT_BYTES = 900  # reports travel in small packets, so that they pass where large ones are lost
TINY_SEGMENT_BYTES = 88  # the least that Linux allows, which makes packets of 128 bytes
TINY_SECONDS = 60.0  # how long such segments are asked for, after an answer in the usual ones has not arrived


class LinkClient:
    """The calls of a `Network` that go to other hosts. Each returns None if it has no result."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._addresses: dict[str, str] = {}  # by host name, for as long as the supervisor there answers
        self._tiny_until: dict[str, float] = {}  # by address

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
            answer = self._get(address, port, f"{LINKS_PATH}?nonce={nonce}")
            reports = link_reports.decode(answer, nonce, keyring(self._settings).accepted)
        except (OSError, Malformed):
            reports = ()
        # Another member's container may have taken over the address. A supervisor's own report is the last.
        if not reports or reports[-1][0].node.partition("@")[2] != host:
            self._addresses.pop(host, None)
            return None
        self._addresses[host] = address
        return reports

    def largest_packet(self, host: str, port: int) -> int | None:
        """Find the size of the largest packet that passes on a link that loses large ones."""
        try:
            return tcp_probe.largest_packet(self._address_of(host), port)
        except OSError:
            return None

    def _address_of(self, host: str) -> str:
        """Return a host's IP address, of version 4 if it has one, as Erlang would choose. Raises OSError."""
        if known := self._addresses.get(host):
            return known
        return min((address for address, _ in resolved(host, 0, LOOKUP_SECONDS)), key=lambda address: ":" in address)

    def _get(self, address: str, port: int, path: str) -> str:
        """Return the body of a supervisor's answer, whatever its status is. Raises OSError.

        If the connection opens and the answer does not arrive, the next request uses the other size of segments.
        """
        is_tiny = time.monotonic() < self._tiny_until.get(address, 0.0)
        headers = "".join(f"{name}: {value}\r\n" for name, value in reader_login(self._settings).items())
        with Timed(socket.AF_INET6 if ":" in address else socket.AF_INET) as connection:
            segment_bytes = TINY_SEGMENT_BYTES if is_tiny else SEGMENT_BYTES
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, segment_bytes)
            connection.settimeout(CONNECT_SECONDS)
            connection.connect((address, port))
            connection.allow(ANSWER_SECONDS)
            try:
                connection.sendall(f"GET {path} HTTP/1.0\r\n{headers}\r\n".encode())
                with connection.makefile("rb") as answer:
                    return answer.read(codec.VALUE_LIMIT_BYTES).partition(b"\r\n\r\n")[2].decode(errors="replace")
            except TimeoutError:
                self._tiny_until[address] = 0.0 if is_tiny else time.monotonic() + TINY_SECONDS
                raise
