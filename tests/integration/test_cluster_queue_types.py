"""What clients get where quorum is the default type, if they name no type or use global QoS."""

import json
from contextlib import contextmanager

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker

from rmqcluster.cluster.core.versions import is_older
from rmqcluster.deploy.demo import setups
from tests.support.common import PATIENCE_SECONDS, wait_until

VHOST = "types"
NEIGHBOUR = "types_eu"
CLASSIC_BEFORE_4_3 = {"expiring": {"x-expires": 600_000}, "few priorities": {"x-max-priority": 27}}
CLASSIC_FROM_4_3 = {"bytes": {"x-max-length-bytes": 1000}}
SPECIAL = {
    "priority": {"x-max-priority": 28},
    "lazy": {"x-queue-mode": "lazy"},
    "versioned": {"x-queue-version": 2},
    "overflowing": {"x-max-length": 5, "x-overflow": "reject-publish-dlx"},
    "refusing": {"x-max-length": 5, "x-overflow": "reject-publish"},
}
ORDINARY = {
    "plain": {},
    "limited": {"x-max-length": 5, "x-message-ttl": 60_000, "x-unknown": "yes"},
    "refusing bytes": {"x-max-length-bytes": 100_000_000, "x-overflow": "reject-publish"},
    "dead letters": {"x-dead-letter-exchange": "dead"},
    "meant as quorum": {"x-expires": 600_000, "x-delivery-limit": 3},
    "named quorum": {"x-expires": 600_000, "x-queue-type": "quorum"},
}


def add_vhost(cluster, name, *options):
    cluster.ctl(1, "add_vhost", name, *options)
    cluster.ctl(1, "set_permissions", "--vhost", name, "app1", ".*", ".*", ".*")
    cluster.ctl(1, "set_permissions", "--vhost", name, "admin", ".*", ".*", ".*")


@pytest.fixture
def safe(formed):
    """The shared cluster, with a vhost whose default is quorum."""
    formed.heal()
    add_vhost(formed, VHOST, "--default-queue-type", "quorum")
    yield formed
    formed.ctl(1, "delete_vhost", VHOST)


@contextmanager
def channel_of(cluster, number=1, vhost=VHOST):
    login = pika.PlainCredentials("app1", cluster.secret("application"))
    address = pika.ConnectionParameters("127.0.0.1", cluster.demo.node(number).amqp_port, vhost, login)
    with pika.BlockingConnection(address) as connection:
        yield connection.channel()


def types_in(cluster, vhost=VHOST):
    _, rows = cluster.api(1, f"/api/queues/{vhost}?disable_stats=true")
    return {row["name"]: row["type"] for row in rows}


def test_a_declaration_without_a_type_gets_one_that_works_through_every_member(safe):
    with channel_of(safe) as first, channel_of(safe, 2) as second, channel_of(safe, 3) as third:
        for name, arguments in (SPECIAL | ORDINARY | CLASSIC_BEFORE_4_3 | CLASSIC_FROM_4_3).items():
            for channel in (first, second, third):
                channel.queue_declare(name, durable=True, arguments=arguments)
        for name in ("classic", "stream"):
            first.queue_declare(name, durable=True, arguments={"x-queue-type": name})
            for channel in (second, third, first):
                channel.queue_declare(name, durable=True)
        generated = first.queue_declare("", durable=True).method.queue
        first.queue_declare("transient")
        first.queue_declare("exclusive", durable=True, exclusive=True)
        first.queue_declare("auto-delete", durable=True, auto_delete=True)
        classic = [*SPECIAL, "classic", generated, "transient", "exclusive", "auto-delete"]
        expected = dict.fromkeys(classic, "classic") | dict.fromkeys(ORDINARY, "quorum") | {"stream": "stream"}
        is_old = is_older(safe.api(1, "/api/overview")[1]["rabbitmq_version"], "4.3")
        expected |= dict.fromkeys(CLASSIC_BEFORE_4_3, "classic" if is_old else "quorum")
        expected |= dict.fromkeys(CLASSIC_FROM_4_3, "quorum" if is_old else "classic")
        assert types_in(safe) == expected
        with pytest.raises(ChannelClosedByBroker, match="inequivalent arg 'x-queue-type'"):
            first.queue_declare("classic", durable=True, arguments={"x-queue-type": "quorum"})
        with pytest.raises(ChannelClosedByBroker, match="inequivalent arg 'x-max-priority'"):
            second.queue_declare("priority", durable=True)


