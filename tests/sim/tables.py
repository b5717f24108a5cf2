"""Mnesia's tables, as RabbitMQ before 4.3 has them: who may load them at a start, and `pause_minority`.

A member loads them when somebody has them, when it knows that it outlived all others, or when all are there; else it
waits, until its supervisor loads them. What was committed by a majority must not be lost by that.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from rmqcluster.cluster.core.mnesia import Missed, TableFacts, why_not_load
from rmqcluster.cluster.core.model import BrokerPhase
from tests.sim.kernel import Violation

if TYPE_CHECKING:
    from tests.sim.brokers import Db, SimBroker, SimDisk
    from tests.sim.world import World

KHEPRI = "4.3.6"
TABLES = 30  # how many wait while they wait
KNOWN_LATE_SECONDS = 20.0  # a supervisor writes whom its broker misses at the pace of its looks
END_NOTED_SECONDS = 0.1  # who ends within it knows nothing of the other's end
FAILS_TO_RESUME = 0.1  # of the starts after a pause, as seen on 3.10.8


class Tables:
    """The tables of all members; one object for the world."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._mnesia = world.options.version != KHEPRI
        self._needs_majority = not self._mnesia or world.options.size >= 3
        self._apart: list[tuple[SimBroker, int, SimBroker, int]] = []  # with the run of each

    def _present(self, db: "Db", asked_by: str) -> list["SimBroker"]:
        """Whose Mnesia runs with the disk that the cluster knows, as far as this member can reach it."""
        known = db.cluster.members
        up = [b for b in self._world.brokers() if b.loaded and known.get(b.name) is b.disk.db]
        there = [b for b in up if self._world.reachable(b.name, asked_by)]
        return [b for b in there if not self.are_apart(b.name, asked_by)]

    def may_boot(self, db: "Db", name: str) -> bool:
        """A pair has no `pause_minority`: who is alone boots and commits. So does who reaches enough paused ends."""
        if not self._needs_majority or self._world.has_majority(db, name):
            return True
        reached = self._reached(db, name)
        return any(b.is_paused and b.awaits_all for b in reached) and len(reached) > len(db.cluster.members) // 2

    def woke(self, broker: "SimBroker") -> None:
        """It learns at once whose connections were closed while it stood still."""
        db = broker.disk.db
        if self._mnesia and broker.serves and db is not None and db.is_member:
            db.outlived |= frozenset(db.cluster.members) - {b.name for b in self._present(db, broker.name)}

    def copy_from_peers(self, broker: "SimBroker") -> None:
        """A boot ends with the tables of the members that have them, even if those die before the next tick."""
        db = broker.disk.db
        if self._mnesia and db is not None and not broker.has_tables:
            sources = [b.disk.db.served_seconds for b in self._present(db, broker.name) if b.has_tables]
            db.served_seconds = max(sources, default=db.served_seconds)

    def partition(self, woken: "SimBroker") -> None:
        """It stood still until the others gave it up: their tables and its own stay apart until one side boots."""
        if self._mnesia and woken.serves and woken.has_tables:
            others = [b for b in self._world.brokers() if b.has_tables and b is not woken and b.serves]
            self._apart += [(woken, woken.run, b, b.run) for b in others]
            self._world.changed()

    def is_partitioned(self, broker: "SimBroker") -> bool:
        return any(self.are_apart(broker.name, other.name) for other in self._world.brokers())

    def may_restart(self, broker: "SimBroker") -> bool:
        """Is its Mnesia partitioned from a side that is not the smaller one?"""
        apart = [b for b in self._world.brokers() if self.are_apart(broker.name, b.name)]
        return any(len(b.view().running) >= len(broker.view().running) for b in apart)

    def are_apart(self, one: str, other: str) -> bool:
        if self._apart:
            self._apart = [row for row in self._apart if (row[0].run, row[2].run) == (row[1], row[3])]
        return any({one, other} == {a.name, b.name} for a, _, b, _ in self._apart)

    def tick(self, seconds: float) -> None:
        """A majority that serves commits; who is in a minority stops RabbitMQ until it sees the others again.

        A member that stands still misses nothing until it is taken for gone: each commit waits for it (Mnesia 4.21).
        """
        if not self._mnesia:
            return
        served_before = {cluster: cluster.served_seconds for cluster in self._world.clusters}
        for broker in self._world.brokers():
            db = broker.disk.db
            if broker.phase is not BrokerPhase.READY or db is None or not db.is_member or not broker.serves:
                continue
            if self._is_half_parted(broker):
                broker.stop_application(for_good=False, awaits_all=True)
                continue
            present = [b for b in self._present(db, broker.name) if not b.silent]
            if not self._needs_majority or len(present) > len(db.cluster.members) // 2:
                db.cluster.served_seconds = served_before[db.cluster] + seconds
                for other in present:
                    if other.has_tables and other.disk.db is not None:
                        other.disk.db.served_seconds = db.cluster.served_seconds
                db.outlived = frozenset(db.cluster.members) - {b.name for b in present}
            elif not self.sees_enough(broker):
                broker.stop_application(for_good=False)

    def ended(self, broker: "SimBroker") -> None:
        """Its connections close: those that still run a moment later know that they outlived it."""
        db = broker.disk.db
        if self._mnesia and db is not None and db.is_member and broker.has_tables:
            others = [(b, b.run) for b in self._present(db, broker.name) if b is not broker and b.has_tables]
            self._world.kernel.after(END_NOTED_SECONDS, lambda: self._note_end(broker.name, others))

    def _note_end(self, name: str, others: list[tuple["SimBroker", int]]) -> None:
        for other, run in others:
            if other.run == run and other.serves and other.disk.db is not None:
                other.disk.db.outlived |= {name}

    def needs_witness(self, node: str) -> bool:
        """Could only this disk tell whose tables are newer? Another one is down that had missed somebody itself.

        Two that missed each other, each beside the third, load nothing without it: an operator has to decide.
        """
        disks = [disk for name, disk in self._world.disks.items() if name != node and disk.marker is not None]
        up = [b.disk for b in self._world.brokers() if b.phase is BrokerPhase.READY]
        return self._mnesia and any(d.marker is not None and d.marker.missed and d not in up for d in disks)

    def _is_half_parted(self, broker: "SimBroker") -> bool:
        """A third one sees both ends of a cut: with `pause_minority` they pause until the entire cluster is there.

        It sees no end whose broker is down (`check_partial_partition` of `rabbit_node_monitor`).
        """
        world = self._world
        cuts = [cut.owners for cut in world.links.active if cut.has_parted_brokers and len(cut.owners) == 2]
        if any(b.serves and b.name not in world.parted for b in world.brokers()):
            cuts.append(world.parted)
        up = {b.name for b in world.brokers() if b.phase is not BrokerPhase.DOWN}
        return any(broker.name in ends and up.issuperset(ends) for ends in cuts)

    def would_wait_for(self, disks: Iterable["SimDisk"]) -> bool:
        """Is a disk lost? After a one-way cut two brokers wait for the entire cluster, and the one without its disk for
        them. If that is the third, an operator has to force a boot, so the schedules leave lost disks out.
        """
        return self._mnesia and any(disk.wiped for disk in disks)

    def await_all(self) -> bool:
        """Do brokers wait for the entire cluster, or will they after the present cut? See `would_wait_for`."""
        return any(b.awaits_all for b in self._world.brokers()) or (self._mnesia and bool(self._world.parted))

    def sees_enough(self, broker: "SimBroker") -> bool:
        """What `pause_minority` asks: are the Erlang machines of most members to be reached, whatever runs in them?"""
        db = broker.disk.db
        assert db is not None
        seen = len(self._reached(db, broker.name))
        return seen >= len(db.cluster.members) if broker.awaits_all else seen > len(db.cluster.members) // 2

    def _reached(self, db: "Db", asked_by: str) -> list["SimBroker"]:
        """Return the members whose Erlang machines this member reaches."""
        up = (BrokerPhase.STARTING, BrokerPhase.READY)
        there = [b for b in self._world.brokers() if b.phase in up and b.name in db.cluster.members and not b.silent]
        return [b for b in there if self._world.reachable(b.name, asked_by)]

    def _facts_in_pause(self, db: "Db", name: str) -> TableFacts:
        side = self._reached(db, name)
        reaches = {b.name: frozenset(peer.name for peer in self._reached(db, b.name)) for b in side}
        running = frozenset(b.name for b in side if b.serves)
        return TableFacts(frozenset(db.cluster.members), reaches=reaches, running=running)

    def may_load(self, broker: "SimBroker") -> bool:
        """Does Mnesia come to an end with its tables, at the start of a member with data?"""
        db = broker.disk.db
        assert db is not None
        if not self._mnesia or broker.has_tables:
            return True
        present = self._present(db, broker.name)
        if any(b.has_tables for b in present):
            return True
        everybody = frozenset(db.cluster.members)
        return db.outlived | {broker.name} >= everybody or {b.name for b in present} == everybody

    def load(self, broker: "SimBroker", missed: Missed) -> str:
        """What the supervisor asks for while its broker starts; returns why it is not done."""
        db, facts = broker.disk.db, TableFacts(stands=broker.stands)
        partitioned = self.is_partitioned(broker)
        if self._mnesia and db is not None and broker.loaded:
            present = self._present(db, broker.name)
            waiting = {b.name: 0 if b.has_tables else TABLES for b in present}
            facts = TableFacts(frozenset(db.cluster.members), frozenset(waiting), waiting, broker.stands, partitioned)
        elif db is not None and broker.is_paused:
            facts = self._facts_in_pause(db, broker.name)
        why_not = why_not_load(facts, missed, broker.name)
        if why_not or db is None:
            return why_not
        if (late := db.cluster.served_seconds - db.served_seconds) > KNOWN_LATE_SECONDS:
            raise Violation("S8", f"{broker.name} loads tables that miss what was committed in {late:.0f} s")
        broker.has_tables = True
        return ""
