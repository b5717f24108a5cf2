"""`restart-broker` holds the operation's record, and waits for the replicas that a queue needs."""

from dataclasses import replace

import pytest

from rmqcluster.broker.replicas import federation
from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.errors import CommandFailed
from rmqcluster.operate import broker_restart
from tests.cli.cli_bench import NODES, OPERATION_KEY
from tests.cli.cli_scenes import A, B, C, healthy

pytestmark = pytest.mark.redis
ALL = frozenset(NODES)
WHOLE = QueueFacts("/", "orders", QueueKind.QUORUM, leader=A, members=ALL, online=ALL, caught_up=ALL)
PAIR = frozenset({A, B})


def fake_brokers(bench, monkeypatch, queue=WHOLE, on_inspection=None, on_halt=None, survey=lambda: None):
    """Set up a healthy cluster with this queue, and return the list to which each halted node is added."""
    healthy(bench)
    for node in NODES:
        bench.write_heartbeat(node, operations=frozenset(OperationKind))
    ended = []

    def evaluate(node, expression, _seconds):
        if expression == broker_restart.HALT:
            assert bench.raw.exists(OPERATION_KEY)
            ended.append(node)
            bench.write_heartbeat(node, broker=BrokerPhase.DOWN)
            if on_halt:
                on_halt()
        elif expression == federation.SURVEY:
            return survey()
        elif on_inspection:
            on_inspection()
        return None

    monkeypatch.setattr(broker_restart, "evaluator", lambda *_: evaluate)
    monkeypatch.setattr(broker_restart.inspection, "parse", lambda *_: QueueReport((queue,), ALL, ALL))
    return ended


@pytest.mark.parametrize(
    ("queue", "is_ended"),
    [
        (WHOLE, True),
        (replace(WHOLE, caught_up=ALL - {C}), False),
        (replace(WHOLE, members=PAIR, online=PAIR, caught_up=PAIR), True),  # no waiting would help it
    ],
)
def test_a_broker_is_ended_under_the_record_unless_a_replica_has_to_catch_up(bench, run, monkeypatch, queue, is_ended):
    ended = fake_brokers(bench, monkeypatch, queue)
    plan_code, plan, _ = run("restart-broker", "b", "--plan")

    assert (plan_code, ended) == (0 if is_ended else 1, [])
    assert ("is needed by / orders" in plan) is not is_ended

    code, _, errors = run("restart-broker", "b", "--yes")

    assert (code, ended) == ((0, [B]) if is_ended else (1, []))
    assert ("is needed by / orders" in errors) is not is_ended
    assert not bench.raw.exists(OPERATION_KEY)


@pytest.mark.parametrize("is_named", [True, False])
def test_the_plan_names_federated_messages_that_would_be_left_behind(bench, run, monkeypatch, is_named):
    fake_brokers(bench, monkeypatch, survey=lambda: {"count": 1, "cluster_name": B, "is_named": is_named})
    code, plan, _ = run("restart-broker", "b", "--plan")

    assert code == 0
    assert (f"the federation links on {B} would lose messages" in plan) is not is_named


def test_the_plan_says_so_if_the_federation_links_cannot_be_read(bench, run, monkeypatch):
    def hang():
        raise CommandFailed("no answer")

    fake_brokers(bench, monkeypatch, survey=hang)
    code, plan, _ = run("restart-broker", "b", "--plan")

    assert (code, "could not be read" in plan) == (0, True)


def test_a_member_lost_during_the_inspection_prevents_the_restart(bench, run, monkeypatch):
    def lose_c():
        assert bench.raw.exists(OPERATION_KEY)
        bench.lose(C)

    ended = fake_brokers(bench, monkeypatch, on_inspection=lose_c)
    code, _, errors = run("restart-broker", "b", "--yes")

    assert (code, ended) == (1, [])
    assert "one member at a time" in errors


@pytest.mark.parametrize("is_silent", [True, False])
def test_a_silent_supervisor_or_a_stopping_broker_is_no_exit(bench, run, monkeypatch, is_silent):
    def on_halt():
        bench.write_heartbeat(B, broker=BrokerPhase.STOPPING)
        if is_silent:
            bench.lose(B)

    fake_brokers(bench, monkeypatch, on_halt=on_halt)
    monkeypatch.setattr(broker_restart, "ANSWER_SECONDS", 0.0)
    code, output, errors = run("restart-broker", "b", "--yes")

    assert (code != 0, output) == (True, "")
    assert "has not reported its exit" in errors
