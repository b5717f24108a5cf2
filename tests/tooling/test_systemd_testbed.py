"""The hosts with a real systemd behave as the tests that use them assume."""

import os
import subprocess

import pytest

from tests.support.common import PATIENCE_SECONDS
from tests.support.systemd.files import INSTALL_SECONDS
from tests.support.systemd.testbed import SUDO_USER, systemd_hosts

pytestmark = [pytest.mark.slow, pytest.mark.timeout(INSTALL_SECONDS)]


@pytest.fixture(scope="module")
def testbed():
    with systemd_hosts(["mq1", "mq2"]) as testbed:
        yield testbed


def over_ssh(testbed, destination, command):
    argv = ["ssh", "-o", "BatchMode=yes", destination, command]
    return subprocess.check_output(argv, env=os.environ | testbed.ssh_environment, text=True, timeout=PATIENCE_SECONDS)


def test_ssh_reaches_the_hosts_and_they_reach_each_other(testbed):
    assert over_ssh(testbed, "mq1", "hostname") == "mq1\n"
    assert over_ssh(testbed, f"{SUDO_USER}@mq2", "sudo -n id -u") == "0\n"
    assert testbed.hosts["mq1"].type("head -c 4 </dev/tcp/mq2/22") == "SSH-"


def test_a_second_testbed_has_hosts_of_its_own(testbed):
    testbed.hosts["mq1"].type("touch /srv/first")
    with systemd_hosts(["mq1"]) as second:
        assert over_ssh(second, "mq1", "ls /srv") == ""
    assert over_ssh(testbed, "mq1", "ls /srv") == "first\n"


def test_only_a_reboot_stops_the_services_in_order(testbed):
    host = testbed.hosts["mq2"]
    host.type("systemd-run --property='ExecStop=touch /srv/reboot' sleep infinity")
    host.reboot()
    host.type("systemd-run --property='ExecStop=touch /srv/power-cut' sleep infinity")
    host.power_off()
    host.power_on()

    assert over_ssh(testbed, "mq2", "ls /srv") == "reboot\n"


def test_an_upgrade_replaces_the_directory_of_rabbitmq(testbed):
    host = testbed.hosts["mq1"]
    host.type("systemctl mask rabbitmq-server")
    before = host.type("ls /usr/lib/rabbitmq/lib")

    version = host.upgrade_rabbitmq()

    assert before != host.type("ls /usr/lib/rabbitmq/lib") == f"rabbitmq_server-{version}\n"
    assert version in host.type("realpath -e /usr/lib/rabbitmq/bin/rabbitmq-server")
