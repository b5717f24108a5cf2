"""A replica is rebuilt on the oldest RabbitMQ that can do it."""

import json
import os

import pytest

from rmqcluster.cluster.core.model import Purpose
from rmqcluster.cluster.core.queues.parts import DownPart, PartKind, PartState
from rmqcluster.cluster.core.records import Boot
from rmqcluster.deploy.demo import rabbitmq
from tests.support.broker_rig import rigs
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow]

QUEUE = {"vhost": "shop", "name": "orders", "durable": True, "auto_delete": False}


def test_a_replica_is_rebuilt_on_3_13(monkeypatch):
    monkeypatch.setenv("PATH", rabbitmq.choose("3.13", print).first_on_path(os.environ)["PATH"])
    definitions = {"vhosts": [{"name": "shop"}], "queues": [QUEUE | {"arguments": {"x-queue-type": "quorum"}}]}
    with rigs(3) as [first, *others]:
        first.start_ready()
        for joiner in others:
            joiner.start_ready(Boot(Purpose.JOIN, "c1", target=first.settings.node))
        first.ctl.import_definitions(json.dumps(definitions).encode())

        def is_whole():
            return [len(queue.caught_up) for queue in first.ctl.replicas.queues().queues] == [3]

        wait_until(is_whole, PATIENCE_SECONDS, "the queue has three replicas")
        replica = DownPart(others[0].settings.node, PartKind.REPLICA, PartState.STOPPED, "shop", "orders")

        assert os.listdir(first.ctl.repairs.rebuild_replica(replica))
        wait_until(is_whole, PATIENCE_SECONDS, "the new replica catches up")
