"""What a stranger and an operator can read from the hosts of a cluster with default settings."""

import http.client
import json
import ssl
from contextlib import closing

import pytest

from rmqcluster.base.timed_http import login
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.systemd.testbed import systemd_hosts
from tests.support.systemd.workstation import Workstation, install

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(1800)]

HOSTS = ["mq1", "mq2", "mq3"]
PLAIN_PORT, LOGIN_PORT, METRICS_PORT = 15680, 15681, 15691


def status_of(shop, host, port, path, headers=None):
    address = shop.hosts[host].address
    connection = http.client.HTTPConnection(address, port, timeout=PATIENCE_SECONDS)
    with closing(connection):
        if port != PLAIN_PORT:
            connection.connect()
            context = ssl.create_default_context(cafile=shop.directory / "tls/ca.pem")
            connection.sock = context.wrap_socket(connection.sock, server_hostname=host)
        connection.request("GET", path, headers=headers or {})
        return connection.getresponse().status


def test_only_the_health_checks_answer_without_a_login(tmp_path):
    with systemd_hosts(HOSTS) as testbed:
        shop = Workstation(testbed, install(tmp_path), tmp_path / "shop")
        shop.type("init", "--hosts", ",".join(HOSTS))
        shop.type("up")
        variables = shop.project.variables
        token, admin = login("me", variables["RMQCLUSTER_HTTP_TOKEN"]), login("admin", variables["MQ_ADMIN_PASS"])

        for host in HOSTS:
            assert [status_of(shop, host, PLAIN_PORT, path) for path in ("/livez", "/readyz")] == [200, 200]
            for port, account in ((PLAIN_PORT, token), (LOGIN_PORT, token), (METRICS_PORT, admin)):
                assert [status_of(shop, host, port, "/metrics", headers) for headers in (None, account)] == [401, 200]
        assert f"https://mq2:{LOGIN_PORT}/" in shop.hosts["mq2"].type("cd /etc/rmqcluster && rmqcluster ui")
        assert "asks for a login" not in shop.hosts["mq2"].type("rmqcluster explain")

        def links_are_confirmed():
            return not json.loads(shop.type("status", "--json"))["clients"]["unconfirmed_links"]

        wait_until(links_are_confirmed, PATIENCE_SECONDS, "the members confirm their links")
        shop.hosts["mq1"].type("systemctl stop rmqcluster-redis")
        status = json.loads(shop.hosts["mq2"].run("rmqcluster status --json").stdout)
        assert [member["state"] is not None for member in status["members"]] == [True] * 3  # only a supervisor tells it
