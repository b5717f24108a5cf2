"""What supervisors tell each other and the operator: a kind to decide by, and words that only people read.

The values of the kinds are announced and stored, so none is ever renamed.
"""

from dataclasses import dataclass
from enum import StrEnum, auto

from rmqcluster.base.commands import Advice

DO = " DO: "  # between a fact and its advice, where both travel as one text


class HoldKind(StrEnum):
    """Why a member is held. For each, a test in `tests/sim/test_sim_holds.py` follows its advice to the end."""

    OTHER = auto()  # that of an earlier or a later release: it permits nothing
    FORGOTTEN = auto()  # it retired, or its peers no longer list it: it may rejoin
    OLD_COPY = auto()  # of its disk, which may be accepted
    ROLLBACK = auto()  # the same, and the old copies would outvote a newer disk
    DAMAGED = auto()  # its files, which may be accepted as they are
    FOREIGN = auto()  # its volume belongs to another cluster, or was given up by `recover`: it may be replaced
    RENAMED = auto()  # its volume belongs to another node name
    BLANK_DISK = auto()  # under a name that the cluster knows
    ALL_BLANK = auto()  # Redis remembers a cluster, and no disk does
    NO_PLACE = auto()
    COOKIE = auto()
    VERSION = auto()
    NOT_ADOPTED = auto()
    UNCHECKED = auto()  # the check of its files does not end
    SPOILED_FOUNDING = auto()
    UNPROVEN_JOIN = auto()


class BlockerKind(StrEnum):
    """Why the lease holder has not replaced a wiped member."""

    NOTHING = auto()
    WAITS = auto()  # it resolves by itself
    OPERATOR = auto()  # also that of a later release
    NEEDED = auto()  # a queue has no majority without its disk, so not even the operator can replace it

    @property
    def holds(self) -> bool:
        """Is the member held for it?"""
        return self in (BlockerKind.OPERATOR, BlockerKind.NEEDED)


class NoteKind(StrEnum):
    """What an inspection found. `harmless` degrades nothing; `disruptive` advises a restart or a deletion;
    `follows` is what the monitor does about it as soon as it can."""

    harmless: bool
    disruptive: bool
    follows: str

    def __new__(cls, code: str, trait: str = "", follows: str = "") -> "NoteKind":
        kind = str.__new__(cls, code)
        kind._value_, kind.follows = code, follows
        kind.harmless, kind.disruptive = trait == "harmless", trait == "disruptive"
        return kind

    TROUBLE = "trouble"
    UNKNOWN = "unknown", "disruptive"  # of a later release
    STUCK = "stuck", "disruptive"
    LEADERLESS = "leaderless", "disruptive"
    SHORT = "short", "", "missing replicas are grown to each queue's target automatically"
    STRAYS = "strays", "", "replicas on other nodes are removed automatically"
    DELETED = "deleted", "", "deleted queues are declared again, empty"
    SINGLE_REPLICA = "single_replica", "harmless"
    CONVERTING = "converting"
    LEFTOVERS = "leftovers", "harmless"
    DEAD_LETTERS = "dead_letters", "harmless"
    DRIFT = "drift", "harmless"
    OTHER_LEFTOVERS = "other_leftovers", "harmless"  # those that `provision --prune` does not remove
    MIGRATING = "migrating", "harmless"
    LINK_DOWN = "link_down"  # of a migration
    REFUSING = "refusing"  # members that run may refuse or block some clients
    REPAIR_DUE = "repair_due", "", "the monitor repairs this by itself, once no other operation runs"


# Announced in a field of their own: releases up to 3e90991c take a note that they do not know for a fault.
LATER_NOTES = frozenset({NoteKind.DRIFT, NoteKind.OTHER_LEFTOVERS, NoteKind.MIGRATING, NoteKind.LINK_DOWN})


class Code(StrEnum):
    """What others have to know of a decision or an event. An event's `values` are named here."""

    LOST = auto()  # the member
    MOVED = auto()  # the master now, and before
    PAUSED = auto()  # until when, as `utc` writes it
    MINORITY = auto()
    STOP_REQUESTED = auto()
    RESTORED = auto()
    LATE = auto()  # an operation was refused since it may have been carried out before
    UNFINISHED = auto()  # another operation has to continue this one
    INTERRUPTED = auto()  # the command of an operation ended early; another one or the lease holder continues
    FIXABLE = auto()  # a wait that the operator can end, so it is announced as a trouble at once
    REPAIR = auto()  # a repair was tried; the kind of the event is its outcome
    SLOW_DISK = auto()


@dataclass(frozen=True, slots=True)
class Remark:
    what: str
    do: str = ""  # an `Advice` if it names a command

    @property
    def commands(self) -> list[str]:
        """The words of each command in `do`, as they are stored beside the text."""
        return [command.words for command in Advice(self.do).commands]

    def __str__(self) -> str:
        return f"{self.what}{DO}{self.do}" if self.do else self.what


@dataclass(frozen=True, slots=True)
class Hold(Remark):
    kind: HoldKind = HoldKind.OTHER


@dataclass(frozen=True, slots=True)
class QueueNote(Remark):
    kind: NoteKind = NoteKind.TROUBLE


@dataclass(frozen=True, slots=True)
class Blocker:
    node: str
    what: str = ""
    kind: BlockerKind = BlockerKind.OPERATOR

    def __str__(self) -> str:
        return f"{self.node} {self.what}"
