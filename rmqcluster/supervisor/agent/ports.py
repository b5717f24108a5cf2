"""The interfaces ("ports") through which a supervisor uses Redis, its volume, its broker and the clock.

They are structural protocols, so the real classes in `cluster/store` and `broker`, and the tests' fakes, need not
import this module. Except for `Files`, each implementation puts a time limit on its calls. Calls that can be slow, as
in `BrokerApi`, `Commands` and `Files`, are made on worker threads, never on the loop.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Protocol

from rmqcluster.cluster.core.actions import StoreAction
from rmqcluster.cluster.core.disk import FileCheck
from rmqcluster.cluster.core.model import BrokerState, Disk, DiskReport, Lease, Marker, StoreView, View
from rmqcluster.cluster.core.operations import Operation
from rmqcluster.cluster.core.placement import Steps
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.core.queues.parts import DownPart
from rmqcluster.cluster.core.records import Boot, BrokerFacts, Event, Heartbeat
from rmqcluster.cluster.core.repairs import Diagnosis


class Store(Protocol):
    """The cluster's state in Redis, as one run of one node's supervisor uses it.

    Every call can raise StoreUnavailable, or its subclass StoreRefused.
    """

    def write_heartbeat(self, heartbeat: Heartbeat) -> StoreView | None:
        """Write a heartbeat, and return the reading that it was based on, with the heartbeat's changes applied.

        Returns None without writing if another instance owns the node name, or Redis has gone back to an older copy.
        """
        ...

    def snapshot(self) -> StoreView:
        """Read the cluster's state, in at most two round trips. The caller fills in `at`, which is left 0."""
        ...

    def apply(self, action: StoreAction) -> bool:
        """Carry out an action atomically. Returns False if its condition did not hold."""
        ...

    def read_lease(self) -> Lease | None: ...

    def read_operation(self) -> Operation | None: ...

    def record_event(self, event: Event) -> None: ...

    def recent_events(self, count: int) -> Sequence[Event]: ...

    def wait_for_event(self, last_id: str, seconds: float) -> Sequence[Event]: ...

    def wait_for_expiry(self, seconds: float) -> bool: ...


class Volume(Protocol):
    """The data volume of this member."""

    def read(self) -> Disk: ...

    def write_marker(self, marker: Marker) -> None: ...

    def raise_epoch(self, epoch: int) -> None:
        """Store this epoch, unless the disk already has a higher one."""
        ...

    def raise_generation(self, generation: int) -> None:
        """Store this generation, unless the disk already has a higher one."""
        ...

    def empty(self) -> None:
        """Delete the broker's data. Raises IdentityRefused if it is a member's data."""
        ...

    def set_aside(self, damage: str = "") -> Path:
        """Move the broker's data into a dated directory, so that the disk is blank. Return that directory.

        If the reason is damage, `damage` describes it, and the volume keeps a note of that.
        """
        ...

    def forget_progress(self) -> None:
        """Delete the record of how far the Raft logs reached, against which the files are checked before a boot."""
        ...


class Files(Protocol):
    """Detects damage to the broker's files. Its calls are slow, and raise OSError.

    `was_starved` says that the broker lately lacked the space, inodes, quota or descriptors for a file.
    """

    def record(self, *, was_starved: bool = False) -> None:
        """Record how far the running broker's Raft logs reach."""
        ...

    def check(self, *, is_suspect: bool, was_starved: bool = False) -> FileCheck:
        """Compare the stopped broker's files with that record. `is_suspect` says that a boot has failed on a file."""
        ...


class BrokerProcess(Protocol):
    """This member's broker process. None of these calls waits for the broker to boot or to exit."""

    def start(self, boot: Boot) -> None: ...

    def terminate(self) -> None: ...

    def kill(self) -> None: ...

    def abort(self) -> None:
        """Close the broker's connections if it still responds, and then kill it."""
        ...

    def state(self) -> BrokerState: ...


class SupervisedBroker(BrokerProcess, Protocol):
    """The broker process as the loop sees it, which feeds it its output, its sd_notify messages and its exit."""

    @property
    def pid(self) -> int | None: ...

    def output_fileno(self) -> int: ...

    def on_readable(self) -> None: ...

    def on_notify(self, fields: Mapping[str, str]) -> None: ...

    def on_exit(self, status: int | None) -> None: ...

    def close(self) -> None: ...


class BrokerApi(Protocol):
    """Read-only questions to this member's broker and to its peers. Raises BrokerUnavailable or BrokerRefused."""

    def facts(self) -> BrokerFacts:
        """Ask this member's broker whom it sees, and whether it is drained or full."""
        ...

    def provisioned(self) -> BrokerFacts:
        """Read the broker's facts including what it was provisioned with. This runs a command, and so is slow."""
        ...

    def peer_view(self, node: str, address: str) -> View:
        """Ask a peer's broker whom it sees. If `address` is empty, a command asks it, which needs no account."""
        ...

    def signs_of_life(self, lost: Mapping[str, tuple[str, ...]]) -> tuple[str, ...]:
        """Try these members' addresses and their epmd, and describe whatever still answers.

        Raises BrokerUnavailable if this machine cannot ask, so that this is not mistaken for their silence.
        """
        ...

    def peer_disk(self, address: str) -> DiskReport:
        """Ask another member's supervisor about its disk."""
        ...


