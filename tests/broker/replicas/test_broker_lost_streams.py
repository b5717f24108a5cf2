"""Real brokers: what becomes of streams when the last of three members continues alone."""

import os
import signal

import pytest

from rmqcluster.broker.erlang import as_json, json_call
from rmqcluster.cluster.core.model import BrokerPhase, Purpose
from rmqcluster.cluster.core.queues.facts import all_caught_up
from rmqcluster.cluster.core.records import Boot
from rmqcluster.errors import CommandFailed
from tests.broker.replicas.upkeep_rig import USER, channel, declare
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow]
LED_BY_SURVIVOR = [f"here{number}" for number in range(2)]
LED_BY_LOST = [f"there{number}" for number in range(2)]
KEPT = [*LED_BY_SURVIVOR, *LED_BY_LOST]
DELETE_OWN_REPLICA = '(fun(Name) -> ok = rabbit_stream_queue:delete_replica(<<"/fog">>, Name, node()), null end)'


def form(survivor, others):
    survivor.start_ready()
    for joiner in others:
        joiner.start(Boot(Purpose.JOIN, "c1", target=survivor.settings.node))
    for joiner in others:
        joiner.until(BrokerPhase.READY)
    survivor.ctl.run("rabbitmqctl", "eval", USER, deadline_seconds=PATIENCE_SECONDS)
    for leader, names in ((survivor, LED_BY_SURVIVOR), (others[0], [*LED_BY_LOST, "stranded"])):
        with channel(leader) as client:
            for name in names:
                declare(client, name, "stream", {"x-queue-leader-locator": "client-local"})
                client.basic_publish("", name, b"before")
    survivor.ctl.eval_json(json_call(DELETE_OWN_REPLICA, as_json("stranded")))

    def is_in_place():
        report = survivor.ctl.replicas.queues()
        return all_caught_up(report, report.running) and any(len(queue.members) == 2 for queue in report.queues)

    wait_until(is_in_place, PATIENCE_SECONDS, "the replicas are in place")


def is_released(survivor):
    survivor.turn()
    try:
        survivor.ctl.recovery.release()
    except CommandFailed:
        return False
    return True


def first_two(client, name):
    client.basic_qos(prefetch_count=2)
    deliveries = client.consume(name, arguments={"x-stream-offset": "first"}, inactivity_timeout=PATIENCE_SECONDS)
    return [next(deliveries)[2], next(deliveries)[2]]


def test_a_stream_goes_on_with_its_last_replica_or_is_deleted():
    with rigs(3) as [survivor, *others]:
        form(survivor, others)
        for rig in (survivor, *others):
            os.kill(rig.process.pid, signal.SIGKILL)
        for rig in (survivor, *others):
            rig.until(BrokerPhase.DOWN)
        survivor.ctl.recovery.prepare_boot()
        survivor.start(Boot(Purpose.DATA, "c1"))
        wait_until(lambda: is_released(survivor), PATIENCE_SECONDS, "the broker goes on alone")
        survivor.until(BrokerPhase.READY)

        survivor.ctl.recovery.settle(frozenset(rig.settings.node for rig in others))

        def streams():
            return {queue.name: (queue.leader, queue.members) for queue in survivor.ctl.replicas.queues().queues}

        assert "stranded" not in streams()
        alone = dict.fromkeys(KEPT, (survivor.settings.node, {survivor.settings.node}))
        wait_until(lambda: streams() == alone, PATIENCE_SECONDS, "the survivor leads every stream")
        for name in KEPT:
            with channel(survivor) as client:
                client.basic_publish("", name, b"after")
                assert first_two(client, name) == [b"before", b"after"]
        with channel(survivor) as client:
            declare(client, "stranded", "stream")
            client.basic_publish("", "stranded", b"")
