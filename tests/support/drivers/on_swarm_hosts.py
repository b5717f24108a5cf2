"""The driver of a stack on the three managers of `tests/swarm`, whose power and network can be cut."""

import os
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import redis

from rmqcluster.base.retry import Retry
from rmqcluster.deploy.swarm.deploy.inside import BROKERS
from rmqcluster.deploy.swarm.engine.client import Engine
from tests.support import lived_in
from tests.support.common import wait_until
from tests.support.drivers import gate
from tests.support.drivers.driver import REDIS, SwarmHosts
from tests.support.drivers.on_swarm import GATE, POLL_SECONDS, WELL_SECONDS, SwarmDriver, service_of
from tests.support.swarm import images
from tests.support.swarm.hosts import Host
from tests.support.swarm.stack import Stack
from tests.support.swarm.swarms import Swarm

GATES = "gates"
# A manager that was cut off calls election after election, which it cannot win. Swarm can be without a leader for
# over two minutes then, while the brokers serve.
ELECTION_SECONDS = 300.0


class SwarmHostsDriver(SwarmDriver, SwarmHosts):
    """Every host has a gate, which Swarm starts again with the host, on the same ports.

    A member is reached through the gate of the host with its label, so also while that host is isolated.
    """

    def __init__(self, stack: Stack) -> None:
        self.stack, self._swarm = stack, stack.swarm
        with ExitStack() as ends:
            self._host_engines = {
                host: ends.enter_context(closing(Engine(stack.environment(host)))) for host in self._swarm.hosts
            }
            self._node_ids = {host: engine.my_node() for host, engine in self._host_engines.items()}
            super().__init__(print, stack.environment(), directory=stack.directory)
            self._host_ends = ends.pop_all()

    @property
    def engine(self) -> Engine:
        return self._host_engines[self._connected_host()]

    def host_of(self, node: str) -> Host:
        return self._swarm.hosts[BROKERS.index(service_of(node))]

    def address(self, inside: str) -> tuple[str, int]:
        name = inside.partition(":")[0]
        return (self.host_of(name) if name in BROKERS else self._connected_host()).address, self._gate_ports[inside]

    def lose_hosts(self, *nodes: str) -> None:
        hosts = [self.host_of(node) for node in nodes]
        for host in hosts:
            host.cut(cable=True)  # or the clients would see the connections of its dying gate being closed
        for host in hosts:
            host.lose()

    def isolate_host(self, node: str) -> None:
        self.host_of(node).cut()

    def shares_host_with_redis(self, node: str) -> bool:
        return bool(self.stack.container(REDIS, self.host_of(node)))

    def restore_hosts(self) -> None:
        for host in self._swarm.hosts:
            host.heal()
            if not host.is_running():
                host.launch()
        for host in self._swarm.hosts:
            host.await_answer()

    def heal(self) -> None:
        self.restore_hosts()
        self._swarm.await_managers(ELECTION_SECONDS)
        super().heal()
        wait_until(self._do_gates_run, WELL_SECONDS, "every host has its gate")
        with self.redis() as client:
            Retry(WELL_SECONDS, POLL_SECONDS, (redis.RedisError,)).call(client.ping)

    def close(self) -> None:
        with self._host_ends:
            super().close()

    def _connected_host(self) -> Host:
        """Without one, any: it gives no answer."""
        hosts = self._swarm.hosts
        return next((host for host in hosts if host.is_running() and not host.is_cut), hosts[0])

    def _engines(self) -> Mapping[str, Engine]:
        return {self._node_ids[host]: engine for host, engine in self._host_engines.items() if host.is_running()}

    def _container_elsewhere(self, name: str) -> None:
        """Swarm goes on listing the task of a host that has lost its power."""

    def _open_gate(self, places: Sequence[str]) -> None:
        self._gate_ports = gate.ports(places)
        options = ["--detach", "--name", GATES, "--mode", "global", "--network", self.project.network]
        options += ["--endpoint-mode", "dnsrr", "--no-resolve-image", "--no-healthcheck", "--stop-signal", "KILL"]
        options += ["--restart-delay", "1s", "--entrypoint", GATE[0]]
        options += [f"--publish=mode=host,target={port},published={port}" for port in self._gate_ports.values()]
        self._swarm.manager.docker("service", "create", *options, images.IMAGE, *GATE[1:], *places)
        self._ends.callback(lambda: self._swarm.manager.docker("service", "rm", GATES))

    def _do_gates_run(self) -> bool:
        """Swarm replaces the gate of a host that it has missed, although that gate may still answer."""
        wanted = "--filter", "desired-state=running", "--format", "{{.CurrentState}}"
        states = self._swarm.manager.run("docker", "service", "ps", *wanted, GATES).stdout
        return states.count("Running") == len(self._swarm.hosts)


@contextmanager
def three_hosts() -> Iterator[SwarmHostsDriver]:
    """A new Swarm with a new stack, whose brokers have the plugin that `lived_in` needs."""
    built = images.build(os.environ.get("SUITE") or images.DEFAULT_SUITE)
    with tempfile.TemporaryDirectory(prefix="rmqcluster-test-") as top, Swarm(3, built) as swarm:
        try:
            stack = Stack(swarm, Path(top))
            stack.init(Path(top) / "fog", lived_in.PLUGIN)
            stack.succeeds("up", "--yes", host=swarm.hosts[1])
            with closing(SwarmHostsDriver(stack)) as driver:
                yield driver
        except BaseException:
            print(swarm.describe())
            raise
