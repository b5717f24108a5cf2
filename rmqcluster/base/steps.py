"""Advice as a sequence of steps, and its layout on a screen. Pure.

Advice travels as one line, `(1) do this (2) if that fails: COMMAND`. That is what JSON and the screens of earlier
releases show. Our screens give each step a line, and each command another. Advice without numbers is one step.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto

from rmqcluster.base.commands import TOOLS, Advice

COMMAND_INDENT = 5  # columns to the right of the steps
_COMMAND_MARK = "\0"  # stands in for a command while the text is split
_FIRST_STEP = re.compile(r"(?:^|(?<=: ))\(1\) (?=.* \(2\) )")
_TOOL_AT_END = re.compile(rf"(.*?:) +((?:{TOOLS}) (?:(?!\. [A-Z]).)*)")
_SPACE_AFTER_LOOKALIKE = re.compile(rf"(?<=:) (?= *(?:\(1\)|{TOOLS}))")


class LineKind(Enum):
    PROSE = auto()
    COMMAND = auto()  # one of our commands, which came as a `Command` object
    TOOL = auto()  # another program's, found in the text. In an earlier release's advice, a name can pass for one.


@dataclass(frozen=True, slots=True)
class StepLine:
    text: str
    kind: LineKind = LineKind.PROSE


Step = list[StepLine]  # it begins with prose


def steps(*actions: str) -> Advice:
    """Join actions into one piece of advice, leaving out empty ones. Give the likeliest first.

    An action ends with its command, if it has one, so that the reader sees every condition before the command.
    """
    present = [action for action in actions if action]
    if len(present) == 1:
        return Advice(present[0])
    parts: list[str] = []
    for number, action in enumerate(present, 1):
        parts += [f" ({number}) " if parts else "(1) ", action]
    return Advice(*parts)


def as_prose(names: str) -> str:
    """Escape users' names for advice of one step, so that they begin neither a step nor another program's command."""
    return _SPACE_AFTER_LOOKALIKE.sub(r"\\x20", names)


def split_steps(advice: Iterable[str]) -> list[Step]:
    """Split each piece of advice into its steps, and each step into prose and commands."""
    result = []
    for item in advice:
        whole = item if isinstance(item, Advice) else Advice(item)
        commands = (command.written_for(whole.shell) for command in whole.commands)
        text = "".join(
            part.replace(_COMMAND_MARK, "") if isinstance(part, str) else _COMMAND_MARK for part in whole.parts
        )
        result += [_lines(step, commands) for step in _split_at_numbers(text)]
    return result


def _split_at_numbers(text: str) -> Iterator[str]:
    """Yield the text of each step. What precedes the first number, such as a member's name, joins the first step."""
    if not _FIRST_STEP.search(text):
        yield text
        return
    rest = _FIRST_STEP.sub("", text, count=1)
    number = 2
    while rest:
        step, _, rest = rest.partition(f" ({number}) ")
        yield step
        number += 1


def _lines(step: str, commands: Iterator[str]) -> Step:
    """Split one step into lines of prose and commands. Each mark in it is replaced by the next of `commands`."""
    first, *after_commands = step.split(_COMMAND_MARK)
    lines = _prose_and_tool(first.strip() or "run:")
    for text in after_commands:
        lines.append(StepLine(next(commands), LineKind.COMMAND))
        if prose := text.lstrip(".,; ").rstrip():
            lines += _prose_and_tool(prose)
    return lines


def _prose_and_tool(text: str) -> Step:
    """Set a final command of another program apart, unless it is inside brackets that began before it."""
    match = _TOOL_AT_END.fullmatch(text)
    if match is None or match[1].count("(") > match[1].count(")"):
        return [StepLine(text)]
    return [StepLine(match[1]), StepLine(match[2], LineKind.TOOL)]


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