class Relocating(Protocol):
    """Moves replicas between running members. Its calls are slow, and raise CommandFailed."""

    def spread(self, show: Callable[[QueueReport, float], None] | None = None) -> Steps:
        """Spread the replicas of quorum queues and streams evenly over all members. Return what is left to do."""
        ...

    def evacuate(self, staying: frozenset[str], show: Callable[[QueueReport, float], None] | None = None) -> bool:
        """Enter maintenance, move this member's replicas to the `staying` ones, and then disconnect its clients.

        Returns False if the time ran out first. `show` gets each inspection and its time, here and in `spread`.
        """
        ...

    def leave(self, staying: frozenset[str]) -> None:
        """Stop this broker's application, and return once the `staying` members no longer list it."""
        ...


class Commands(Protocol):
    """Inspects and changes the cluster through this member's broker. Its calls are slow, and raise CommandFailed."""

    @property
    def relocation(self) -> Relocating: ...

    def within(self, seconds: float | Callable[[], float]) -> AbstractContextManager[None]:
        """Return a context in which no command is started that could outlast `seconds`, or what that then returns."""
        ...

    def await_end(self, has_exited: Callable[[], bool]) -> bool:
        """Wait until a command that timed out has ended, or the broker `has_exited`. Return False if it hangs."""
        ...

    def join(self, target: str) -> None: ...

    def provision(self, cluster_id: str) -> None: ...

    def apply(self, request: str) -> str:
        """Apply the definitions that a command has handed to the brokers under this name. Return a summary."""
        ...

    def prune(self) -> str:
        """Remove what was provisioned and is no longer configured, except queues with messages. Return a summary."""
        ...

    def queues(self) -> QueueReport:
        """Inspect all queues: their replicas, their leaders, and which replicas have caught up."""
        ...

    def glance_at_queues(self) -> QueueReport:
        """Inspect the queues quickly, without a second look. One that is being declared or deleted seems broken."""
        ...

    def strange_contents(self) -> tuple[str, ...]:
        """Describe the accounts, vhosts and queues in this broker that no founding creates."""
        ...

    def forget(self, node: str) -> None:
        """Remove a stopped node from the cluster, and return once nothing lists it any more.

        Queues whose only copy was on that node are deleted.
        """
        ...

    def grow(self) -> None:
        """Add the replicas that queues lack, on running members that are not drained and have room."""
        ...

    def rebalance(self, seen: QueueReport | None) -> None:
        """Spread the quorum queues' leaders over the running members. A recent inspection, `seen`, saves a new one."""
        ...

    def repair_streams(self, seen: QueueReport) -> None:
        """Move the stream coordinator's leader, and wait until the streams that it had lost track of run again.

        `seen` is the inspection that found those streams.
        """
        ...

    def count_try(self, diagnosis: Diagnosis, nodes: frozenset[str]) -> None:
        """Record in the brokers of `nodes` that an attempt at this repair begins."""
        ...

    def restart_parts(self, parts: Sequence[DownPart]) -> None:
        """Start these stopped parts of the brokers. Fails unless they then run, or are still loading their data."""
        ...

    def rebuild_replica(self, replica: DownPart) -> str | None:
        """Replace a replica of a quorum queue. Return the directory that keeps its old files, if it had any."""
        ...

    def has_unnamed_links(self) -> bool:
        """Tell whether this member runs links of federated exchanges in a cluster that has no name."""
        ...

    def drain(self) -> tuple[str, ...]:
        """Enter maintenance. Return the streams that this member may still lead."""
        ...

    def revive(self) -> None: ...

    def prepare_boot(self) -> None:
        """Make the stopped broker's next boot wait for no other member, if RabbitMQ can. Step 1 of `recover`."""
        ...

    def release(self) -> None:
        """Let a broker that is waiting for a majority finish its boot. Step 2 of `recover`."""
        ...

    def unlisted_replicas(self) -> tuple[str, ...]:
        """Return the quorum queues that do not list their replica here, which may be an old one. `settle` keeps it."""
        ...

    def settle(self, lost: frozenset[str]) -> tuple[str, ...]:
        """Forget the lost members, and return the queues that still have no leader. Step 3 of `recover`."""
        ...

    def load_tables(self, missed: Mapping[str, frozenset[str] | None]) -> str:
        """Make the booting broker load its Mnesia tables from its own disk, if that is safe.

        Returns "" if it was done, and otherwise the reason why not. `missed` says for each member which peers were down
        when it last ran with a majority, or None if that is unknown.
        """
        ...

    def prepare_stop(self, seconds: float) -> None:
        """Move this member's queue leaders away, taking at most `seconds`."""
        ...


class Clock(Protocol):
    def monotonic(self) -> float: ...
