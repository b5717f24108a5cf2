"""The truth about bad links and hosts that keep stalling: which packets pass, and which brokers are connected."""

import math
import random
from dataclasses import dataclass
from itertools import combinations
from typing import TYPE_CHECKING

from rmqcluster.cluster.core.links import REDIS
from tests.sim.brokers import SILENT_SECONDS
from tests.sim.faults import Fault

if TYPE_CHECKING:
    from tests.sim.world import World

BROKER_PORT = 25672
RECONNECT_SECONDS = 6.0  # at most so long after a cut, the brokers see each other again
STALL_SECONDS = 10.0
STALL_PERIOD_SECONDS = 13.0


@dataclass(frozen=True, slots=True)
class Effect:
    """What a kind of fault does to each link that it hits."""

    loss: float = 0.0  # of the packets, each way
    only_port: int | None = None
    loses_large: bool = False
    loses_reports: bool = False
    parts_brokers: bool = False
    limps: bool = False  # setting one member aside cures it


EFFECTS = {
    "link_cut": Effect(1.0, parts_brokers=True, limps=True),
    "port_cut": Effect(1.0, BROKER_PORT, parts_brokers=True, limps=True),
    "large_lost": Effect(loses_large=True, parts_brokers=True, limps=True),
    "data_lost": Effect(loses_large=True, loses_reports=True, parts_brokers=True),  # only handshakes pass
    "heavy_loss": Effect(0.2, limps=True),
    "light_loss": Effect(0.05),
    "equal_loss": Effect(0.2),
    "equal_marginal_loss": Effect(0.14),
    "peers_cut": Effect(1.0, parts_brokers=True),
    "repeated_stalls": Effect(limps=True),
    "short_cut": Effect(1.0),  # for `stalls.py`
}


@dataclass(slots=True, eq=False)  # two equal faults may begin together, and end apart
class Impairment:
    """One fault, from its beginning on. Without any one of its `owners`, it would affect nobody."""

    kind: str
    owners: tuple[str, ...]
    links: frozenset[frozenset[str]]
    began_at: float
    ended_at: float = math.inf
    has_parted_brokers: bool = False

    @property
    def effect(self) -> Effect:
        return EFFECTS[self.kind]


class Links:
    """Causes the impairments of one world."""

    def __init__(self, world: "World", seed: int) -> None:
        self._world = world
        self.random = random.Random(f"packets {seed}")
        self.hosts_die = self.random.random() < 0.5  # with their supervisors; otherwise they refuse connections
        self.history: list[Impairment] = []
        self.active: list[Impairment] = []
        self.parted: set[frozenset[str]] = set()  # pairs of brokers that have given each other up

    def strike(self, fault: Fault) -> None:
        kernel = self._world.kernel
        impairment = Impairment(fault.kind, *self._extent(fault), kernel.now)
        self.history.append(impairment)
        self.active.append(impairment)
        kernel.after(fault.seconds, lambda: self._end(impairment))
        if impairment.effect.parts_brokers:
            kernel.after(SILENT_SECONDS, lambda: self._part(impairment))
        if fault.kind == "repeated_stalls":
            self._stall(impairment, kernel.now + fault.seconds)

    def heal(self) -> None:
        for impairment in tuple(self.active):
            self._end(impairment)

    def round_trip_chance(self, node: str, peer: str, port: int) -> float:
        """Return how likely a small packet and its answer both arrive."""
        effects = self._effects(node, peer)
        return math.prod((1 - effect.loss) ** 2 for effect in effects if effect.only_port in (None, port))

    def loses_large(self, node: str, peer: str) -> bool:
        return any(effect.loses_large for effect in self._effects(node, peer))

    def loses_reports(self, node: str, peer: str) -> bool:
        return any(effect.loses_reports for effect in self._effects(node, peer))

    def silences(self, node: str) -> bool:
        """Tell whether nothing of this member reaches Redis or any peer, as if its host were dead."""
        peers = (peer for peer in self._world.names if peer != node)
        return self.loses_large(node, REDIS) and not any(self.round_trip_chance(node, peer, 0) for peer in peers)

    def fails_redis_call(self, node: str) -> bool:
        """Draw whether a call times out. TCP hides a loss unless it hits three times in a row."""
        if not self.active:
            return False
        return self.loses_large(node, REDIS) or self.random.random() < (1 - self.round_trip_chance(node, REDIS, 0)) ** 3

    def _effects(self, node: str, peer: str) -> list[Effect]:
        return [impairment.effect for impairment in self.active if {node, peer} in impairment.links]

    def _extent(self, fault: Fault) -> tuple[tuple[str, ...], frozenset[frozenset[str]]]:
        """Return the owners of a fault, and the links that it hits."""
        names = self._world.names
        node = names[fault.node]
        if fault.kind in ("link_cut", "port_cut"):
            ends = (node, names[(fault.node + 1) % len(names)])
            return ends, frozenset({frozenset(ends)})
        if fault.kind in ("equal_loss", "equal_marginal_loss"):
            return (), frozenset(map(frozenset, combinations(names, 2)))
        peers = names if fault.kind in ("peers_cut", "short_cut") else (*names, REDIS)
        return (node,), frozenset(frozenset({node, peer}) for peer in peers if peer != node)

    def _stall(self, impairment: Impairment, until: float) -> None:
        if impairment in self.active:
            kernel = self._world.kernel
            process = self._world.processes[impairment.owners[0]]
            process.stop_for(min(STALL_SECONDS, until - kernel.now), broker_too=True)
            kernel.after(STALL_PERIOD_SECONDS, lambda: self._stall(impairment, until))

    def _end(self, impairment: Impairment) -> None:
        if impairment in self.active:
            kernel = self._world.kernel
            kernel.log("fault", f"{impairment.kind} ends")
            self.active.remove(impairment)
            impairment.ended_at = kernel.now
            if impairment.has_parted_brokers:
                kernel.after(self.random.uniform(0.0, RECONNECT_SECONDS), lambda: self._part(impairment))

    def _part(self, impairment: Impairment) -> None:
        """Part the brokers if this impairment still lasts, and otherwise let them meet again."""
        impairment.has_parted_brokers = impairment in self.active
        self.parted = {link for cause in self.history if cause.has_parted_brokers for link in cause.links}
        self._world.cut_at = self._world.kernel.now
        self._world.changed()
