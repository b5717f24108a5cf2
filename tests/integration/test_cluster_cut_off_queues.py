"""A member that is cut off keeps the messages in its transient queues, unless a client needs one of them."""

import time
from contextlib import closing, suppress

import pytest
from pika.exceptions import ChannelClosedByBroker, ConnectionClosedByBroker, NackError

from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.versions import can_run_janitor
from tests.support.clusters.netcluster import NetCluster
from tests.support.clusters.network import why_impossible
from tests.support.common import PATIENCE_SECONDS, series_with_khepri, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600), pytest.mark.proves("C2", "C3")]

HERE = {"x-queue-leader-locator": "client-local"}
KEPT = {"idle", "idle_bound", "published_to"}
NEEDED = {"declared", "declared_durable", "consumed", "subscribed", "fanned_out"}
BODIES = [b"%d" % number for number in range(100)]


@pytest.fixture
def members():
    if reason := why_impossible():
        pytest.skip(reason)
    with closing(NetCluster(series=series_with_khepri())) as cluster:
        if not can_run_janitor(find_scripts(cluster.environment(1)).version):
            pytest.skip("this RabbitMQ removes them itself")
        cluster.form()
        settings = "lists:usort(erpc:multicall([node() | nodes()], rmqcluster_janitor, removes_unreachable, []))."
        wait_until(lambda: evaluate(cluster, settings) == "[{ok,true}]", PATIENCE_SECONDS, "the janitors")
        yield cluster


def evaluate(cluster, expression):
    return cluster.ctl(2, "--longnames", "eval", expression).strip()


def left_on_first(cluster):
    """Return the names of the queues that the majority records on member 1."""
    queues = f"rmqcluster_janitor:select_queues('{cluster.name(1)}', '$_')"
    listing = f'[N || Q <- {queues}, {{_, _, _, <<"cut.", N/binary>>}} <- [amqqueue:get_name(Q)]].'
    return set(evaluate(cluster, listing).split('"')[1::2])


def printed(cluster, command):
    return " ".join(cluster.cli(2, command).stdout.split())


def fill(channel):
    for name in KEPT | NEEDED:
        channel.queue_declare(f"cut.{name}", arguments=HERE)
        for body in BODIES:
            channel.basic_publish("", f"cut.{name}", body)
    channel.queue_bind("cut.idle_bound", "amq.direct")
    channel.queue_bind("cut.fanned_out", "amq.fanout")


def is_confirmed(channel, exchange, key):
    with suppress(NackError):
        channel.basic_publish(exchange, key, b"meanwhile")
        return True
    return False


def declares_durable(cluster):
    """The first declaration is refused, as it would be if the transient queue ran."""
    with suppress(ChannelClosedByBroker), cluster.channel(3) as channel:
        channel.queue_declare("cut.declared_durable", durable=True)
        return True
    return False


def use_the_needed_queues(cluster):
    with cluster.channel(3) as channel:
        began = time.monotonic()
        assert channel.queue_declare("cut.declared", arguments=HERE).method.message_count == 0
        print(f"declared after {time.monotonic() - began:.1f} s")
        channel.queue_declare("cut.subscribed", arguments=HERE)
        channel.basic_publish("", "cut.declared", b"new")
        wait_until(lambda: is_confirmed(channel, "amq.fanout", ""), PATIENCE_SECONDS, "the exchange takes messages")
        with pytest.raises(ChannelClosedByBroker, match="no queue"):
            channel.basic_consume("cut.consumed", print)
    wait_until(lambda: declares_durable(cluster), PATIENCE_SECONDS, "the name is free for a durable queue")


def take_all(channel, name):
    return list(iter(lambda: channel.basic_get(f"cut.{name}", auto_ack=True)[2], None))


def test_a_cut_costs_only_the_queues_that_clients_need_meanwhile(members):
    with members.channel(1) as channel:
        fill(channel)
    with members.channel(2) as subscriber:
        subscriber.basic_consume("cut.subscribed", lambda *_: None)
        members.isolate(1)
        with pytest.raises(ConnectionClosedByBroker, match="declare again"):
            subscriber.connection.sleep(PATIENCE_SECONDS)
    assert left_on_first(members) == KEPT | NEEDED
    wait_until(lambda: "keeps 8 of the transient" in printed(members, "history"), PATIENCE_SECONDS, "the history")
    assert "left behind" not in printed(members, "status")

    use_the_needed_queues(members)
    for number in (2, 3):
        with members.channel(number) as channel:
            assert not is_confirmed(channel, "", "cut.published_to")
    blocked = "BLOCKED are clients of /fog cut.published_to"
    wait_until(lambda: blocked in printed(members, "status"), PATIENCE_SECONDS, "status names the refusing queue")
    assert left_on_first(members) == KEPT

    members.heal()
    wait_until(lambda: "ended 5 of its" in printed(members, "history"), PATIENCE_SECONDS, "the old queues end")
    for number, name in enumerate(sorted(KEPT), 1):
        with members.channel(number) as channel:
            assert take_all(channel, name) == BODIES
    with members.channel(1) as channel:
        channel.basic_publish("amq.direct", "cut.idle_bound", b"after")
        assert take_all(channel, "idle_bound") == [b"after"]
        assert take_all(channel, "declared") == [b"new"]
