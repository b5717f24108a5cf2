"""Promises about queues: nothing confirmed is lost (S8), targets are kept, and at the end all is whole (L2)."""

from collections import Counter
from collections.abc import Collection
from typing import TYPE_CHECKING

from rmqcluster.cluster.core.queues.facts import QueueKind
from tests.sim.kernel import Violation
from tests.sim.queues import Log, SimQueue

if TYPE_CHECKING:
    from tests.sim.brokers import Cluster, SimDisk
    from tests.sim.world import World


class QueueChecker:
    def __init__(self, world: "World") -> None:
        self.world = world
        self._lost_generations: dict[str, int] = {}  # how new each disk had been when Redis last lost data
        self._unnoticed: dict[str, set[str]] = {}  # by old copy that nobody could tell: its witnesses, all down

    def flushed(self) -> None:
        """Redis has lost its data, or was restored."""
        for node, disk in self.world.disks.items():
            self._lost_generations[node] = max((disk.generation or 0, *self._remembered(node).values()))

    def boots(self, disk: "SimDisk") -> None:
        """Note the limit of S8: Redis has lost its record, and every member that has seen the newer disk is down."""
        self._unnoticed.pop(disk.node, None)
        if disk.db is None or not disk.db.old or disk.generation is None:
            return
        redis = self.world.state
        in_redis, _ = redis.values.get(redis.keys.generation(disk.node), (0, None))
        has_lost_record = in_redis <= disk.generation < self._lost_generations.get(disk.node, 0)
        witnesses = {node for node, generation in self._remembered(disk.node).items() if generation > disk.generation}
        running = {process.node for process in self.world.running()}
        if has_lost_record and witnesses and witnesses.isdisjoint(running):
            self._unnoticed[disk.node] = witnesses

    def returns(self, node: str) -> None:
        """The limit ends for each old copy of which this member is a witness."""
        self._unnoticed = {old: witnesses for old, witnesses in self._unnoticed.items() if node not in witnesses}

    def _remembered(self, node: str) -> dict[str, int]:
        """The generation of `node` that each member's disk has recorded."""
        markers = {name: disk.marker for name, disk in self.world.disks.items() if disk.marker is not None}
        return {name: dict(marker.generations).get(node, 0) for name, marker in markers.items()}

    def elected(self, queue: SimQueue, node: str, log: Log, voters: Collection[str]) -> None:
        if log < queue.confirmed and not queue.destroyed:
            if self._unnoticed.keys().isdisjoint(voters):
                lost = queue.confirmed[1] - log[1]
                raise Violation("S8", f"{node} leads {queue.name} without {lost} messages that were confirmed")
            queue.confirmed = queue.confirmed_before = log  # Only this loss is excused.
            self.world.kernel.log("queues", f"{queue.name} has lost messages to an old copy without a witness")

    def grown(self, cluster: "Cluster", queue: SimQueue, node: str) -> None:
        if self.world.queues.spare_bytes(cluster, node) < 0:
            raise Violation("S4", f"the replica of {queue.name} raises the disk alarm of {node}")
        target = queue.target(self.world.policy.replicas, len(cluster.members))
        if len(queue.voters) > max(target, 1):
            raise Violation("S4", f"{queue.name} got a replica on {node}: {len(queue.voters)}, its target is {target}")

    def unsettled(self, cluster: "Cluster", running: set[str]) -> str:
        """Which queue is not at its target, or where leaders are not spread; empty when all is well."""
        for queue in cluster.queues.values():
            problem = self._unsettled(cluster, queue, running)
            if problem:
                return f"{queue.name}: {problem}"
        return self._unbalanced(cluster, running)

    def _unsettled(self, cluster: "Cluster", queue: SimQueue, running: set[str]) -> str:
        here = queue.voters & running
        if not here:
            gone = queue.destroyed or not queue.voters & cluster.members.keys() or queue.voters.isdisjoint(running)
            return "" if gone else "its only replica is nowhere"
        if not queue.is_replicated:
            return ""
        if copying := sorted(running & queue.lacking_bytes.keys()):
            return f"it is still being copied to {copying}"
        strays = queue.voters - cluster.members.keys()
        if strays:
            return f"replicas are listed on {sorted(strays)}, no members any more"
        wanted = min(queue.target(self.world.policy.replicas), len(running))
        held = len(queue.voters - running)  # on members that wait for an operator
        if len(here) + held < wanted:
            return f"replicas on {sorted(here)}, {wanted} are wanted"
        if queue.kind is QueueKind.STREAM and queue.declared_target is None and queue.leader and here != running:
            return f"it cannot be read through {sorted(running - here)}"
        if queue.leader is None:
            return "" if len(here) < queue.majority else "no leader"
        if self.world.queues.log_of(cluster, queue, queue.leader) < queue.confirmed and not queue.destroyed:
            raise Violation("S8", f"{queue.name}: the leader lacks confirmed messages")
        return ""

    def _unbalanced(self, cluster: "Cluster", running: set[str]) -> str:
        """Is there one move of a leader that makes the numbers more even?"""
        quorum = [q for q in cluster.queues.values() if q.kind is QueueKind.QUORUM]
        counts = Counter(q.leader for q in quorum)
        for queue in quorum:
            for node in sorted(queue.voters & running):
                if queue.leader is not None and counts[node] + 1 < counts[queue.leader]:
                    return f"{queue.name}: leaders are {dict(sorted(counts.items(), key=str))}"
        return ""
