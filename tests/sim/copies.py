"""Copies of large replicas, which take time or hang, and the schedules in which a member has to receive some.

A new replica votes at once, as on RabbitMQ 3.10, but has no log until its copy is complete.
"""

import random
from dataclasses import replace
from typing import TYPE_CHECKING

from tests.sim.faults import FORMED_SECONDS, Fault, Options, draw
from tests.sim.kernel import Violation

if TYPE_CHECKING:
    from tests.sim.brokers import Cluster
    from tests.sim.queues import SimQueue
    from tests.sim.world import World

COPYING_SEEDS = range(1047, 2**62, 100)
LARGE_QUEUES = ("q0", "q1")
LARGE_BYTES = 2**31


class Copies:
    def __init__(self, world: "World") -> None:
        self._world = world
        self.hang_until = 0.0
        self.advanced_at = 0.0
        self._begun_since_healing: set[tuple[str, str]] = set()

    def begin(self, queue: "SimQueue", node: str) -> None:
        if not self._world.options.copy_seconds or not queue.size_bytes:
            return
        if self._world.healing and (queue.name, node) in self._begun_since_healing:
            raise Violation("V2", f"the copy of {queue.name} to {node} begins again without a fault")
        if self._world.healing:
            self._begun_since_healing.add((queue.name, node))
        queue.lacking_bytes[node] = queue.size_bytes

    def allow_again(self) -> None:
        """A fault strikes after the healing, so every copy may begin once more."""
        self._begun_since_healing.clear()

    def advance(self, cluster: "Cluster", seconds: float) -> None:
        """All copies share one link, over which the large queues take `copy_seconds`."""
        world = self._world
        if world.kernel.now < self.hang_until and not world.healing:
            return
        flowing = [
            (queue, node)
            for queue in cluster.queues.values()
            for node in queue.lacking_bytes
            if queue.leader is not None and node in world.queues.online(cluster, queue, queue.leader)
        ]
        for queue, node in flowing:
            share = seconds / world.options.copy_seconds / len(flowing)
            queue.lacking_bytes[node] -= round(share * len(LARGE_QUEUES) * LARGE_BYTES)
            self.advanced_at = world.kernel.now
            if queue.lacking_bytes[node] <= 0:
                del queue.lacking_bytes[node]


def draw_copying(seed: int) -> Options:
    """A member is wiped. The seed's usual faults strike during its copies, which hang in half of the schedules."""
    r = random.Random(f"copies {seed}")
    options = draw(seed)
    size = max(3, options.size)
    copy_seconds = r.choice((400.0, 400.0, 1500.0, 3600.0))
    wiped_at = 2 * FORMED_SECONDS
    delay = wiped_at + r.uniform(0.0, copy_seconds)
    faults = [replace(fault, at=fault.at + delay) for fault in options.faults]
    faults.append(Fault(wiped_at, "kill_wiped", r.randrange(size), 3.0, 1, False))
    if r.random() < 0.5:
        faults.append(Fault(r.uniform(wiped_at, delay), "copies_hang", 0, r.uniform(30.0, 900.0), 1, False))
    return replace(
        options,
        size=size,
        start_at=(0.0,) * size,
        safety_seconds=delay + options.safety_seconds,
        solo_queue=False,
        classic_queue=False,
        faults=tuple(faults),
        copy_seconds=copy_seconds,
    )
