"""A simulated cluster that was made by hand, whose brokers have no supervisors yet."""

import math

from rmqcluster.cluster.core.model import BrokerPhase, Purpose
from rmqcluster.cluster.core.records import Boot
from tests.sim.brokers import Db
from tests.sim.faults import Options
from tests.sim.process import SimProcess
from tests.sim.world import World

BY_HAND = "the operator's own accounts"


class Stock(SimProcess):
    """A broker without a supervisor."""

    def _turn(self):
        if self.broker.phase is BrokerPhase.DOWN:
            self.broker.start(Boot(Purpose.DATA))
        return math.inf

    def _store_step(self):
        return math.inf

    _probe_step = _store_step


def wait(world, seconds):
    world.kernel.run_until(world.kernel.now + seconds)


def hand_made(seed):
    """Its queue `q0` has fewer replicas than rmqcluster would give it."""
    world = World(seed, Options(commands_fail=False, version="4.3.6"))
    world.checker.status.shows = lambda *_: None  # it takes a missing replica or supervisor for a fault
    cluster = world.new_cluster("uid0")
    world.checker.committed.append(cluster.uid)
    for node in world.names:
        world.disks[node].db = cluster.members[node] = Db(node, cluster)
        world.processes[node] = Stock(world, node, world.disks[node], f"stock {node}")
    wait(world, 10.0)
    world.queues.declare(cluster, world.names[0])
    cluster.queues["q0"].voters.discard(world.names[2])
    cluster.stamp = BY_HAND
    return world, cluster
