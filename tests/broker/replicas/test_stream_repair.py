"""When the stream coordinator is asked, and when moving its leader counts as a success."""

from dataclasses import dataclass

import pytest

from rmqcluster.broker.replicas import inspection
from rmqcluster.broker.replicas.commands import Replicas
from rmqcluster.cluster.core.queues.facts import STUCK_SECONDS
from rmqcluster.errors import CommandFailed

A, B, C = NODES = ("rabbit@a", "rabbit@b", "rabbit@c")


@dataclass
class Broker:
    """Has one stream, whose replica on C the coordinator has lost track of."""

    online: tuple[str, ...] = (A, B)
    running: tuple[str, ...] = NODES
    lost_actions: object = (("/", "log", C, 7),)
    agrees: bool = True
    online_after_move: tuple[str, ...] = NODES
    questions: int = 0
    now: float = 0.0

    def read_json(self, expression, *, deadline_seconds):
        if expression != inspection.EXPRESSION:
            self.questions += 1
            return self.lost_actions
        replicas = [list(NODES), list(self.online), list(self.online)]
        row = ["/", "log", "stream", True, A, *replicas, None, False, 0, 0, None, False, [], {}]
        nodes = {"members": list(NODES), "running": list(self.running), "drained": []}
        return {**nodes, "room": [], "provisioned": ["", []], "queues": [row]}

    def eval_json(self, expression, *, deadline_seconds):
        self.online = self.online_after_move
        self.lost_actions = ()
        return self.agrees

    def sleep(self, seconds):
        self.now += seconds


def inspected_twice(broker):
    replicas = Replicas(broker, A, 3, sleep=broker.sleep, monotonic=lambda: broker.now)
    replicas.queues()
    broker.sleep(STUCK_SECONDS)
    return replicas, replicas.queues()


@pytest.mark.parametrize("broker", [Broker(online=NODES), Broker(running=(A, B))], ids=["at rest", "member down"])
def test_the_coordinator_is_not_asked_without_a_symptom(broker):
    inspected_twice(broker)
    assert broker.questions == 0


@pytest.mark.parametrize("answer", [None, "busy", [["/", "log", C]]])
def test_an_unreadable_coordinator_stays_unknown(answer):
    _, report = inspected_twice(Broker(lost_actions=answer))
    assert report.queues[0].lost_actions is None
    assert not report.queues[0].untracked


def test_a_repair_succeeds_when_the_replica_runs():
    replicas, report = inspected_twice(Broker())
    replicas.repair_streams(report)
    assert C in replicas.queues().queues[0].online


@pytest.mark.parametrize(
    ("broker", "reason"),
    [(Broker(agrees=False), "no other member"), (Broker(online_after_move=(A, B)), "did not bring back")],
)
def test_a_repair_fails_unless_it_helps(broker, reason):
    replicas, report = inspected_twice(broker)
    with pytest.raises(CommandFailed, match=reason):
        replicas.repair_streams(report)
