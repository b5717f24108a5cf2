"""The remarks that supervisors make to each other and to the operator: holds, blockers and notes about queues.

Each has a kind, by which programs decide, and a text for people. The values of the kinds are announced and stored, so
none is ever renamed.

A hold or a note travels between processes as a list of parts, each with a kind and a text.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum, auto
from functools import partial
from typing import TypeVar

from rmqcluster.base.commands import Advice, AdvicePart, Command, LiteralCommand, ServiceCommand, StepStart, ToolCommand
from rmqcluster.base.text import TEXT_LIMIT, printable

K = TypeVar("K", bound=StrEnum)
_FACT = "fact"
_DECODERS: dict[str, Callable[[str], AdvicePart]] = {
    "step": lambda _: StepStart(),
    "command": Command,
    "tool": ToolCommand,
    "start": partial(ServiceCommand, "start"),
    "stop": partial(ServiceCommand, "stop"),
    "literal": LiteralCommand,
}


class HoldKind(StrEnum):
    """Why a member is held. For each but OTHER, a test follows its advice to the end; see
    `tests/sim/test_sim_holds*.py`.
    """

    OTHER = auto()  # a kind that only a later release knows; it permits nothing
    FORGOTTEN = auto()  # it has retired, or its peers no longer list it; it may rejoin
    OLD_COPY = auto()  # its disk is an old copy, which the operator may accept
    ROLLBACK = auto()  # as OLD_COPY, but the old copies would outvote a newer disk
    DAMAGED = auto()  # its files are damaged, and the operator may accept them as they are
    FOREIGN = auto()  # its volume belongs to another cluster, or was given up by `recover`; it may be replaced
    RENAMED = auto()  # its volume belongs to another node name
    BLANK_DISK = auto()  # its disk is blank, but the cluster knows its name
    ALL_BLANK = auto()  # Redis remembers a cluster, but no disk does
    NO_PLACE = auto()  # the cluster already has as many members as its configured size
    JOINS_LATER = auto()  # its join could cost the members their majority, because one of them is down
    COOKIE = auto()  # the cluster in Redis uses another Erlang cookie
    VERSION = auto()  # its RabbitMQ version does not suit its disk or its peers
    NOT_ADOPTED = auto()  # the cluster is not adopted yet
    UNCHECKED = auto()  # the check of its files does not end
    SPOILED_FOUNDING = auto()  # its founding broker repeatedly held things that no founding creates
    UNPROVEN_JOIN = auto()  # it has joined, but its membership was never confirmed


class BlockerKind(StrEnum):
    """Why the lease holder has not replaced a wiped member."""

    NOTHING = auto()  # nothing stands in the way
    WAITS = auto()  # the obstacle resolves by itself
    OPERATOR = auto()  # the operator has to decide; also used for a kind that only a later release knows
    NEEDED = auto()  # a queue has no majority without its disk, so not even the operator can replace it

    @property
    def holds(self) -> bool:
        """Whether a member with this blocker is held."""
        return self in (BlockerKind.OPERATOR, BlockerKind.NEEDED)


class NoteKind(StrEnum):
    """The kinds of finding of a queue inspection.

    Each is defined by its stored value, optionally a trait, and optionally a text. The trait `harmless` means that the
    note does not degrade the verdict, and `disruptive` that its advice is a restart or a deletion. The text, `follows`,
    says what the lease holder does about it as soon as it can.
    """

    harmless: bool
    disruptive: bool
    follows: str

    def __new__(cls, code: str, trait: str = "", follows: str = "") -> "NoteKind":
        kind = str.__new__(cls, code)
        kind._value_ = code
        kind.follows = follows
        kind.harmless = trait == "harmless"
        kind.disruptive = trait == "disruptive"
        return kind

    TROUBLE = "trouble"  # any fault without a kind of its own
    UNKNOWN = "unknown", "disruptive"  # a kind that only a later release knows
    STUCK = "stuck", "disruptive"
    LEADERLESS = "leaderless", "disruptive"
    SHORT = "short", "", "missing replicas are grown to each queue's target automatically"
    STRAYS = "strays", "", "replicas on other nodes are removed automatically"
    DELETED = "deleted", "", "deleted queues are declared again, empty"
    CONVERTING = "converting"
    FULL = "full"  # a queue is at its limit, and refuses publishers
    LEFTOVERS = "leftovers", "harmless"
    DEAD_LETTERS = "dead_letters", "harmless"
    DRIFT = "drift", "harmless"
    OTHER_LEFTOVERS = "other_leftovers", "harmless"  # leftovers that `provision --prune` does not remove
    MIGRATING = "migrating", "harmless"
    LINK_DOWN = "link_down"  # a migration's link to its source is down
    REFUSING = "refusing"  # running members may refuse or block some clients
    REPAIR_DUE = "repair_due", "", "the monitor repairs this by itself, once no other operation runs"


class Code(StrEnum):
    """Marks a decision or an event that other code has to recognise without reading its text."""

    LOST = auto()  # a member was lost; the event's `values` hold its name
    MOVED = auto()  # the master label moved; `values` hold the new master and the previous one
    PAUSED = auto()  # a pause began; `values` hold its end, as `utc` formats it
    MINORITY = auto()  # the lease was given up for lack of a majority
    STOP_REQUESTED = auto()
    RESTORED = auto()  # a member booted from an older copy of its volume
    LATE = auto()  # an operation was refused, because it may have been carried out before
    UNFINISHED = auto()  # another operation has to continue this one
    INTERRUPTED = auto()  # an operation's command ended early; another command or the lease holder continues
    FIXABLE = auto()  # the member waits for something that the operator can fix, which it announces at once
    REPAIR = auto()  # a repair was tried; the event's kind is its outcome
    OPERATION = auto()  # an operation has begun; `values` hold its kind and its subject, which may be empty
    WARNING = auto()  # a warning has begun, or has ended if the event's kind is "cleared"; `values` hold its kind
    SLOW_DISK = auto()
    QUEUE_DELETED = auto()  # queues of the definitions were missing, and are declared again
    LOSS = auto()  # purges or deletions; `values` hold their number, their messages, and the Unix time of the last
    LARGE_LOSS = auto()  # the same, but notified; a fourth value is "points" if restore points exist
    # An operator's command has ended. `values` hold its name, its `CommandOutcome`, its seconds, and perhaps "rollout".
    COMMAND = auto()
    OMITTED = auto()  # events were dropped from a full day; `values` hold their topic and the Unix time of the last
    # The *sightings*, which a member keeps in the history without writing them to Redis:
    SERVES = auto()  # `values` hold a member, the cluster's size, and all members if it speaks of itself
    AWAY = auto()  # a member, the size, an `AbsenceCause`, and the members that it misses if it has no majority
    LEFT = auto()  # `values` hold a node that the brokers no longer list
    ALARMS = auto()  # `values` hold all present alarms
    REDIS_AWAY = auto()
    REDIS_BACK = auto()
    ROLLOUT = auto()  # the text is a rollout's note; `values` are empty once there is no note


@dataclass(frozen=True, slots=True)
class Remark:
    """A fact for the operator (`what`), and the advice that goes with it (`do`)."""

    what: str
    do: str = ""  # an `Advice` if it names a command

    @property
    def commands(self) -> list[str]:
        """The arguments of each rmqcluster command in `do`."""
        return [command.words for command in Advice(self.do).commands]

    def __str__(self) -> str:
        return f"{self.what} DO: {self.do}" if self.do else self.what


@dataclass(frozen=True, slots=True)
class Hold(Remark):
    """The reason why a node waits for the operator, and what the operator can do."""

    kind: HoldKind = HoldKind.OTHER


@dataclass(frozen=True, slots=True)
class QueueNote(Remark):
    """One finding of a queue inspection."""

    kind: NoteKind = NoteKind.TROUBLE


@dataclass(frozen=True, slots=True)
class Blocker:
    """The lease holder's reason for not replacing the wiped or damaged member `node` yet."""

    node: str
    what: str = ""
    kind: BlockerKind = BlockerKind.OPERATOR

    def __str__(self) -> str:
        return f"{self.node} {self.what}"