@pytest.mark.ci
def test_a_change_of_global_qos_reaches_the_consumer_of_a_quorum_queue(safe):
    with channel_of(safe, 2) as channel, channel_of(safe) as observer:
        observer.confirm_delivery()
        observer.queue_declare("tasks", durable=True)
        for number in range(10):
            observer.basic_publish("", "tasks", b"%d" % number)
        channel.queue_declare("tasks", durable=True)
        received = []

        def await_only(count):
            def has_arrived():
                channel.connection.process_data_events(0.05)
                return len(received) >= count

            wait_until(has_arrived, PATIENCE_SECONDS, f"{count} messages have arrived")
            assert observer.queue_declare("tasks", passive=True).method.message_count == 10 - count

        channel.basic_qos(prefetch_count=2, global_qos=True)
        channel.basic_consume("tasks", lambda _, delivery, __, body: received.append((body, delivery.redelivered)))
        await_only(2)
        channel.basic_qos(prefetch_count=5, global_qos=True)
        await_only(5)
        channel.basic_qos(prefetch_count=2, global_qos=True)
        channel.basic_ack(5, multiple=True)
        await_only(7)
        assert received == [(b"%d" % number, False) for number in range(7)]
        assert observer.queue_declare("tasks", passive=True).method.consumer_count == 1


@pytest.fixture
def alone(make_cluster, monkeypatch):
    """One member with `all` and the sharding plugin, and a vhost that was made by hand."""
    monkeypatch.setattr(setups, "DEFAULT_PLUGINS", "[rabbitmq_management,rabbitmq_sharding].\n")
    cluster = make_cluster(1, {"RMQCLUSTER_QUORUM_VHOSTS": "all"})
    cluster.form()
    add_vhost(cluster, VHOST)
    return cluster


def await_warning(cluster, words):
    wait_until(lambda: words in " ".join(cluster.cli(1, "status").stdout.split()), PATIENCE_SECONDS, words)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_types_are_chosen_beside_sharding_after_a_restart_and_within_the_memory(alone):
    add_vhost(alone, NEIGHBOUR)
    with channel_of(alone) as channel, channel_of(alone, vhost=NEIGHBOUR) as neighbour:
        channel.queue_declare("eu_orders", durable=True)
        neighbour.queue_declare("orders", durable=True)
    assert (types_in(alone), types_in(alone, NEIGHBOUR)) == ({"eu_orders": "quorum"}, {"orders": "classic"})

    assert "rabbit_sharding_interceptor" in alone.ctl(1, "eval", "rabbit_registry:lookup_all(channel_interceptor).")
    alone.ctl(1, "eval", "rabbit:stop(), rabbit:start().")
    with channel_of(alone) as channel:
        channel.queue_declare("priority", durable=True, arguments=SPECIAL["priority"])

    alone.ctl(1, "set_vm_memory_high_watermark", "absolute", "100MiB")
    with channel_of(alone) as channel:
        for number in range(100):
            channel.queue_declare(f"many.{number}", durable=True)
            if number == 80:
                channel.queue_declare("expiring", durable=True, arguments=CLASSIC_BEFORE_4_3["expiring"])
    alone.ctl(1, "set_vm_memory_high_watermark", "0.6")
    with channel_of(alone) as channel:
        channel.queue_declare("many.99", durable=True)
        channel.queue_declare("later", durable=True)
    types = types_in(alone)
    assert (types["many.0"], types["many.99"], types["later"]) == ("quorum", "classic", "quorum")
    assert (types["expiring"], types["many.81"]) == ("classic", "quorum")
    await_warning(alone, "classic, because no more quorum queues fitted")

    alone.ctl(1, "eval", "code:delete(rmqcluster_prefetch).")
    with channel_of(alone) as channel:
        channel.basic_qos(prefetch_count=1, global_qos=True)
    wait_until(lambda: alone.logged(1, "leaves a client's basic.qos as it is"), PATIENCE_SECONDS, "it logs its failure")

    alone.ctl(1, "eval", 'rabbit_registry:unregister(channel_interceptor, <<"rmqcluster_queue_types">>).')
    await_warning(alone, "does not choose the types of queues on")
    assert json.loads(alone.cli(1, "status", "--json").stdout)["verdict"] == "healthy"
