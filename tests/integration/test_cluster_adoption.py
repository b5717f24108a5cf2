"""A cluster that was made by hand comes under rmqcluster, and leaves again."""

import json
import threading
import urllib.request
from contextlib import contextmanager

import pika
import pytest

from rmqcluster.client.ledger import Ledger
from tests.integration.hand_made import BOOT_SECONDS, OWNER, PASSWORD, USER, HandMade
from tests.support.clusters.cluster import HOST, PERSISTENT, drain
from tests.support.common import PATIENCE_SECONDS, never, wait_until
from tests.support.drivers.traffic import SPARSE_SECONDS

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
MEMBERS, MASTER = "rabbitmq:cluster:members", "rabbitmq:cluster:master"
QUEUES = {"plain": {}, "mirrored": {}, "targeted": {"x-queue-type": "quorum", "x-quorum-initial-group-size": 1}}


@contextmanager
def channel_of(cluster, number):
    login = pika.PlainCredentials(USER, PASSWORD)
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, cluster.demo.node(number).amqp_port, "/", login)) as c:
        yield c.channel()


def furnish(cluster, stock):
    policies = {"mirrored": {"ha-mode": "all", "ha-sync-mode": "automatic"}, "targeted": {"target-group-size": 3}}
    stock.define(policies=[{"vhost": "/", "name": n, "pattern": n, "definition": d} for n, d in policies.items()])
    with channel_of(cluster, 1) as channel:
        channel.confirm_delivery()
        for name, arguments in QUEUES.items():
            channel.queue_declare(name, durable=True, arguments=arguments)
            channel.basic_publish("", name, name.encode(), PERSISTENT)
        channel.queue_declare("short", durable=True, arguments={"x-queue-type": "quorum"})
    cluster.ctl(1, "delete_member", "short", cluster.name(3), tool="rabbitmq-queues")


def replicas(cluster):
    rows = json.loads(cluster.ctl(1, "list_queues", "name", "members", "--formatter", "json"))
    return {row["name"]: len(row["members"]) for row in rows if row["name"] in ("short", "targeted")}


@contextmanager
def scripts_of(cluster, unconverted):
    """What a shell script beside each unconverted broker keeps in Redis, some of it in other types and for ever."""
    ended = threading.Event()

    def refresh():
        with cluster.redis() as client:
            while not ended.wait(0.7):
                for name in map(cluster.name, tuple(unconverted)):
                    client.sadd(MEMBERS, name)
                    client.set(MASTER, name)
                    client.set(f"rabbitmq:node:{name}:heartbeat", "alive")

    with cluster.redis() as client:
        client.sadd(MEMBERS, "rabbit@gone", "a host")
        client.hset(f"rabbitmq:node:{cluster.name(3)}:heartbeat", "at", 1)
    thread = threading.Thread(target=refresh)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def check_plan(cluster):
    plan = json.loads(cluster.ask(2, "adopt", "--plan", "--json", "--node", cluster.name(1)))
    found = {(one["section"], one["action"], one["name"]): one["detail"] for one in plan["differences"]}
    assert list(plan["members"]) == [cluster.name(number) for number in cluster.numbers]
    assert "password is replaced" in found["accounts", "change", OWNER]
    assert found["replicas", "change", "/ short"] == "2 -> 3"
    assert found["settings", "change", "cluster_partition_handling"] == "ignore -> pause_minority"
    assert {("accounts", "delete", "guest"), ("accounts", "create", "admin"), ("vhosts", "create", "/fog")} < set(found)
    assert {("classic_queues", "check", "/ plain"), ("mirrored_queues", "check", "/ mirrored")} < set(found)
    assert not any(name == USER for _, _, name in found)


def convert(cluster, stock, number, converted):
    stock.stop(number)
    cluster.start(number)
    done = cluster.cli(number, "wait", "--whole", "--nodes", str(converted), "--timeout", "80")
    status = cluster.cli(number, "status").stdout
    assert done.returncode == 0, done.stderr
    assert "ADOPTION PENDING" in status
    with urllib.request.urlopen(f"http://{HOST}:{cluster.demo.node(number).http_port}/readyz", timeout=10) as ready:
        assert ready.status == 200


def test_a_hand_made_cluster_is_adopted_unharmed_and_leaves_with_its_messages(make_cluster):
    cluster = make_cluster(3, series="3.13")
    stock, unconverted = HandMade(cluster), [1, 2]
    stock.form()
    furnish(cluster, stock)
    ledger = Ledger(stock.servers(), queues=2, publishers=1, between_seconds=SPARSE_SECONDS)
    ledger.declare()
    before = stock.definitions(1)
    check_plan(cluster)  # Redis does not run yet
    cluster.redis_start()
    beside = cluster.cli(3, "entrypoint")
    assert (beside.returncode, "Stop it before" in beside.stdout + beside.stderr) == (76, True)
    ledger.start()
    try:
        with scripts_of(cluster, unconverted):
            convert(cluster, stock, 3, 1)
            assert cluster.cli(3, "wait", "--whole", "--timeout", "30").returncode == 0
            assert "convert or start all members first" in cluster.cli(3, "adopt", "--yes").stderr
            assert not cluster.history("SetMaster")
            for converted, number in ((2, 2), (3, 1)):
                unconverted.remove(number)
                convert(cluster, stock, number, converted)
        with cluster.redis() as client:
            client.flushall()
        cluster.ask(1, "wait", "--whole", "--timeout", "60")
        assert "not adopted yet" in cluster.asked(1, "rebalance", "--yes").stderr
        assert cluster.cli(1, "adopt", answer="n\n").returncode == 1
        never(lambda: bool(cluster.history("provision")), 5, "nothing is provisioned without consent")
        assert stock.definitions(1) == before
        assert replicas(cluster) == {"short": 2, "targeted": 1}

        cluster.ask(2, "adopt", "--yes")
        cluster.await_members(seconds=BOOT_SECONDS)
        cluster.ask(1, "wait", "--whole", "--timeout", "80")
        users = {json.loads(row)["name"] for row in stock.definitions(1)["users"]}
        assert {"admin", USER} <= users - {"guest"} == users
        assert replicas(cluster)["short"] == 3
        assert not any(cluster.marker(number)["adopting"] for number in cluster.numbers)
        assert {"short", "targeted"} <= {row["name"] for row in json.loads(cluster.ask(1, "queues", "--json"))}
        assert "nothing to do" in cluster.ask(3, "adopt")

        for number in (2, 3):  # RabbitMQ's check waits for ever on a queue with one replica
            cluster.ctl(1, "grow", cluster.name(number), "all", "--queue-pattern", "targeted", tool="rabbitmq-queues")
        for number in cluster.numbers:
            cluster.ctl(number, "await_online_quorum_plus_one", tool="rabbitmq-upgrade")
            cluster.terminate(number)
            assert cluster.exit_code(number) == 0
            stock.start(number)
        confirmed = ledger.confirmed()
        wait_until(lambda: ledger.confirmed() > confirmed + 20, PATIENCE_SECONDS, "the stock brokers confirm")
    finally:
        ledger.stop()

    summary = ledger.drain()
    print(summary)
    assert summary.is_clean
    with channel_of(cluster, 2) as channel:
        assert {name: drain(channel, name) for name in QUEUES} == {name: [name.encode()] for name in QUEUES}
