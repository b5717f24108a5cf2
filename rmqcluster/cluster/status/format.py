"""How texts, names, times and durations are written for people. All times are UTC."""

from collections.abc import Sequence
from datetime import UTC, datetime

from rmqcluster.base.commands import Advice, Shell
from rmqcluster.base.text import TEXT_LIMIT, printable

SHOWN_CHARACTERS = 400
NAME_CHARACTERS = 120


def shown(text: str, limit: int = SHOWN_CHARACTERS) -> str:
    """Make a text safe for a terminal, a log or a page, and cut it to `limit` characters."""
    return printable(text, limit)


def in_full(text: str) -> str:
    """Make a text safe like `shown`, but leave room for the longest text that a member can announce, in a sentence."""
    return printable(text, TEXT_LIMIT + SHOWN_CHARACTERS)


def advice_for(shell: Shell, *parts: str) -> Advice:
    """Join the parts into advice whose text is safe to show, and whose commands are written for `shell`."""
    return Advice(
        *(in_full(part) if isinstance(part, str) else part for part in Advice(*parts).parts), written_for=shell
    )


def name(node: str) -> str:
    """Make a node name that came from outside safe to show."""
    return shown(node, NAME_CHARACTERS)


def names(nodes: tuple[str, ...] | list[str], between: str = ", ") -> str:
    """Join node names, each made safe to show."""
    return between.join(name(node) for node in nodes)


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return a line for each row of a table, with the columns lined up."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows]


def short_name(node: str) -> str:
    """Shorten a node name to its host, so that `rabbit@rabbitmq1` becomes `rabbitmq1`.

    Nodes on `localhost` share their host, so they keep their first part instead.
    """
    prefix, _, host = node.partition("@")
    return prefix if host in ("", "localhost") else host


def duration(seconds: float) -> str:
    """Format a duration like `41s`, `4m12s`, `3h05m` or `2d04h`."""
    total = int(max(0.0, seconds))
    if total < 60:
        return f"{total}s"
    if total < 3600:
        return f"{total // 60}m{total % 60:02d}s"
    if total < 86400:
        return f"{total // 3600}h{total % 3600 // 60:02d}m"
    return f"{total // 86400}d{total % 86400 // 3600:02d}h"


def utc(unix_seconds: float) -> str:
    """Format a time like `2026-01-31 03:11:20Z`, or return `unknown` if it is out of range."""
    try:
        return datetime.fromtimestamp(unix_seconds, UTC).strftime("%Y-%m-%d %H:%M:%SZ")
    except (OverflowError, OSError, ValueError):
        return "unknown"


def clock(unix_seconds: float) -> str:
    """Format the time of day like `03:11:20Z`."""
    return utc(unix_seconds).partition(" ")[2] or "unknown"
