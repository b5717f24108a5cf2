"""Fits a screen to a terminal's width without breaking what is to be copied."""

import re
import textwrap

WIDTH_MIN = 40
_NAMES_COMMAND = re.compile(r"\b(?:rmqcluster|rabbitmqctl) [-a-z]")
_TABLE_ROW = re.compile(r"\S  +\S.*\S  +\S")
_LABEL = re.compile(r"(?:[A-Z]+  +|NEXT |DON'T |WARN | *)(?:\d+\. |- |fix: )?")


def wrapped(screen: str, width: int) -> str:
    """Wrap the prose of a finished screen, and indent each continuation.

    A line stays whole if it has a command of rmqcluster or rabbitmqctl, looks like a table's row, or is indented
    directly below a line that ends with a colon.

    It works on text because a stack's screen is made inside a container, which does not know the terminal.
    """
    result: list[str] = []
    previous = ""
    for line in screen.split("\n"):
        is_to_paste = previous.endswith(":") and _indent(line) > _indent(previous)
        if len(line) <= width or is_to_paste or _NAMES_COMMAND.search(line) or _TABLE_ROW.search(line):
            result.append(line)
        else:
            result += _wrap(line, max(width, WIDTH_MIN))
        previous = line
    return "\n".join(result)


def _wrap(line: str, width: int) -> list[str]:
    label = _LABEL.match(line)
    hanging = " " * max(2, label.end() if label else 0)
    return textwrap.wrap(line, width, subsequent_indent=hanging, break_long_words=False, break_on_hyphens=False)


def _indent(line: str) -> int:
    return len(line) - len(line.lstrip(" "))
