"""What the supervisor needs from the outside, as structural protocols.

Adapters (packages `store`, `broker`, `process`) and the fakes of the tests have these shapes; they need not
import this module. Every call is bounded in time by its adapter. Only the long calls of `BrokerApi` and
`Commands` may take longer than a second; those run on a worker, never on the loop.
"""

from collections.abc import Mapping, Sequence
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
    """Redis, bound to one node name and instance. Raises StoreUnavailable (or StoreRefused)."""

    def write_heartbeat(self, heartbeat: Heartbeat) -> StoreView | None:
        """Returns the reading that the write was based on, with its changes; None if there is none to use."""
        ...

    def snapshot(self) -> StoreView:
        """Everything under the prefix in at most two round trips; `at` is left 0 for the caller to fill."""
        ...

    def apply(self, action: StoreAction) -> bool:
        """Carry out one store action in one atomic step; False when its condition did not hold."""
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

    def raise_epoch(self, epoch: int) -> None: ...

    def raise_generation(self, generation: int) -> None: ...

    def empty(self) -> None:
        """Delete the broker's data. Raises IdentityRefused when it is a member's."""
        ...

    def set_aside(self, damage: str = "") -> Path:
        """Move the broker's data into a dated directory beside it, so that the disk is blank; returns its path.

        The volume remembers `damage`, if that is the reason.
        """
        ...

    def forget_progress(self) -> None:
        """Drop the record of how far the logs had got."""
        ...


class Files(Protocol):
    """The broker's own files; slow. Raises OSError."""

    def record(self, *, was_starved: bool = False) -> None:
        """While the broker runs: note how far its logs have got. `was_starved`: it has been refused a file."""
        ...

    def check(self, *, is_suspect: bool, was_starved: bool = False) -> FileCheck:
        """While it is down: compare them with that note. `is_suspect`: a boot has complained of a file."""
        ...


class BrokerProcess(Protocol):
    """This member's own broker process; none of these calls blocks."""

    def start(self, boot: Boot) -> None: ...

    def terminate(self) -> None: ...

    def kill(self) -> None: ...

    def abort(self) -> None:
        """Close its connections as far as it still answers, then kill it."""
        ...

    def state(self) -> BrokerState: ...


class SupervisedBroker(BrokerProcess, Protocol):
    """What the loop does with the broker process besides."""

    @property
    def pid(self) -> int | None: ...

    def output_fileno(self) -> int: ...

    def on_readable(self) -> None: ...

    def on_notify(self, fields: Mapping[str, str]) -> None: ...

    def on_exit(self, status: int | None) -> None: ...

    def close(self) -> None: ...


class BrokerApi(Protocol):
    """What brokers report over their own ports. Raises BrokerUnavailable (or BrokerRefused)."""

    def facts(self) -> BrokerFacts:
        """Read my own broker."""
        ...

    def provisioned(self) -> BrokerFacts:
        """The same, complete; slow, as it runs a command."""
        ...

    def peer_view(self, node: str, address: str) -> View:
        """Whom that broker lists; without an address it is asked by a command, which needs no account."""
        ...

    def signs_of_life(self, lost: Mapping[str, tuple[str, ...]]) -> tuple[str, ...]:
        """What of these members still answers, at these addresses or to epmd, as text.

        Raises BrokerUnavailable when this machine cannot ask: that does not count as silence.
        """
        ...

    def peer_disk(self, address: str) -> DiskReport:
        """What another member's supervisor reports of its disk."""
        ...


class Relocating(Protocol):
    """Moves replicas between running members; slow. Raises CommandFailed."""

    def spread(self) -> Steps:
        """Even out the replicas of quorum queues and streams over all members. Returns what is left to do."""
        ...

    def evacuate(self, staying: frozenset[str]) -> bool:
        """Enter maintenance, move all my replicas to these members, then disconnect my clients. False: out of time."""
        ...

    def leave(self, staying: frozenset[str]) -> None:
        """Stop my broker's application; returns when these members no longer list it."""
        ...


class Commands(Protocol):
    """Acts on the broker through its own tools; slow. Raises CommandFailed."""

    @property
    def relocation(self) -> Relocating: ...

    def within(self, seconds: float) -> AbstractContextManager[None]:
        """Inside, no command starts that may still run after so many seconds."""
        ...

    def join(self, target: str) -> None: ...

    def provision(self, cluster_id: str) -> None: ...

    def apply(self, request: str) -> str:
        """Apply the definitions that were handed over under this name; returns a summary."""
        ...

    def prune(self) -> str:
        """Remove what was provisioned and is no longer configured, except queues with messages; returns a summary."""
        ...

    def queues(self) -> QueueReport:
        """All queues with their replicas, leaders, and who has caught up."""
        ...

    def glance_at_queues(self) -> QueueReport:
        """The same from a single look, which is quick. A queue that is being declared or deleted seems broken."""
        ...

    def strange_contents(self) -> tuple[str, ...]:
        """What my broker holds that no founding creates, as text."""
        ...

    def forget(self, node: str) -> None:
        """Remove a stopped node from the cluster; returns when nothing lists it any more."""
        ...

    def grow(self) -> None:
        """Bring every queue to its own target on the running members."""
        ...

    def rebalance(self, seen: QueueReport | None) -> None:
        """Spread the leaders of the quorum queues over the running members; `seen` saves the first inspection."""
        ...

    def repair_streams(self, seen: QueueReport) -> None:
        """Move the stream coordinator's leader; returns when the untracked streams of `seen` run all their replicas."""
        ...

    def count_try(self, diagnosis: Diagnosis, nodes: frozenset[str]) -> None:
        """Make the brokers of `nodes` remember that this repair begins."""
        ...

    def restart_parts(self, parts: Sequence[DownPart]) -> None:
        """Start these parts; returns if they then run, or are still loading their data."""
        ...

    def rebuild_replica(self, replica: DownPart) -> str | None:
        """Replace a replica of a quorum queue. Returns the directory of its old files, if it had any."""
        ...

    def drain(self) -> tuple[str, ...]:
        """Enter maintenance. Returns the streams that this member may still lead."""
        ...

    def revive(self) -> None: ...

    def prepare_boot(self) -> None:
        """For `recover`, while the broker is down: the next boot waits for no other member, if RabbitMQ can."""
        ...

    def release(self) -> None:
        """For `recover`, while the broker waits for a majority: let it boot."""
        ...

    def settle(self, lost: frozenset[str]) -> tuple[str, ...]:
        """For `recover`, once the broker serves: forget the lost members. Returns the queues still without a leader."""
        ...

    def load_tables(self, missed: Mapping[str, frozenset[str] | None]) -> str:
        """While the broker boots: load its metadata if it should. Returns why it should not, "" when it was done.

        `missed`: member -> whom it missed when it last ran with a majority; None unknown.
        """
        ...

    def prepare_stop(self, seconds: float) -> None:
        """Move the leaders away, within so many seconds."""
        ...


class Clock(Protocol):
    def monotonic(self) -> float: ...
