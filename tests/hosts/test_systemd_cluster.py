"""Members under a real systemd: a shutdown, an upgrade of RabbitMQ's package, and an adoption with the way back."""

import re

import pytest

from rmqcluster.client import Server, Servers
from rmqcluster.client.ledger import Ledger
from tests.hosts.systemd_rig import COOKIE, INSTALL_UNIT, SETTINGS, WHOLE, documented, install, write_settings
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.drivers.traffic import SPARSE_SECONDS
from tests.support.systemd.files import INSTALL_SECONDS
from tests.support.systemd.testbed import systemd_hosts

pytestmark = [pytest.mark.slow, pytest.mark.timeout(2 * INSTALL_SECONDS)]

PASSWORD = "back\\slash"
START = f"systemctl mask --now rabbitmq-server; {INSTALL_UNIT}; systemctl enable --now rmqcluster"


class TestThreeMembers:
    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls):
        with systemd_hosts(["mq1", "mq2", "mq3"]) as testbed:
            hosts = list(testbed.hosts.values())
            install(*hosts)
            for host in hosts:
                write_settings(host, f"{SETTINGS}MQ_ADMIN_USER=admin\nMQ_ADMIN_PASS={PASSWORD}\n")
                host.type(START)
            yield hosts
            print(*(host.journal() for host in hosts))

    @pytest.fixture
    def hosts(self, cluster):
        """The hosts of a whole cluster, under counted traffic."""
        cluster[0].type(WHOLE)
        servers = Servers(Server(host.address, 5672, "admin", PASSWORD, "/fog") for host in cluster)
        ledger = Ledger(servers, queues=3, between_seconds=SPARSE_SECONDS)
        ledger.declare()
        ledger.start()
        try:
            wait_until(ledger.confirmed, PATIENCE_SECONDS, "messages are confirmed")
            yield cluster
            cluster[0].type(WHOLE)
        finally:
            ledger.stop()
        assert ledger.drain().is_clean

    def test_at_a_shutdown_the_leaders_move_before_redis_and_epmd_stop(self, hosts):
        hosts[0].reboot()

        log = hosts[0].type("journalctl --boot=-1 --output=cat").partition("Stopping rmqcluster.service")[2]
        print(log)
        stop, _, after = log.partition("Stopped rmqcluster.service")
        assert "stopping [114]" in stop, "the rule that moves the leaders"
        assert not re.search(r"waiting stop: (?!needed by)|is killed", stop)
        assert "Stopping redis-server.service" in after
        assert "Stopping epmd.service" in after

    def test_a_broker_that_crashes_after_an_upgrade_boots_the_new_version(self, hosts):
        host = hosts[1]
        supervisor = host.type("systemctl show --value --property=MainPID rmqcluster").strip()
        version = upgrade(host)

        host.type(f"kill -KILL $(pgrep --parent {supervisor} --oldest beam.smp)")

        wait_until(lambda: f"Starting RabbitMQ {version}" in host.journal(), PATIENCE_SECONDS, "the broker boots")
        assert "RESTART PENDING" not in host.type(f"{WHOLE}; rmqcluster status")
        assert host.type("systemctl show --value --property=MainPID rmqcluster").strip() == supervisor
        assert "the broker exited" in host.type("journalctl --unit=rmqcluster --priority=err")

    def test_a_member_can_be_drained_and_restarted_after_an_upgrade(self, hosts):
        host = hosts[2]
        version = upgrade(host)

        host.type(f"rmqcluster drain mq3 --wait --yes; systemctl restart rmqcluster; {WHOLE}")

        assert f"Starting RabbitMQ {version}" in host.journal()


def upgrade(host):
    version = host.upgrade_rabbitmq()
    wait_until(lambda: "RESTART PENDING" in host.run("rmqcluster status").stdout, PATIENCE_SECONDS, "status warns")
    return version


def test_a_broker_with_a_long_name_is_adopted_and_given_back():
    node = "rabbit@mq1.example.org"
    with systemd_hosts(["mq1"]) as testbed:
        host = testbed.hosts["mq1"]
        install(host)
        host.type(f"echo {host.address} mq1.example.org >> /etc/hosts")
        host.type("cat >> /etc/rabbitmq/rabbitmq-env.conf", f"USE_LONGNAME=true\nNODENAME={node}\n")
        host.type("install -o rabbitmq -m 400 /dev/stdin /var/lib/rabbitmq/.erlang.cookie", COOKIE)
        host.type("systemctl enable --now rabbitmq-server; rabbitmqctl add_vhost kept")
        write_settings(host, f"{SETTINGS}RMQCLUSTER_SIZE=1\n")
        assert "USE_LONGNAME: does not fit" in host.type(f"rmqcluster adopt --plan --node {node}")

        write_settings(host, f"{SETTINGS}RMQCLUSTER_SIZE=1\nRABBITMQ_NODENAME={node}\n")
        host.type(f"rmqcluster check; {START}; {WHOLE} --nodes 1")
        assert "kept" in host.type("rabbitmqctl list_vhosts")

        for beginning in ("disable --now rmqcluster", "unmask rabbitmq-server", "enable --now rabbitmq-server"):
            host.type(documented(f"systemctl {beginning}"))
        assert "kept" in host.type("rabbitmqctl list_vhosts")
        assert host.run("systemctl is-enabled rabbitmq-server rmqcluster").stdout.split() == ["enabled", "disabled"]
