"""A running client follows its password file and its PEM files."""

import copy
import socket
import ssl
from contextlib import closing, suppress
from dataclasses import replace

import pytest
from pika import exceptions as amqp

from rmqcluster.base.config.settings import TlsSettings
from rmqcluster.base.config.tls_context import server_context
from rmqcluster.client import Publisher, Refused, Servers
from rmqcluster.client.servers import NEW_PASSWORD_SECONDS, FailedLogins, configured
from rmqcluster.deploy.pki import local
from rmqcluster.deploy.pki.model import Leaf
from tests.support.common import PATIENCE_SECONDS

REFUSAL = amqp.ProbableAuthenticationError("(403) ACCESS_REFUSED")


@pytest.fixture
def file(tmp_path):
    (tmp_path / "password").write_text("old\n")
    return tmp_path / "password"


def from_file(file, address="amqp://app@127.0.0.1"):
    return configured({"RMQCLUSTER_SERVERS": address, "RMQCLUSTER_PASSWORD_FILE": str(file)}, None)


def test_each_attempt_has_the_password_of_the_moment(file):
    servers = from_file(file)
    copies = servers, servers.with_heartbeat(2), Servers(copy.deepcopy(servers.listed))
    file.write_text("new\n")
    assert [one.choose()[0].password for one in copies] == ["new"] * 3
    file.write_text("")
    assert servers.choose()[0].password == "new"
    file.unlink()
    assert servers.choose()[0].password == "new"


def test_a_password_that_is_given_otherwise_stays(file):
    in_address = from_file(file, "amqp://app:own@127.0.0.1")
    replaced = Servers([replace(from_file(file).listed[0], password="own")])
    file.write_text("new\n")
    assert in_address.choose()[0].password == replaced.choose()[0].password == "own"


def test_a_client_that_was_logged_in_waits_for_its_new_password(file):
    now = [0.0]
    servers = Servers(from_file(file).listed, monotonic=lambda: now[0])
    server, logins = servers.choose()[0], FailedLogins(servers)
    assert isinstance(logins.add(server, REFUSAL), Refused)  # wrong from the start

    for _ in range(2):
        servers.worked(server)
        assert logins.add(server, REFUSAL) is None
        now[0] += NEW_PASSWORD_SECONDS - 1
        assert logins.add(server, REFUSAL) is None
        now[0] += 1
        assert isinstance(logins.add(server, REFUSAL), Refused)


def test_without_a_file_no_new_password_can_come():
    servers = configured({"RMQCLUSTER_SERVERS": "amqp://app@127.0.0.1", "RMQCLUSTER_PASSWORD": "old"}, None)
    server = servers.choose()[0]
    servers.worked(server)
    assert isinstance(FailedLogins(servers).add(server, REFUSAL), Refused)


def test_the_default_address_follows_the_members():
    modes = [configured({"RMQCLUSTER_TLS": mode}, None).listed[0] for mode in ("both", "only")]
    assert [(one.tls, one.port) for one in modes] == [(False, 5672), (True, 5671)]


def issued(directory, *hosts):
    files = local.ensure(directory, [Leaf("server", hosts)])["server"]
    return files.ca, server_context(TlsSettings(cert=files.cert, key=files.key))


def greeting(listener, context):
    accepted, _ = listener.accept()
    accepted.settimeout(PATIENCE_SECONDS)
    with accepted, suppress(ssl.SSLError, ConnectionError), context.wrap_socket(accepted, True) as secured:
        return secured.recv(4)
    return b""


@pytest.mark.ci
def test_a_reconnect_trusts_the_ca_of_the_moment_and_verifies_the_name_in_dns(tmp_path):
    old_ca, old = issued(tmp_path / "old", "localhost")
    new_ca, new = issued(tmp_path / "new", "localhost")
    (tmp_path / "old" / "server.pem").unlink()
    _, by_address = issued(tmp_path / "old", "127.0.0.1")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(PATIENCE_SECONDS)
        url = f"dns+amqps://localhost:{listener.getsockname()[1]}"
        with closing(Publisher(configured({"RMQCLUSTER_SERVERS": url, "RMQCLUSTER_TLS_CA": str(old_ca)}, None))):
            assert [greeting(listener, one) for one in (old, by_address)] == [b"AMQP", b""]
            new_ca.replace(old_ca)
            assert b"AMQP" in (greeting(listener, new) for _ in range(2))  # one attempt may be under way
