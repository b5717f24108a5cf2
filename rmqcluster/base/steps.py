"""Advice as a sequence of steps, and its layout on a screen. Pure.

A screen gives each step a line, and each command another. Both are known from the parts of an `Advice`, never from its
text, so a user's name cannot pass for either. A plain string is one step of prose.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, auto

from rmqcluster.base.commands import Advice, AdvicePart, AnyCommand, Shell, StepStart

COMMAND_INDENT = 5  # columns to the right of the steps


class LineKind(Enum):
    PROSE = auto()
    COMMAND = auto()


@dataclass(frozen=True, slots=True)
class StepLine:
    text: str
    kind: LineKind = LineKind.PROSE


Step = list[StepLine]  # it begins with prose


def steps(*actions: str) -> Advice:
    """Join actions into one piece of advice, leaving out empty ones. Give the likeliest first.

    An action ends with its command, if it has one, so that the reader sees every condition before the command.
    """
    present = [step for action in actions if action for step in _parts_by_step(Advice(action))]
    if len(present) == 1:
        return Advice(*present[0])
    parts: list[AdvicePart] = []
    for step in present:
        parts += [StepStart(), *step]
    return Advice(*parts)


def split_steps(advice: Iterable[str]) -> list[Step]:
    """Split each piece of advice into its steps, and each step into prose and commands."""
    pieces = (piece if isinstance(piece, Advice) else Advice(piece) for piece in advice)
    return [_lines(step, piece.shell) for piece in pieces for step in _parts_by_step(piece)]


def _parts_by_step(advice: Advice) -> list[list[str | AnyCommand]]:
    """Return the parts of each step. What precedes the first step, such as a member's name, joins it."""
    groups: list[list[str | AnyCommand]] = [[]]
    for part in advice.parts:
        if isinstance(part, StepStart):
            groups.append([])
        else:
            groups[-1].append(part)
    introduction, *numbered = groups
    return [introduction + numbered[0], *numbered[1:]] if numbered else [introduction]


def _lines(parts: Iterable[str | AnyCommand], shell: Shell) -> Step:
    """Return the lines of one step: each command, and the prose around it."""
    commands: list[str] = []
    texts = [""]  # before the first command, and after each
    for part in parts:
        if isinstance(part, str):
            texts[-1] += part
        elif command := part.written_for(shell):
            commands.append(command)
            texts.append("")
        else:
            texts[-1] = texts[-1].removesuffix(": ")
    lines = [StepLine(texts[0].strip() or "run:")]
    for command, text in zip(commands, texts[1:], strict=True):
        lines.append(StepLine(command, LineKind.COMMAND))
        if prose := text.lstrip(".,; ").rstrip():
            lines.append(StepLine(prose))
    return lines


def step_lines(label: str, to_do: Sequence[Step]) -> list[str]:
    """Lay steps out beside a label such as `DO   `. Several are numbered, and each command is alone on its line."""
    margin = " " * len(label)
    lines: list[str] = []
    for number, (first, *others) in enumerate(to_do, 1):
        bullet = f"{number}. " if len(to_do) > 1 else ""
        lines.append(f"{margin if lines else label}{bullet}{first.text}")
        for line in others:
            indent = len(bullet) if line.kind is LineKind.PROSE else COMMAND_INDENT
            lines.append(f"{margin}{' ' * indent}{line.text}")
    return lines


def list_lines(label: str, sentences: Sequence[str]) -> list[str]:
    """Lay sentences out beside a label such as `NEXT `, one to a line."""
    bullet = "- " if len(sentences) > 1 else ""
    margin = " " * len(label)
    return [f"{margin if index else label}{bullet}{sentence}" for index, sentence in enumerate(sentences)]


def to_paste(purpose: str, *commands: str) -> str:
    """Return a heading, and below it each command alone on a line."""
    return "\n".join([f"{purpose}:", *(f"    {command}" for command in commands)])
