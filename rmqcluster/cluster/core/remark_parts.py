"""The form in which a hold or a note travels between processes: a list of parts, each with a kind and a text. Pure."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from rmqcluster.base.commands import Advice, AdvicePart, Command, LiteralCommand, ServiceCommand, StepStart, ToolCommand
from rmqcluster.base.text import TEXT_LIMIT, printable
from rmqcluster.cluster.core.remarks import Remark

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


def fact_and_advice(parts: Sequence[RemarkPart]) -> tuple[str, Advice]:
    """Put a remark together again. A kind of part that only a later release knows becomes prose."""
    fact = "".join(part.text for part in parts if part.kind == _FACT)
    return fact, Advice(*(_DECODERS.get(part.kind, str)(part.text) for part in parts if part.kind != _FACT))
