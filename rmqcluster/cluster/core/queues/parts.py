"""The *parts* of a running broker that can be down on their own: a vhost, a listener, a replica or a plugin.

A queue inspection reports them, and `part_faults.py` decides what is done about them.
"""

from dataclasses import dataclass
from enum import StrEnum, auto

from rmqcluster.base.commands import shell_word

HUNG_SECONDS = 120.0  # a vhost's recovery counts as hung after this long without progress
# How many Erlang reductions count as progress of a recovery. An inspection itself adds about 6, and each file that is
# loaded adds at least 100.
WORK_STEP = 250


class PartKind(StrEnum):
    VHOST = auto()
    LISTENER = auto()
    REPLICA = auto()  # a replica of a quorum queue
    LOG = auto()  # the files of such a replica, which itself runs
    STREAM = auto()  # a replica of a stream
    COORDINATOR = auto()  # the broker's server of the stream coordinator, through which its consumers find streams
    SHOVELS = auto()  # the process that runs the dynamic shovels, and takes over those of a lost member
    FEDERATION = auto()  # the processes that do the same for federation links


class PartState(StrEnum):
    """The way in which a part is down."""

    STOPPED = auto()
    STARTING = auto()  # it is loading its data
    CLOSED = auto()  # a listener that was suspended or removed, perhaps on purpose
    SILENT = auto()  # a plugin whose Erlang supervisor does not answer, as when its start hangs
    DAMAGED = auto()  # a stream's replica whose readers would stop before its end, or a quorum queue's that diverged
    ALTERED = auto()  # a replica in whose files an entry has failed its checksum, or is gone
    UNKNOWN = auto()  # stands for all parts of a broker that could not list them


@dataclass(frozen=True, slots=True)
class DownPart:
    """A part that does not work, although its broker has booted and is not drained."""

    node: str
    kind: PartKind
    state: PartState
    vhost: str = ""
    name: str = ""  # the name of a replica's queue, or a listener's port
    process: str = ""  # the Erlang process of a replica that is starting
    # The replica has crashed again since the lease holder last started it, and while its disk accepted writes.
    has_crashed: bool = False
    # It has been down over several inspections. A replica that is starting must also have started over repeatedly.
    lasting: bool = False
    # For a vhost that is starting: the Erlang reductions of its broker's processes that recover vhosts.
    work: int | None = None
    is_hung: bool = False  # `work` has stood still for `HUNG_SECONDS`
    evidence: str = ""  # why it counts as damaged

    @property
    def label(self) -> str:
        """The text that identifies the part, such as "port 5672 on rabbit@a" or "queue /fog tasks on rabbit@a"."""
        if self.kind is PartKind.VHOST:
            return f"vhost {self.vhost} on {self.node}"
        if self.kind is PartKind.LISTENER:
            return f"port {self.name} on {self.node}"
        if self.kind in (PartKind.SHOVELS, PartKind.FEDERATION):
            return f"{self.kind} on {self.node}"
        if self.kind is PartKind.COORDINATOR:
            return f"stream coordinator on {self.node}"
        if self.kind is PartKind.STREAM:
            return f"stream {shell_word(self.vhost)} {self.name} on {self.node}"
        return f"queue {shell_word(self.vhost)} {self.name} on {self.node}"

    @property
    def has_diverged(self) -> bool:
        """Whether this is a quorum queue's replica with the log of a deleted queue of that name. It may still run."""
        return self.kind is PartKind.REPLICA and self.state is PartState.DAMAGED

    @property
    def is_unusable(self) -> bool:
        """Whether this is a quorum queue's replica that a restart does not help."""
        return self.has_crashed or self.has_diverged

    @property
    def needs_repair(self) -> bool:
        """Whether the fault has lasted, and the part has stopped or is a quorum queue's replica."""
        return self.lasting and (self.state is PartState.STOPPED or self.kind is PartKind.REPLICA)
