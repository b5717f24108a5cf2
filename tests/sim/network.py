"""Runs the production `LinkWatch` and `StallWatch` of one supervisor over the links of `links.py`."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from rmqcluster.base.tcp_probe import PROBE_SECONDS
from rmqcluster.cluster.core.links import REDIS, Needs, Round
from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.supervisor.agent.link_watch import AgedReports, LinkWatch
from rmqcluster.supervisor.agent.stall_watch import StallWatch
from rmqcluster.supervisor.run.link_client import ANSWER_SECONDS, CONNECT_SECONDS
from tests.sim.kernel import Fiber, Thread
from tests.sim.links import BROKER_PORT

if TYPE_CHECKING:
    from tests.sim.process import SimProcess

ROUND_TRIP_SECONDS = 0.001
SLOW_FETCHES = 0.1  # the share of the fetches over a sound link that are late or lost
LOST_FETCHES = 0.2  # the share of those that is lost


class _MustWait(Exception):
    """A call that takes time was begun outside a fiber."""


class SimNetwork:
    """Port `Network`, with the thread that steps both watches."""

    def __init__(self, process: "SimProcess") -> None:
        self._process = process
        self._world = process.world
        self._links = process.world.links
        self._random = self._links.random
        self._stalls = StallWatch(process.clock, broker_cpu_seconds=lambda: 0.0, is_starved=lambda: False)
        self._watch = LinkWatch(self, process.clock, self._spawn, self._stalls, (REDIS, 6379))
        self._watch.on_news = process.loop.wake
        process.agent.link_watch = self._watch
        Thread(self._world.kernel, self._step, process.may_run).due_in(self._random.random())

    def probe(self, host: str, port: int, count: int, *, large_port: int, must_listen: bool) -> Round:
        peer = REDIS if host == REDIS else f"rabbit@{host}"
        chance = self._chance(peer, port, must_listen)
        large_chance = self._chance(peer, large_port, must_listen=True)
        loses_large = self._links.loses_large(self._process.node, peer)
        answered = sum(self._random.random() < chance for _ in range(count))
        has_connected = self._random.random() < large_chance
        lost_large = has_connected and (loses_large or self._random.random() < (1 - large_chance) ** 3)
        if chance < 1 or loses_large:
            self._wait(PROBE_SECONDS)
        small_seconds = ROUND_TRIP_SECONDS if answered else None
        large_seconds = ROUND_TRIP_SECONDS if has_connected and not lost_large else None
        return Round(count, answered, small_seconds, large_seconds, lost_large)

    def fetch(self, host: str, port: int) -> AgedReports | None:
        peer = f"rabbit@{host}"
        chance = self._chance(peer, port, must_listen=True)
        if self._links.loses_reports(self._process.node, peer):
            self._wait(ANSWER_SECONDS)
            return None
        source = self._world.processes[peer]
        is_sound = chance == 1 and not source.may_run()
        if self._world.kernel.fiber is None:
            if is_sound and self._random.random() >= SLOW_FETCHES:
                return source.agent.link_watch.reports()
            raise _MustWait
        if self._random.random() < max(LOST_FETCHES, 1 - chance):
            self._wait(CONNECT_SECONDS)
            return None
        self._wait(min(ANSWER_SECONDS, source.may_run() or self._random.uniform(0.0, 0.5)))
        if source.may_run() != 0:
            return None
        reports = source.agent.link_watch.reports()
        self._wait(self._random.uniform(0.0, 1.5))
        return reports

    def own_port(self) -> int:
        return BROKER_PORT

    def needs(self) -> Needs | None:
        self._wait(self._random.uniform(0.02, 0.5))
        broker = self._process.broker
        if not broker.serves:
            return None
        queues = broker.disk.db.cluster.queues.values()
        voters = {node: queue.name for queue in queues if len(queue.voters) == 2 for node in queue.voters}
        only_copies = self._world.queues.only_on(broker.disk.db.cluster, broker.name)
        return Needs(tuple(sorted(voters.items())), min(only_copies, default=""))

    def _chance(self, peer: str, port: int, must_listen: bool) -> float:
        """Return how likely a SYN is answered. A kernel answers for a process that stands still."""
        if peer == REDIS:
            is_alive = listens = self._world.state.available
        else:
            process = self._world.processes[peer]
            is_alive = not process.dead
            listens = is_alive and (port != BROKER_PORT or process.broker.phase is not BrokerPhase.DOWN)
        if (must_listen and not listens) or (self._links.hosts_die and not is_alive):
            return 0.0
        return self._links.round_trip_chance(self._process.node, peer, port)

    def _step(self) -> float:
        pause_seconds = self._stalls.step()
        self._watch.step()
        return pause_seconds

    def _spawn(self, call: Callable[[], None]) -> None:
        """Make the call at once. Fibers are costly, so only one that has to wait is begun again on a fiber."""
        try:
            call()
        except _MustWait:
            Fiber(self._world.kernel, call, self._process.may_run)

    def _wait(self, seconds: float) -> None:
        if self._world.kernel.fiber is None:
            raise _MustWait
        self._process.block(seconds)
