"""docs/backup.md on hosts with a real systemd and sshd: three are lost, and three with other names take over."""

import shutil

import pytest

from rmqcluster.deploy.demo import rabbitmq
from tests.support.lost_site import LostSite, documented
from tests.support.systemd.files import succeed
from tests.support.systemd.testbed import systemd_hosts
from tests.support.systemd.workstation import Workstation, install

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(1800)]


def deploy_on_4_2(shop, *words):
    """Debian's RabbitMQ is too old, so the hosts get a copy of conda's."""
    prefix = rabbitmq.choose("4.2", print).directory.parents[2]
    for host in shop.hosts.values():
        parent = host.path(str(prefix.parent))
        parent.mkdir(parents=True)
        succeed("cp", "-a", prefix, parent)
    shop.set(RMQCLUSTER_RABBITMQ_DIR=f"{prefix}/lib/rabbitmq", RABBITMQ_SERIES="4.2")
    shop.type(*words)


def url(shop, host):
    return f"amqp://admin:{shop.project.variables['MQ_ADMIN_PASS']}@{shop.hosts[host].address}/%2Ffog"


def test_three_other_hosts_serve_the_messages_of_the_lost_ones(tmp_path):
    installed = install(tmp_path)
    with systemd_hosts(["mq1", "mq2", "mq3"]) as testbed:
        old = Workstation(testbed, installed, tmp_path / "old")
        old.type("init", "--no-production", "--hosts", "mq1,mq2,mq3")
        deploy_on_4_2(old, "up")
        site = LostSite(url(old, "mq2"))
        with site.traffic():
            site.back_up(lambda: old.type(*documented("backup")))
    shutil.copytree(old.directory, tmp_path / "new")
    with systemd_hosts(["fresh1", "fresh2", "fresh3"]) as testbed:
        new = Workstation(testbed, installed, tmp_path / "new")
        new.set(MEMBER_HOSTS="fresh1,fresh2,fresh3", REDIS_ON="fresh1")
        deploy_on_4_2(new, *documented("up"))
        new.type(*documented("restore"))
        new.type("restore", "../backups")
        site.assert_restored(url(new, "fresh3"), tmp_path)
