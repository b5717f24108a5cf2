"""The parts of a running broker that can be down on their own: a vhost, a listener, a replica, a plugin."""

from dataclasses import dataclass
from enum import StrEnum, auto

from rmqcluster.base.commands import shell_word

HUNG_SECONDS = 120.0
WORK_STEP = 250  # an inspection itself adds about 6, and each file that is loaded at least 100


class PartKind(StrEnum):
    VHOST = auto()
    LISTENER = auto()
    REPLICA = auto()  # of a quorum queue
    STREAM = auto()  # a replica of one
    SHOVELS = auto()  # the process that runs the dynamic ones, and takes over those of a lost member
    FEDERATION = auto()  # the processes that do the same for its links


class PartState(StrEnum):
    STOPPED = auto()
    STARTING = auto()  # it loads its data
    CLOSED = auto()  # a listener that was suspended or removed, perhaps on purpose
    SILENT = auto()  # a plugin whose supervisor does not answer, as when a start hangs
    DAMAGED = auto()  # a stream's replica whose readers would stop before its end
    UNKNOWN = auto()  # stands for all parts of a broker that could not list them


@dataclass(frozen=True, slots=True)
class DownPart:
    """A part that does not work, although its broker has booted and is not drained."""

    node: str
    kind: PartKind
    state: PartState
    vhost: str = ""
    name: str = ""  # of a replica's queue, or a listener's port
    process: str = ""  # of a replica that is starting
    has_crashed: bool = False  # a replica, after the monitor last started it and while its disk took writes
    lasting: bool = False  # over several inspections; a replica that is starting also had to start over
    work: int | None = None  # of a vhost that is starting: the reductions of its broker's processes that recover vhosts
    is_hung: bool = False  # that work has stood still for `HUNG_SECONDS`
    evidence: str = ""  # of damage

    @property
    def label(self) -> str:
        """Identifies it: `vhost /fog on rabbit@a`, `port 5672 on rabbit@a` or `queue /fog tasks on rabbit@a`."""
        if self.kind is PartKind.VHOST:
            return f"vhost {self.vhost} on {self.node}"
        if self.kind is PartKind.LISTENER:
            return f"port {self.name} on {self.node}"
        if self.kind in (PartKind.SHOVELS, PartKind.FEDERATION):
            return f"{self.kind} on {self.node}"
        if self.kind is PartKind.STREAM:
            return f"stream {shell_word(self.vhost)} {self.name} on {self.node}"
        return f"queue {shell_word(self.vhost)} {self.name} on {self.node}"

    @property
    def needs_repair(self) -> bool:
        return self.lasting and (self.state is PartState.STOPPED or self.kind is PartKind.REPLICA)
