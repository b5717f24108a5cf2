"""The plan of a conversion against a real broker: what it reads, and whether RabbitMQ agrees with its translation."""

import json

import pika
import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.http import ManagementClient, api_path
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.queues.delivery_limit import DELIVERY_LIMIT
from rmqcluster.cluster.core.versions import is_older
from tests.support.common import wait_until

pytestmark = pytest.mark.slow
VHOST = "hand made"
ODD = "ü (a|b).*"


@pytest.fixture
def member(make_cluster):
    cluster = make_cluster(1)
    if is_older(find_scripts(cluster.environment(1)).version, "3.13"):
        pytest.skip("conversions need RabbitMQ 3.13")
    cluster.form()
    return cluster


def test_rabbitmq_agrees_with_the_plan(member):
    node, password = member.demo.node(1), member.secret("admin")
    api = ManagementClient(f"127.0.0.1:{node.management_port}", "admin", Secret(password))
    api.send("PUT", api_path("vhosts", VHOST), {})
    login = pika.PlainCredentials("admin", password)
    connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", node.amqp_port, VHOST, login))
    channel = connection.channel()
    channel.confirm_delivery()
    lazy = {} if api.get("/api/overview")["rabbitmq_version"] >= "4.3" else {"x-queue-mode": "lazy"}
    declared = {"orders": {"x-message-ttl": 600_000, **lazy}, ODD: {"x-overflow": "reject-publish"}, "plain": {}}
    for name, arguments in (declared | {"shared": {}, "alone": {}}).items():
        channel.queue_declare(name, durable=True, arguments=arguments)
    channel.queue_declare("old", durable=True, arguments={"x-queue-type": "quorum"})
    channel.queue_declare("mine", exclusive=True)
    for _ in range(3):
        channel.basic_publish("", "orders", b"12345")
    channel.basic_publish("", "old", b"1234567")
    channel.basic_get("orders")
    channel.basic_consume("alone", print, exclusive=True)
    limited = connection.channel()
    limited.basic_qos(prefetch_count=5, global_qos=True)
    limited.basic_consume("shared", print)
    dead_letters = {"dead-letter-exchange": "dlx", "overflow": "drop-head"}
    policy = {"pattern": "^([[:lower:]]rders|old)|^ü", "apply-to": "classic_queues", "definition": dead_letters}
    api.send("PUT", api_path("policies", VHOST, "dlx"), policy)
    operator_policy = {"pattern": "^o", "apply-to": "queues", "definition": {"max-length": 50}}
    api.send("PUT", api_path("operator-policies", VHOST, "cap"), operator_policy)

    channel.queue_declare("cache.1", durable=True)
    api.send("PUT", api_path("global-parameters", "rmqcluster_classic"), {"value": {VHOST: ["cache.*"]}})

    plan = json.loads(member.ask(1, "convert", "--all", "--plan", "--json"))

    queues = {queue["name"]: queue for queue in plan["queues"]}
    assert (queues["orders"]["messages"], queues["orders"]["bytes"]) == (3, 15)
    stays = {(concern["queue"], concern["kind"]) for concern in plan["stays_classic"]}
    # From 4.3 on, RabbitMQ treats global QoS as a prefetch per consumer.
    assert stays == {
        ("cache.1", "marked"),
        ("alone", "exclusive_consumer"),
        *([("shared", "global_qos")] if lazy else []),
    }
    assert ("mine", "deleted") in {(concern["queue"], concern["kind"]) for concern in plan["caveats"]}
    [old] = json.loads(member.ask(1, "convert", "old", "--set", "x-max-length=9", "--plan", "--json"))["queues"]
    assert (old["messages"], old["arguments"]) == (1, {"x-queue-type": "quorum", "x-max-length": 9})

    for section in ("policies", "operator_policies"):
        for row in plan[section]:
            api.send("PUT", api_path(section.replace("_", "-"), VHOST, row["name"]), row)
    for vhost, kind in plan["pinned_defaults"].items():
        api.send("PUT", api_path("vhosts", vhost), {"default_queue_type": kind})
    member.ctl(1, "eval", "application:set_env(rabbit, quorum_relaxed_checks_on_redeclaration, true).")
    for name, arguments in declared.items():
        channel.queue_delete(name)
        channel.queue_declare(name, durable=True, arguments=queues[name]["arguments"])
        channel.queue_declare(name, durable=True, arguments=arguments)
    api.send("PUT", api_path("vhosts", VHOST), {"default_queue_type": "quorum"})
    for name, arguments in declared.items():
        channel.queue_declare(name, durable=True, arguments=arguments)
    connection.close()
    lifted = {"delivery-limit": DELIVERY_LIMIT}
    wanted = {
        "orders": dead_letters | {"max-length": 50} | lifted,
        ODD: {"dead-letter-exchange": "dlx"} | lifted,
        "plain": lifted,
        "old": {"max-length": 50} | lifted,
    }

    def effects():
        return {name: api.get(api_path("queues", VHOST, name)).get("effective_policy_definition") for name in wanted}

    wait_until(lambda: effects() == wanted, 30, "the policies have their old effect")
