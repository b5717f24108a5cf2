"""Nobody is told HEALTHY while something is wrong that lasts, or that a member serves which does not (L6).

The truth is set beside what each supervisor would show.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.records import Snapshot
from rmqcluster.cluster.status.model import Status, Verdict
from rmqcluster.supervisor.agent.prober import ANSWER_SECONDS_MIN
from rmqcluster.supervisor.api.document import believed_seconds, status_of
from tests.sim.brokers import SILENT_SECONDS
from tests.sim.kernel import Violation

if TYPE_CHECKING:
    from tests.sim.process import SimProcess
    from tests.sim.world import World

LOOKS_SECONDS, READS_SECONDS = 2.0, 5.0  # how often the truth is looked at, and what a supervisor shows
MEMBER_SECONDS = 30.0  # until a lost member has to show: a TTL, a heartbeat, and the next reading
QUEUES_SECONDS = 90.0  # until a queue inspection has to show: none that counts is older than a minute
SETTINGS = Settings("rabbit@host", Secret("cookie"))


class StatusChecker:
    def __init__(self, world: "World") -> None:
        self._world = world
        self._wrong: dict[str, float] = {}  # what is wrong, and from when on it has to show
        self._looked_at = -LOOKS_SECONDS
        self._version = world.version
        self._read_at: dict[str, float] = {}
        self._down_since: dict[str, float] = {}

    def shows(self, process: "SimProcess", snapshot: Snapshot) -> None:
        now = self._world.kernel.now
        # A trouble that ends and returns between two looks would count as one that lasts.
        has_changed = self._world.version != self._version or self._looked_at < process.paused_last <= now
        if has_changed or now - self._looked_at >= LOOKS_SECONDS:
            self._looked_at = now
            self._version = self._world.version
            self._wrong = {what: self._wrong.get(what, now + seconds) for what, seconds in self._troubles()}
        self._down_since = {node: self._down_since.get(node, now) for node in self._down()}
        lasting = [what for what, due in self._wrong.items() if due <= now]
        down = {node for node in self._down_since if now - self._down_for_certain(node) > self._noticed_seconds()}
        if not (lasting or down) or now - self._read_at.get(process.instance, -READS_SECONDS) < READS_SECONDS:
            return
        self._read_at[process.instance] = now
        status = status_of(snapshot, process.clock.monotonic(), SETTINGS)
        self._check_serving(process, status, down)
        if status.reasons and not (status.next or status.to_do[0]):
            raise Violation("L6", f"{process.instance} expects nothing and advises nothing, and {status.reasons[0]}")
        if status.verdict is Verdict.HEALTHY:
            still = [what for what, _ in self._troubles() if what in lasting]
            if still:
                raise Violation("L6", f"{process.instance} shows HEALTHY, and {still[0]}")

    def _noticed_seconds(self) -> float:
        """Its peers give it up, their last answers run out, then the announcements of those, then their reading."""
        policy = self._world.policy
        answer_seconds = max(ANSWER_SECONDS_MIN, 2 * policy.heartbeat_seconds)
        return SILENT_SECONDS + answer_seconds + policy.ttl_seconds + believed_seconds(policy)

    def _down_for_certain(self, node: str) -> float:
        """Since when it has not served. Its broker may have been ready, or awake, for a moment between two looks."""
        process = self._world.processes.get(node)
        moments = (process.broker.ready_at, process.broker.returned_at) if process is not None else ()
        return max((self._down_since[node], *moments))

    def _down(self) -> set[str]:
        return set(self._world.names) - {broker.name for broker in self._world.brokers() if broker.serves}

    def _check_serving(self, process: "SimProcess", status: Status, down: set[str]) -> None:
        for member in status.members:
            if member.serves and member.node in down:
                raise Violation("L6", f"{process.instance} shows that {member.node} serves: {status.headline}")

    def _troubles(self) -> Iterator[tuple[str, float]]:
        clusters = [c for c in self._world.clusters if c.stamp]
        if len(clusters) != 1:
            yield f"{len(clusters)} clusters have accounts", MEMBER_SECONDS
            return
        cluster = clusters[0]
        serving = {b.name for b in self._world.brokers() if b.serves and cluster.members.get(b.name) is b.disk.db}
        for node in self._world.names:
            process = self._world.processes.get(node)
            if node not in serving:
                phase = process.broker.phase if process is not None else BrokerPhase.DOWN
                yield f"the broker of {node} is no member that serves ({phase})", MEMBER_SECONDS
            elif process is not None and process.paused_until > self._world.kernel.now:
                yield f"the supervisor of {node} stands still", MEMBER_SECONDS
        for queue in cluster.queues.values():
            wanted = min(queue.target(self._world.policy.replicas), len(serving))
            if queue.is_replicated and len(queue.voters & serving) < wanted:
                yield f"{queue.name} has replicas on {sorted(queue.voters & serving)} only", QUEUES_SECONDS
            elif len(queue.voters & serving - queue.lacking_bytes.keys()) < wanted and queue.lacking_bytes:
                yield f"{queue.name} is still being copied", QUEUES_SECONDS
            elif queue.is_replicated and queue.leader is None:
                yield f"{queue.name} has no leader", QUEUES_SECONDS
