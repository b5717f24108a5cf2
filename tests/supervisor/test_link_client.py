"""Link reports cross a network that loses all but small packets."""

import shutil
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest.mock import Mock

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.store import link_reports
from rmqcluster.supervisor.run import link_client
from tests.support.builders.link_builder import reports
from tests.support.builders.scenes import settings
from tests.support.clusters.network import Network, why_impossible
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("iptables"), reason="needs iptables")]

COOKIE = Secret("the cookie")
MEMBERS = frozenset(f"rabbit@{name}" for name in "abcdefg")
AGED = tuple((report, 0.0) for _, report in sorted(reports(members=MEMBERS).reports.items()))


class Supervisor(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(link_reports.encode(AGED, self.path.partition("nonce=")[2], COOKIE).encode())


@pytest.fixture
def network():
    if reason := why_impossible():
        pytest.skip(reason)
    with closing(Network(["a", "g"])) as built:
        yield built


@pytest.fixture
def fetch(network, monkeypatch):
    """Return a function with which the machine `a` asks a supervisor on `g` for the reports of seven members."""
    monkeypatch.setattr(link_client, "keyring", lambda _: Mock(accepted=[COOKIE]))
    monkeypatch.setattr(link_client, "resolved", lambda host, *_: [(network.address(host), 0)])
    client = link_client.LinkClient(settings())
    with network.inside("g"):
        server = ThreadingHTTPServer((network.address("g"), 0), Supervisor)

    def from_a():
        with network.inside("a"):
            return client.fetch("g", server.server_port)

    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield from_a
        server.shutdown()


@pytest.mark.parametrize("largest_bytes", [600, 128])
def test_reports_arrive_where_only_small_packets_pass(network, fetch, largest_bytes):
    with network.dropping([("a", "g"), ("g", "a")], ("-m", "length", "--length", f"{largest_bytes + 1}:65535")):
        assert fetch() is None
        wait_until(lambda: fetch() == AGED, PATIENCE_SECONDS, "the reports arrive")
