"""The port on which the instances serve their volumes to each other. It can be blocked, and a host can be down."""

import json
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING

from rmqcluster.backups.service import peers
from rmqcluster.base.config.settings import Secret
from rmqcluster.destinations import piped
from rmqcluster.destinations.storage import StorageFailed
from tests.backups.sim.place import Connection
from tests.backups.sim.process import Process

if TYPE_CHECKING:
    from tests.backups.sim.world import World


class Network:
    def __init__(self, world: "World") -> None:
        self.world = world
        self.hosts: tuple[str, ...] = ()
        self.down: set[str] = set()
        self.blocked: set[str] = set()  # Packets to the ports of these hosts are dropped.
        self.listeners: dict[str, Peers] = {}

    def peers(self, process: Process) -> "Peers":
        return Peers(self, process)

    def link(self, process: Process, _name: str, address: tuple[str, int], _token: str) -> "Link":
        return Link(self, process, address[0])


class Peers(peers.VolumePeers):
    """The product's, except for the socket."""

    def __init__(self, network: Network, process: Process) -> None:
        key, own = SimpleNamespace(identity=Secret("")), (process.host, piped.PORT)
        super().__init__(process.host, key, Path(), own, lambda: [(host, piped.PORT) for host in network.hosts])
        self.process = process
        self.verbs = {peers._HOST: self._tell_host, peers._COPIED: self._note}
        self._network = network

    def serve(self) -> None:
        listener = self._network.listeners.get(self._host)
        if listener not in (None, self) and not listener.process.is_dead:
            raise StorageFailed("the port is in use")
        self._network.listeners[self._host] = self


class Link:
    """A `PipedStorage`. It connects on first use, and again after a failure. Others go on while it waits."""

    def __init__(self, network: Network, process: Process, host: str) -> None:
        self._network = network
        self._process = process
        self._host = host
        self._volume = Connection(network.world.places[host])
        self._listener: Peers | None = None

    def __str__(self) -> str:
        return f"the volume at {self._host}"

    def get(self, name: str) -> bytes | None:
        self._reach(f"fetch {name}")
        return self._volume.get(name)

    def list(self, folder: str) -> dict[str, int]:
        self._reach(f"fetch {folder}/")
        return self._volume.list(folder)

    def request(self, verb: str, argument: object) -> dict:
        return self._reach(f"tell {verb}").verbs[verb](json.loads(json.dumps(argument)))

    def close(self) -> None:
        self._listener = None

    def _reach(self, what: str) -> Peers:
        self._process.step(what)
        network, listener, self._listener = self._network, self._listener, None
        if self._host != self._process.host and self._host in network.down | network.blocked:
            network.world.run(piped.SILENCE_SECONDS if listener else piped.CONNECT_SECONDS)
            self._process.step("time out")
            raise StorageFailed(f"{self} does not answer")
        listener = listener or network.listeners.get(self._host)
        if listener is None or listener.process.is_dead:
            raise StorageFailed(f"{self} has ended the connection")
        self._listener = listener
        return listener
