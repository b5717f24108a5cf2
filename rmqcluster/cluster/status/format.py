"""How times, durations and names are written for people; all times are UTC."""

from collections.abc import Sequence
from datetime import UTC, datetime

from rmqcluster.base.commands import Advice, Shell
from rmqcluster.base.text import TEXT_LIMIT, printable

SHOWN_CHARACTERS = 400
NAME_CHARACTERS = 120


def shown(text: str, limit: int = SHOWN_CHARACTERS) -> str:
    """Text made safe for a terminal, a log or a page."""
    return printable(text, limit)


def in_full(text: str) -> str:
    """Like `shown`, with room for the longest text that a member can announce and the words around it."""
    return printable(text, TEXT_LIMIT + SHOWN_CHARACTERS)


def advice_for(shell: Shell, *parts: str) -> Advice:
    """Like `in_full`, with the commands in it written for this shell."""
    return Advice(
        *(in_full(part) if isinstance(part, str) else part for part in Advice(*parts).parts), written_for=shell
    )


def name(node: str) -> str:
    """A node name that came from outside."""
    return shown(node, NAME_CHARACTERS)


def names(nodes: tuple[str, ...] | list[str], between: str = ", ") -> str:
    return between.join(name(node) for node in nodes)


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """A line for each row, its cells below each other."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows]


def short_name(node: str) -> str:
    """`rabbit@rabbitmq1` is `rabbitmq1`; names that share a host keep their first part."""
    first, _, host = node.partition("@")
    return first if host in ("", "localhost") else host


def duration(seconds: float) -> str:
    """`4m12s`, `41s`, `3h05m`, `2d04h`."""
    whole = int(max(0.0, seconds))
    if whole < 60:
        return f"{whole}s"
    if whole < 3600:
        return f"{whole // 60}m{whole % 60:02d}s"
    if whole < 86400:
        return f"{whole // 3600}h{whole % 3600 // 60:02d}m"
    return f"{whole // 86400}d{whole % 86400 // 3600:02d}h"


def utc(unix_seconds: float) -> str:
    """`2026-01-31 03:11:20Z`; `unknown` for what is no time of the calendar."""
    try:
        return datetime.fromtimestamp(unix_seconds, UTC).strftime("%Y-%m-%d %H:%M:%SZ")
    except (OverflowError, OSError, ValueError):
        return "unknown"


def clock(unix_seconds: float) -> str:
    """`03:11:20Z`."""
    return utc(unix_seconds).partition(" ")[2] or "unknown"
