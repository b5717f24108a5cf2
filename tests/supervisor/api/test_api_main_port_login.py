"""RMQCLUSTER_HTTP_LOGIN: the main port shows nothing but its health to strangers, and our own readers get in."""

import http.client
from contextlib import closing
from dataclasses import replace

import pytest

from rmqcluster.base.config.keyring import KEYRING_FILE
from rmqcluster.base.config.reader_key import reader_key, reader_login
from rmqcluster.base.config.settings import Secret, TlsMode, TlsSettings
from rmqcluster.base.timed_http import login
from rmqcluster.broker.admin.management import ManagementApi
from rmqcluster.broker.conf import listeners
from rmqcluster.client.server import Server, look_up
from rmqcluster.cluster.core.admission import AGENT_REQUEST
from rmqcluster.operate import status_sources
from rmqcluster.supervisor.api.answers import Request
from rmqcluster.supervisor.api.monitor import MonitorApi
from rmqcluster.supervisor.api.routes import ROUTES, lacks_login
from rmqcluster.supervisor.api.server import ApiServer
from rmqcluster.supervisor.run.link_client import LinkClient
from tests.support.builders.scenes import COOKIE, ME, NOW, TOKEN, Redis, settings, snapshot
from tests.support.common import PATIENCE_SECONDS

HOST = "127.0.0.1"
CLOSED = replace(settings(), http_login=True)
OTHER_COOKIE = replace(settings(), cookie=Secret("ANOTHER-COOKIE"))


@pytest.fixture
def port():
    server = ApiServer(CLOSED, snapshot, lambda: NOW)
    server.attach(snapshot, Redis(), {})
    server.serve_links(lambda nonce: f"signed for {nonce}")
    server.start()
    yield server.port
    server.stop()


def status_of(port, path, headers, method="GET"):
    with closing(http.client.HTTPConnection(HOST, port, timeout=PATIENCE_SECONDS)) as connection:
        connection.request(method, path, headers=headers)
        return connection.getresponse().status


@pytest.mark.parametrize("headers", [{}, login("me", ""), login("me", COOKIE), reader_login(OTHER_COOKIE)])
def test_a_stranger_gets_only_the_health_checks(port, headers):
    answered = [path for path in (*ROUTES, "/nothing") if status_of(port, path, headers) != 401]

    assert answered == ["/livez", "/readyz", "/serving", "/dropped"]


def test_the_proxy_needs_no_login(port):
    with closing(http.client.HTTPConnection(HOST, port, timeout=PATIENCE_SECONDS)) as connection:
        connection.send(f"{AGENT_REQUEST}\n".encode())

        assert connection.sock.recv(100).startswith((b"up", b"down"))


def test_the_token_reads_and_only_as_a_bearer_token_changes(port):
    bearer, key = {"Authorization": f"Bearer {TOKEN}"}, {"Authorization": f"Bearer {reader_key(CLOSED).value}"}
    logins = (bearer, login("me", TOKEN), key)

    assert [status_of(port, "/metrics", headers) for headers in logins] == [200, 200, 200]
    assert [status_of(port, "/pause", headers, "POST") for headers in logins] == [200, 401, 401]


def test_commands_and_members_get_in_even_before_they_have_the_setting(port):
    address, reader = f"{HOST}:{port}", settings()

    assert ME in status_sources.ask_supervisors({address: ME}, reader_login(reader))
    assert ManagementApi(reader).peer_disk(address) is not None
    assert LinkClient(reader)._get(HOST, port, "/links?nonce=1") == "signed for 1"


def test_readers_without_the_cookie_are_told_what_to_do(port):
    with pytest.raises(status_sources.NoAnswer, match=r"asks for a login.*Erlang cookie"):
        status_sources.fetch(f"{HOST}:{port}", "/explain", reader_login(OTHER_COOKIE))
    with pytest.raises(OSError, match="asks for a login; list the members"):
        look_up(Server(HOST, supervisor_port=port), PATIENCE_SECONDS)


def test_during_a_rotation_both_cookies_get_in(tmp_path):
    (tmp_path / KEYRING_FILE).write_text(f"{COOKIE}\n{OTHER_COOKIE.cookie.value}\n")
    rotating = replace(CLOSED, paths=replace(CLOSED.paths, home=tmp_path), http_token=None)

    for reader in (CLOSED, OTHER_COOKIE):
        request = Request("GET", "/disk", headers={"authorization": reader_login(reader)["Authorization"]})
        assert not lacks_login(request, rotating)
    assert lacks_login(Request("GET", "/disk"), rotating)


def test_the_monitor_asks_for_the_login_too():
    monitor = MonitorApi(CLOSED, "monitor")

    assert [path for path in monitor.routes if monitor.respond(Request("GET", path)).status != 401] == ["/livez"]


@pytest.mark.parametrize(
    ("version", "tls", "lines"),
    [
        ("4.3.6", TlsMode.OFF, ["prometheus.authentication.enabled = true"]),
        ("3.12.1", TlsMode.OFF, ["prometheus.tcp.ip = 127.0.0.1"]),
        ("3.10.8", TlsMode.ONLY, ["prometheus.ssl.ip = 127.0.0.1"]),
        (None, TlsMode.BOTH, ["prometheus.tcp.ip = 127.0.0.1", "prometheus.ssl.ip = 127.0.0.1"]),
    ],
)
def test_the_brokers_metrics_get_a_login_or_else_stay_on_loopback(version, tls, lines):
    without, with_login = (
        listeners.closed(replace(one, tls=TlsSettings(tls)), version) for one in (settings(), CLOSED)
    )

    assert with_login == [*without, *lines]
