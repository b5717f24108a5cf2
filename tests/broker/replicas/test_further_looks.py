"""How often the brokers are asked while queues come and go."""

from dataclasses import dataclass, field

from rmqcluster.broker.replicas.commands import Replicas
from rmqcluster.cluster.core.queues import facts as q

A, B, C = NODES = ["rabbit@a", "rabbit@b", "rabbit@c"]


def row(name, online=NODES):
    leader = A if online else None
    return ["/", name, "quorum", True, leader, NODES, online, online, None, False, 0, 0, None, False, [], {"ids": [1]}]


@dataclass
class Broker:
    """Each look finds the lasting queues, and three others that the next will not find."""

    lasting: list = field(default_factory=list)
    online: list = field(default_factory=list)  # of the others
    look_seconds: float = 0.0
    looks: int = 0
    now: float = 0.0

    def read_json(self, expression, *, deadline_seconds):
        self.looks += 1
        self.now += self.look_seconds
        queues = [*self.lasting, *(row(f"job-{self.looks}-{number}", self.online) for number in range(3))]
        nodes = {"members": NODES, "running": NODES, "drained": []}
        return {**nodes, "room": [], "provisioned": ["", []], "queues": queues}

    def eval_json(self, expression, *, deadline_seconds):
        return 0

    def sleep(self, seconds):
        self.now += seconds

    def replicas(self):
        return Replicas(self, A, 3, sleep=self.sleep, monotonic=lambda: self.now)


def test_queues_that_are_being_declared_cost_one_further_look():
    broker = Broker([row("work")])
    assert [queue.name for queue in broker.replicas().queues().queues] == ["work"]
    assert broker.looks == 2


def test_slow_brokers_get_fewer_looks_and_a_broken_queue_is_still_reported():
    broker = Broker([row("work", [])], look_seconds=12.0)
    assert [queue.name for queue in q.leaderless(broker.replicas().queues())] == ["work"]
    assert broker.looks == 2


def test_a_rebalance_ends_although_each_look_finds_new_leaders_on_one_member():
    broker = Broker(online=NODES)
    broker.replicas().rebalance()
    assert broker.looks == 2
