"""`restart-broker` holds the operation's record, and waits for the replicas that a queue needs."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.operate import broker_restart
from tests.cli.cli_bench import NODES, OPERATION_KEY
from tests.cli.cli_scenes import A, B, C, healthy

pytestmark = pytest.mark.redis
ALL = frozenset(NODES)
WHOLE = QueueFacts("/", "orders", QueueKind.QUORUM, leader=A, members=ALL, online=ALL, caught_up=ALL)
PAIR = frozenset({A, B})


@pytest.mark.parametrize(
    ("queue", "is_ended"),
    [
        (WHOLE, True),
        (replace(WHOLE, caught_up=ALL - {C}), False),
        (replace(WHOLE, members=PAIR, online=PAIR, caught_up=PAIR), True),  # no waiting would help it
    ],
)
def test_a_broker_is_ended_under_the_record_unless_a_replica_has_to_catch_up(bench, run, monkeypatch, queue, is_ended):
    healthy(bench)
    for node in NODES:
        bench.write_heartbeat(node, operations=frozenset(OperationKind))
    ended = []

    def evaluate(node, expression, _seconds):
        assert bench.raw.exists(OPERATION_KEY)
        if expression == broker_restart.HALT:
            ended.append(node)
            bench.write_heartbeat(node, broker=BrokerPhase.DOWN)

    monkeypatch.setattr(broker_restart, "evaluator", lambda *_: evaluate)
    monkeypatch.setattr(broker_restart.inspection, "parse", lambda *_: QueueReport((queue,), ALL, ALL))
    code, _, errors = run("restart-broker", "b", "--yes")

    assert (code, ended) == ((0, [B]) if is_ended else (1, []))
    assert ("is needed by / orders" in errors) is not is_ended
    assert not bench.raw.exists(OPERATION_KEY)