@dataclass(frozen=True, slots=True)
class RemarkPart:
    """A remark's fact, or one part of its advice."""

    kind: str
    text: str = ""


def parts_of(remark: Remark, characters: int = TEXT_LIMIT) -> tuple[RemarkPart, ...]:
    """Take a remark apart. Its fact and each piece of prose are cut to `characters`, but no command is."""
    fact = RemarkPart(_FACT, printable(remark.what, characters))
    return fact, *(_encoded(part, characters) for part in Advice(remark.do).parts)


def _encoded(part: AdvicePart, characters: int) -> RemarkPart:
    match part:
        case StepStart():
            return RemarkPart("step")
        case Command():
            return RemarkPart("command", part.words)
        case ToolCommand():
            return RemarkPart("tool", part.line)
        case ServiceCommand():
            return RemarkPart(part.action, part.node)
        case LiteralCommand():
            return RemarkPart("literal", part.line)
    return RemarkPart("prose", printable(part, characters))


def read_hold(text: str, code: str | None, parts: Sequence[RemarkPart] | None) -> Hold:
    """Put a hold together from the code of its kind and its parts. Without parts, its whole `text` is the fact."""
    return Hold(*_fact_and_advice(text, parts), _kind(code, HoldKind.OTHER))


def read_note(text: str, code: str | None, parts: Sequence[RemarkPart] | None) -> QueueNote:
    """Put a note about queues together, in the same way as a hold."""
    return QueueNote(*_fact_and_advice(text, parts), _kind(code, NoteKind.UNKNOWN))


def read_blocker(text: str, code: str | None) -> Blocker:
    """Put a blocker together from its text, which begins with the node's name, and the code of its kind."""
    node, _, reason = text.partition(" ")
    return Blocker(node, reason, _kind(code, BlockerKind.OPERATOR))


def _fact_and_advice(text: str, parts: Sequence[RemarkPart] | None) -> tuple[str, Advice]:
    """Join a remark's parts. A kind of part that only a later release knows becomes prose."""
    if not parts:
        return text, Advice()
    fact = "".join(part.text for part in parts if part.kind == _FACT)
    return fact, Advice(*(_DECODERS.get(part.kind, str)(part.text) for part in parts if part.kind != _FACT))


def _kind(code: str | None, unknown: K) -> K:
    """Return the kind that `code` names, or `unknown` if there is none such."""
    return next((kind for kind in type(unknown) if kind == code), unknown)
