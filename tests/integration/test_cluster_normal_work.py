"""Half an hour of normal work raises no warning, with the default thresholds and the stack's memory limit."""

import os
import random
import time
from contextlib import ExitStack

import pytest

from rmqcluster.broker.version import find_scripts
from rmqcluster.client import Consumer, Publisher, Server, Servers
from rmqcluster.deploy.demo import node, tasks
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.tasks.client import Tasks
from tests.chaos.tasks import Trial
from tests.support import migration_rig, stock
from tests.support import workload_rig as rig
from tests.support.common import wait_until
from tests.support.ordinary_clients import OrdinaryClients

pytestmark = [pytest.mark.slow, pytest.mark.timeout(2700)]
MINUTES = 30
RESTART_MINUTE = 22  # late, so that the windows of 15 minutes are not interrupted before they are full


def test_normal_work_raises_nothing(make_cluster, monkeypatch):
    cluster = make_cluster()
    with (cluster.demo.directory / "rabbitmq.conf").open("a") as conf:
        conf.write("total_memory_available_override_value = 2GiB\n")
    cluster.form()
    cluster.demo = Trial(cluster.demo, cluster.owner, random.Random(1), lambda words: None).demo
    environment = cluster.environment
    monkeypatch.setattr(
        cluster, "environment", lambda n: environment(n) | {"RMQCLUSTER_SOURCE_PASSWORD": stock.PASSWORD}
    )
    monkeypatch.setattr("tests.support.clusters.cluster.COMMAND_SECONDS", 300)
    addresses = [(HOST, member.amqp_port) for member in cluster.demo.nodes]
    with ExitStack() as stack:
        apps, old = stack.enter_context(rig.Applications(cluster.demo)), rig.Applications(cluster.demo, vhost="old")
        old.add_account("legacy")
        stack.enter_context(
            OrdinaryClients(addresses, "old", "legacy", rig.PASSWORD, outages=True, publish_seconds=0.5)
        )
        source = stack.enter_context(stock.stock_brokers(find_scripts(os.environ)))
        migration_rig.furnish(source)
        at_source = source.servers(migration_rig.VHOST, migration_rig.USER, migration_rig.PASSWORD)
        cluster.ask(2, "migrate", "--from", source.url, "--vhost", migration_rig.VHOST, "--yes")
        apps.declare("library")
        servers = Servers(Server(host, port, "setup", rig.PASSWORD, rig.VHOST) for host, port in addresses)
        publisher = stack.enter_context(Publisher(servers))
        deliveries = iter(stack.enter_context(Consumer("library", servers)))
        submitter = stack.enter_context(Tasks(tasks.database(cluster.demo.directory), by="test"))
        submitter.submit("chaos", str(20 * 60))  # it sleeps for so many seconds
        rig.work_normally(apps)

        began, checked = time.monotonic(), []
        for minute in range(MINUTES):
            while time.monotonic() < began + 60 * (minute + 1):
                migration_rig.fill(at_source, migration_rig.BULK, 10)
                publisher.publish("", "library", "order").result(60)
                next(deliveries).ack()
                submitter.submit("hello")
                time.sleep(3)
            checked.append(cluster.status(2)["unchecked"] == [])
            assert cluster.history("warning") == []
            if minute == RESTART_MINUTE:
                node.stop(cluster.demo, 1)
                cluster.start(1)
                cluster.await_members()
            elif minute == RESTART_MINUTE + 2:
                print(cluster.cli(2, "top").stdout)
                cluster.ask(2, "convert", "--all", "--vhost", "old", "--yes")
        assert all(rounds > 1 for rounds in apps.rounds.values())
        assert sum(checked) >= MINUTES - 2
        wait_until(lambda: cluster.status(2)["warnings"] == [], 10, "a report without warnings")
