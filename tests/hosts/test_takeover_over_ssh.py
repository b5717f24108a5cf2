"""`up` takes over hosts that were installed by hand, with the code and the manual of the previous release."""

import re
import shutil
import subprocess

import pytest

from tests.support.releases import PREVIOUS, unpack
from tests.support.systemd.testbed import systemd_hosts
from tests.support.systemd.workstation import Workstation, install

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(1800)]

NAMES = ("mq1", "mq2", "mq3")


def install_by_hand(first, *others):
    """Install the release and a Redis, and return the manual's commands that configure and start a member."""
    checkout = unpack(PREVIOUS, first.path("/root/checkout"))
    manual = (checkout / "docs/hosts.md").read_text().replace("redis.example.org", first.name)
    mask, installation, configure, *_ = re.findall(r"^```sh\n(.*?)^```$", manual, re.DOTALL | re.MULTILINE)
    commit = "git init -q; git add .; git -c user.name=test -c user.email=test@localhost commit -qm release"
    first.type(f"cd checkout; {commit}; export PIP_COMPILE=no\n{mask}{installation}")
    for host in others:
        subprocess.run(["cp", "--archive", first.path("/opt/rmqcluster"), host.path("/opt")], check=True)
        host.type(mask + installation.splitlines()[-1])
    first.type("cat >> /etc/redis/redis.conf", f"\nbind {first.address}\nrequirepass REDIS_PASSWORD\n")
    first.type("systemctl enable --now redis-server")
    return configure


@pytest.fixture
def shop(tmp_path):
    with systemd_hosts(NAMES) as testbed:
        configure = install_by_hand(*testbed.hosts.values())
        for host in testbed.hosts.values():
            host.type(configure)
        yield Workstation(testbed, install(tmp_path), tmp_path / "shop")


def test_hosts_that_were_installed_by_hand_are_taken_over_one_at_a_time(shop):
    for path in ("/etc/rmqcluster/.env", "/etc/rabbitmq/enabled_plugins"):
        shutil.copy(shop.hosts["mq1"].path(path), shop.directory)
    shop.type("init", "--hosts", ",".join(NAMES))
    assert len(shop.versions()) == 3

    with shop.counted_traffic():
        output = shop.type("up")

    assert "rmqcluster: installed by hand ->" in output
    assert len(re.findall(r"^step \d of 3: drain, restart", output, re.MULTILINE)) == 3
    assert "up to date" in shop.type("up", "--plan")
    assert "HEALTHY" in shop.hosts["mq2"].type("cd /etc/rmqcluster; rmqcluster status")
