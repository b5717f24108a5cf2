"""The form in which a hold or a note travels between processes: a list of parts, each with a kind and a text. Pure."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from typing import TypeVar

from rmqcluster.base.commands import Advice, AdvicePart, Command, LiteralCommand, ServiceCommand, StepStart, ToolCommand
from rmqcluster.base.text import TEXT_LIMIT, printable
from rmqcluster.cluster.core.remarks import Blocker, BlockerKind, Hold, HoldKind, NoteKind, QueueNote, Remark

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
