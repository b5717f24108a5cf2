"""The port for browsers outside of the cluster's network: nothing without the password, and nothing changed by it."""

import base64
import http.client
import select
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.base.config.settings import TlsMode, TlsSettings
from rmqcluster.deploy.pki import local
from rmqcluster.deploy.pki.model import Leaf
from rmqcluster.supervisor.api import http_server
from rmqcluster.supervisor.api.routes import ROUTES
from rmqcluster.supervisor.api.server import ApiServer
from tests.support.builders.scenes import NOW, TOKEN, Redis, settings, snapshot
from tests.support.common import ENDLESS_SECONDS, PATIENCE_SECONDS

PUBLIC_HOST = "manager1.example.org:15680"


def basic(password: str) -> str:
    return f"Basic {base64.b64encode(f'me:{password}'.encode()).decode()}"


@pytest.fixture
def server() -> Iterator[ApiServer]:
    running = ApiServer(replace(settings(), http_login_port=0), snapshot, lambda: NOW)
    running.attach(snapshot, Redis(), None)  # type: ignore[arg-type] - no queues are counted here
    running.start()
    yield running
    running.stop()


def ask(port: int, method: str, path: str, **headers: str) -> tuple[int, str]:
    """The status, and what a browser is asked for."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_SECONDS)
    connection.request(method, path, headers={"Host": PUBLIC_HOST, **headers})
    found = connection.getresponse()
    connection.close()
    return found.status, found.headers.get("WWW-Authenticate", "")


@pytest.mark.parametrize("login", ["", "Basic", "Basic x", "Basic /w==", basic(""), basic(TOKEN[:-1]), "Bearer x"])
def test_outside_nothing_is_shown_without_the_password(server: ApiServer, login: str) -> None:
    """Neither a path that exists nor one that does not; the browser asks its user."""
    given = {"Authorization": login} if login else {}
    for path in (*ROUTES, "/nothing"):
        status, asked = ask(server.ports[1], "GET", path, **given)

        assert (status, asked[:5]) == (401, "Basic")


def test_the_password_shows_and_changes_nothing(server: ApiServer) -> None:
    """A browser sends it for any web page: what changes something takes the header that no page can make it send."""
    outside = server.ports[1]

    assert ask(outside, "GET", "/", Authorization=basic(TOKEN))[0] == 200
    assert ask(outside, "POST", "/pause", Authorization=basic(TOKEN)) == (401, "Bearer")
    assert ask(outside, "POST", "/pause", Authorization=f"Bearer {TOKEN}")[0] == 200


def test_inside_no_password_is_needed(server: ApiServer) -> None:
    """Peers, Prometheus and the command line read as before."""
    assert ask(server.ports[0], "GET", "/livez", Host="a")[0] == 200


def test_without_a_token_it_is_closed() -> None:
    """There would be no password."""
    running = ApiServer(replace(settings(), http_login_port=0, http_token=None), snapshot, lambda: NOW)
    running.start()
    try:
        assert len(running.ports) == 1
    finally:
        running.stop()


def test_with_tls_a_stalled_handshake_blocks_nobody_and_a_renewal_needs_no_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http_server, "REQUEST_SECONDS", ENDLESS_SECONDS)
    monkeypatch.setattr(http_server.Handler, "timeout", ENDLESS_SECONDS)
    leaves = [Leaf("member", ("127.0.0.1",))]
    files = local.ensure(tmp_path, leaves)["member"]
    tls = TlsSettings(TlsMode.BOTH, files.ca, files.cert, files.key)
    server = ApiServer(replace(settings(), http_login_port=0, tls=tls), snapshot, lambda: NOW)

    def certificate() -> object:
        context = ssl.create_default_context(cafile=files.ca)
        with closing(
            http.client.HTTPSConnection("127.0.0.1", server.ports[1], timeout=PATIENCE_SECONDS, context=context)
        ) as one:
            one.request("GET", "/status", headers={"Authorization": basic(TOKEN)})
            found = one.sock.getpeercert(binary_form=True)
            assert one.getresponse().status == 200
            return found

    server.start()
    try:
        with socket.create_connection(("127.0.0.1", server.ports[1])) as stalled:
            stalled.sendall(b"\x16\x03")
            first = certificate()
            assert select.select([stalled], [], [], 0)[0] == []  # still open
        local.ensure(tmp_path, leaves, renew=True)
        second = certificate()
        files.cert.write_text("halfway")
        assert first != second == certificate()
        assert ask(server.ports[0], "GET", "/status", Host="localhost")[0] == 200
    finally:
        server.stop()
