"""Checks or escapes untrusted text before it reaches a terminal, a log, a command or a Redis key."""

import re
from collections.abc import Callable

from rmqcluster.base.amounts import and_more

Say = Callable[[str], None]  # a function that shows a line to the operator
TEXT_LIMIT = 2000  # characters
NAME_LIMIT = 200  # characters of a node name
NODE_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_-]*@[A-Za-z0-9_][A-Za-z0-9_.-]*", re.ASCII)


def printable(text: str, limit: int = TEXT_LIMIT) -> str:
    """Return the text as one line that is safe to print, cut to `limit` characters before it is escaped.

    Control and bidirectional characters are escaped as in Python's string literals.
    """
    shortened = text if len(text) <= limit else text[: limit - 1] + "…"
    if shortened.isprintable():
        return shortened
    return "".join(char if char.isprintable() else char.encode("unicode_escape").decode("ascii") for char in shortened)


def quoted(output: str, lines: int) -> str:
    """Return the last non-empty lines of a program's output, without colours, and with `  | ` before each.

    Other control characters are not escaped.
    """
    plain = re.sub(r"\x1b\[[0-9;]*m", "", output)
    return "\n".join([f"  | {line}" for line in plain.splitlines() if line.strip()][-lines:])


def listed(names: tuple[str, ...], limit: int = 4) -> str:
    """Join the first `limit` names, and say how many more there are, as in "a, b, c, d and 2 more"."""
    return ", ".join(names[:limit]) + and_more(len(names) - limit)


def is_node_name(text: object) -> bool:
    """Tell whether a value is a node name that is safe to use in a Redis key, an argument or a line of output."""
    return isinstance(text, str) and len(text) <= NAME_LIMIT and NODE_NAME.fullmatch(text) is not None


def rounded(value: float, digits: int = 2) -> str:
    """Format a number without an exponent, such as "6,580" or "0.25". Decimals stop at `digits` significant ones."""
    if abs(value) >= 10 ** (digits - 1):
        return f"{value:,.0f}"
    significant = float(f"{value:.{digits}g}")
    return f"{significant:.9f}".rstrip("0").rstrip(".")
