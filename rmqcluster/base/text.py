"""External text: checked or escaped before it reaches a terminal, a log, a command or a key."""

import re
from collections.abc import Callable

Say = Callable[[str], None]
TEXT_LIMIT = 2000  # characters
NAME_LIMIT = 200  # characters of a node name
NODE_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_-]*@[A-Za-z0-9_][A-Za-z0-9_.-]*", re.ASCII)


def printable(text: str, limit: int = TEXT_LIMIT) -> str:
    """One line without control and bidirectional characters (escaped as in Python), cut to `limit` characters."""
    cut = text if len(text) <= limit else text[: limit - 1] + "…"
    if cut.isprintable():
        return cut
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode("ascii") for c in cut)


def quoted(output: str, lines: int) -> str:
    """The last lines of a program's output, without colours."""
    plain = re.sub(r"\x1b\[[0-9;]*m", "", output)
    return "\n".join([f"  | {line}" for line in plain.splitlines() if line.strip()][-lines:])


def is_node_name(text: object) -> bool:
    """May it become part of a key, a command's argument or a line of output?"""
    return isinstance(text, str) and len(text) <= NAME_LIMIT and NODE_NAME.fullmatch(text) is not None
