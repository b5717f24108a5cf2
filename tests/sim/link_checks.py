"""The promises about a member that limps, checked against the truth of `links.py`.

J1: a single lasting fault is cured within a minute. J2: across a bad link, no upkeep begins but the restart of a
stopped part. J3: one member at most is set aside, for a lasting fault of its own, and only while the others can do
without it.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from rmqcluster.cluster.core.actions import StartOperation, StepAside
from rmqcluster.cluster.core.links import REDIS
from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.records import Snapshot
from tests.sim.faults import STALL_SECONDS_MAX
from tests.sim.kernel import Violation
from tests.sim.links import Impairment
from tests.sim.tables import KHEPRI

if TYPE_CHECKING:
    from tests.sim.process import SimProcess
    from tests.sim.world import World

LOOK_SECONDS = 0.5
REPORT_SECONDS = 8.0  # until what one supervisor can see has reached the others
MEASURE_SECONDS = 15.0  # until they know that a fault has begun or ended
NAMED_SECONDS = 30.0
CURE_SECONDS = 60.0
RETURN_SECONDS = 15.0
UNHEARD_RETURN_SECONDS = 35.0  # for a member that stalls, or whose requests have to time out first
FIRST_WAIT_SECONDS = 20.0
RELIEF_SECONDS = 45.0  # until a sound member is back, so that one that limps can go
OWN_OPERATIONS = (OperationKind.JOIN, OperationKind.STOP)  # all others that a supervisor begins are the monitor's
RESTARTS = (OperationKind.RESTART_LISTENERS, OperationKind.RESTART_REPLICAS, OperationKind.RESTART_VHOSTS)


def is_aside(process: "SimProcess") -> bool:
    aside = process.agent.memory.aside
    return not process.dead and aside is not None and aside.ended_at is None


class LinkChecker:
    def __init__(self, world: "World") -> None:
        self._world = world
        self.set_aside: list[str] = []  # each member that was, in order
        self._obstacles_since: dict[tuple[str, str], float] = {}  # by member and obstacle
        self._due_since: dict[str, float] = {}
        self._up_since: dict[str, float] = {}
        self._heard_since: dict[str, float] = {}  # by member that is up, and that the others can tell from a dead one
        self._pause_read_seconds = 0.0  # how long the pause that Redis last showed could be read there
        if world.options.measures_links:
            world.kernel.after(LOOK_SECONDS, self._look)

    def decided(self, process: "SimProcess", snapshot: Snapshot) -> None:
        if not any(isinstance(action, StepAside) for action in snapshot.decision.actions):
            return
        self._world.stalls.forbid(process, "steps aside")
        if objection := next(self._objections(process.node), ""):
            raise Violation("J3", f"{process.instance} steps aside, although {objection}")
        self.set_aside.append(process.node)

    def begins(self, process: "SimProcess", action: StartOperation) -> None:
        """Check an operation of the monitor against the faults that have to be named by now."""
        if action.kind in (*OWN_OPERATIONS, *RESTARTS):
            return
        named_before = self._world.kernel.now - NAMED_SECONDS
        heard = {node for node, since in self._heard_since.items() if since < named_before}
        for fault in self._world.links.active:
            if self._limps(fault) and fault.began_at < named_before and any(link <= heard for link in fault.links):
                raise Violation("J2", f"{process.instance} begins to {action.kind} across {fault.kind}")

    def back_off_seconds(self) -> float:
        """Return how long a member may stay aside once it is sound. That doubles each time."""
        return max((FIRST_WAIT_SECONDS * 2 ** (self.set_aside.count(node) - 1) for node in self.set_aside), default=0.0)

    def _limps(self, fault: Impairment) -> bool:
        """Tell whether setting one member aside cures this fault, and the operator has not accepted it."""
        accepted = {frozenset(ends) for ends in self._world.options.accepted_links}
        is_accepted = fault.kind == "heavy_loss" and all(REDIS in link or link in accepted for link in fault.links)
        return fault.effect.limps and not is_accepted

    def _objections(self, node: str) -> Iterator[str]:
        world = self._world
        now = world.kernel.now
        yield from (f"{other.node} is set aside too" for other in world.running() if is_aside(other))
        drain_asked_at = world.operator.asked.get((OperationKind.DRAIN, node))
        is_asked = drain_asked_at is not None and now - drain_asked_at < CURE_SECONDS
        if not self._has_lasting_fault(node, is_asked):
            yield "it has no lasting fault of its own"
        obstacles = self._firm_obstacles(node) if is_asked else self._obstacles(node)
        for obstacle, notice_seconds in obstacles:
            if now - self._obstacles_since.get((node, obstacle), now) >= notice_seconds:
                yield obstacle

    def _has_lasting_fault(self, node: str, is_asked: bool) -> bool:
        """The operator may also choose the other end of a bad link, and need not wait for the grace period."""
        now = self._world.kernel.now
        history = self._world.links.history
        faults = [fault for fault in history if any(node in link for link in fault.links)]
        causes = faults if is_asked else [fault for fault in faults if self._limps(fault) and node in fault.owners]
        seconds = sum(max(0.0, min(now, fault.ended_at) - max(fault.began_at, now - CURE_SECONDS)) for fault in faults)
        has_lasted = seconds > (STALL_SECONDS_MAX if is_asked else self._world.policy.grace_seconds)
        return has_lasted and any(fault.ended_at > now - MEASURE_SECONDS for fault in causes)

    def _firm_obstacles(self, node: str) -> Iterator[tuple[str, float]]:
        """Yield what not even `drain` overrules, each with the time that it takes to become known."""
        for other in self._world.names:
            if other != node and not self._is_up(other):
                yield f"{other} is out of service", REPORT_SECONDS
        for cluster in self._world.clusters:
            for queue in cluster.queues.values():
                if node in queue.voters and 0 < len(queue.voters) - 1 < queue.majority:
                    yield f"{queue.name} has no majority without it", REPORT_SECONDS

    def _obstacles(self, node: str) -> Iterator[tuple[str, float]]:
        world = self._world
        yield from self._firm_obstacles(node)
        if world.options.version != KHEPRI:
            yield "the cluster runs on Mnesia", 0.0
        if self._pause_read_seconds >= REPORT_SECONDS:
            yield "automatic actions are paused", 0.0
        is_ready = world.processes[node].broker.phase is BrokerPhase.READY
        if is_ready and any(world.queues.only_on(cluster, node) for cluster in world.clusters):
            yield "it has the only copy of a queue", 0.0
        for fault in world.links.active:
            if node not in fault.owners and fault.kind not in ("light_loss", "equal_marginal_loss"):
                yield f"the others suffer from {fault.kind}", MEASURE_SECONDS

    def _is_up(self, node: str) -> bool:
        process = self._world.processes[node]
        return process.broker.phase is BrokerPhase.READY and not process.broker.drained and not is_aside(process)

    def _seems_dead(self, node: str) -> bool:
        """Stalls that overlap can leave no gap, and are then one long freeze."""
        return self._world.links.silences(node) or self._world.processes[node].broker.silent

    def _look(self) -> None:
        world = self._world
        now = world.kernel.now
        world.kernel.after(LOOK_SECONDS, self._look)
        if world.state.available:
            is_paused = world.state.seconds_left(world.state.keys.paused) is not None
            self._pause_read_seconds = self._pause_read_seconds + LOOK_SECONDS if is_paused else 0.0
        self._up_since = {node: self._up_since.get(node, now) for node in world.names if self._is_up(node)}
        heard = (node for node in self._up_since if not self._seems_dead(node))
        self._heard_since = {node: self._heard_since.get(node, now) for node in heard}
        obstacles = [(node, obstacle) for node in world.names for obstacle, _ in self._obstacles(node)]
        self._obstacles_since = {key: self._obstacles_since.get(key, now) for key in obstacles}
        duties = list(self._duties())
        self._due_since = {text: self._due_since.get(text, now) for _, text, _ in duties}
        for promise, text, seconds in duties:
            if now - self._due_since[text] > seconds:
                raise Violation(promise, f"for {seconds:g} s, {text}")

    def _duties(self) -> Iterator[tuple[str, str, float]]:
        """Yield each state that the supervisors have to end: its promise, its description and the time allowed."""
        world = self._world
        faults = world.links.active
        if len(faults) == 1 and self._awaits_cure(faults[0]):
            yield "J1", f"{faults[0].kind} of {' and '.join(faults[0].owners)} has kept clients waiting", CURE_SECONDS
        for process in filter(is_aside, world.running()):
            if len(faults) == 1 and faults[0].effect.limps and process.node not in faults[0].owners:
                yield "J3", f"{process.instance} has stayed aside while only another member limps", RELIEF_SECONDS
            if lost := sorted(set(world.names) - self._up_since.keys() - {process.node}):
                recent = (fault for fault in world.links.history if fault.ended_at > world.kernel.now - MEASURE_SECONDS)
                hears_late = any(fault.kind in ("link_cut", "peers_cut", "repeated_stalls") for fault in recent)
                seconds = UNHEARD_RETURN_SECONDS if hears_late or len(lost) > 1 else RETURN_SECONDS
                yield "J3", f"{process.instance} has stayed aside while {lost[0]} is out of service", seconds

    def _awaits_cure(self, fault: Impairment) -> bool:
        brokers = [self._world.processes[node].broker for node in fault.owners]
        if not self._limps(fault) or any(broker.phase is BrokerPhase.DOWN for broker in brokers):
            return False
        return not self._pause_read_seconds and any(not any(self._obstacles(node)) for node in fault.owners)
