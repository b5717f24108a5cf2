"""A demo without plain ports, and turning its TLS off. The journey in tests/robustness turns it on."""

import json
import re
import ssl
import subprocess
import urllib.request

import psycopg
import pytest

from rmqcluster.base.config.settings import TlsMode
from rmqcluster.deploy.demo import node, rabbitmq, tasks, tls
from rmqcluster.deploy.demo.state import HOST
from tests.support.clusters.demo_checks import certificate, certificates_of, ports, tls_ports
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import newest_series
from tests.support.printed_lines import assert_clients_work, closing

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(2400)]
UP = ("--demo", "up")


def runs_a_task(demo):
    assert "Hello, world" in demo.run("--demo", "task", "submit", "hello", "--wait")


def reaches_broker(found, arguments):
    """Does an Erlang node that has the cookie get in with these flags?"""
    environment = node.environment(found, found.node(1)) | {"RABBITMQ_CTL_ERL_ARGS": arguments}
    argv = [rabbitmq.of_demo(found).path("rabbitmq-diagnostics"), "ping"]
    return subprocess.run(argv, env=environment, capture_output=True, timeout=120, check=False).returncode == 0


@pytest.fixture(scope="module")
def demo():
    """The last test turns its TLS off."""
    with typed_demo(1, newest_series(), with_tasks=True, mode=TlsMode.ONLY) as running:
        yield running


def test_everything_works_without_plain_ports(demo):
    found, said = demo.state, demo.run(*UP)
    assert ports(found) == ({False}, {True})
    assert_clients_work(closing(said), demo.top, setup=f"export DEMO_DIR={demo.directory}")
    runs_a_task(demo)
    for command in (
        "queues",
        "doctor --connect",
        "finalize --plan",
        "task dead list",
        "bus peers",
        "drill --seconds 2",
    ):
        demo.run("--demo", *command.split())
    for path in ("queues", "peers", "uptimes"):
        with urllib.request.urlopen(f"http://{HOST}:{found.node(1).http_port}/{path}", timeout=30) as answer:
            assert json.load(answer) is not None

    other = tls.certificates(demo.top / "other")["member"]
    for port in tls_ports(found):
        with pytest.raises(ssl.SSLCertVerificationError, match=r"unable to get local issuer|self.signed"):
            certificate(port, other.ca)
        with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
            certificate(port, found.tls_file("ca"), "elsewhere")
    with pytest.raises(psycopg.OperationalError, match="no encryption"):
        psycopg.connect(tasks.url(found), sslmode="disable")
    ours = node.environment(found, found.node(1))["RABBITMQ_CTL_ERL_ARGS"]
    assert reaches_broker(found, ours)
    assert not reaches_broker(found, ours.partition("-proto_dist")[0])
    assert not reaches_broker(found, ours.replace(str(found.tls_file("member")), str(other.cert)))


def test_certificates_are_renewed_and_tls_is_turned_off_again(demo):
    found = demo.state
    before = certificates_of(found)
    demo.run("--demo", "rotate", "certificates", "cookie", "--yes")
    assert before.isdisjoint(certificates_of(found))
    assert demo.json(*UP, "--plan")["steps"] == []

    assert re.search("TLS=0 .*--demo up", demo.run(*UP, "--tls", "0", "--yes"))
    assert ports(found) == ({True}, {True})
    demo.run(*UP, "--tls", "0", "--yes")
    assert ports(found) == ({True}, {False})
    runs_a_task(demo)
