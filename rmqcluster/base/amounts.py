"""Puts counts and sizes into words."""

UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


def plural(count: object, thing: str) -> str:
    """Return the noun as it follows this count: "queue" after 1, and otherwise "queues"."""
    return thing if count == 1 else f"{thing}s"


def quantity(count: float, thing: str) -> str:
    """Format a count with its noun, such as "1 message" or "1,200 messages"."""
    return f"{count:,.0f} {plural(round(count), thing)}"


def and_more(omitted_count: int) -> str:
    """Return the end of a shortened list, such as " and 2 more", or "" if nothing was left out."""
    return f" and {omitted_count} more" if omitted_count > 0 else ""


def size_in_words(size: float) -> str:
    """Format a number of bytes, as in "1.5 GiB"."""
    unit = 0
    while size >= 1024 and unit < len(UNITS) - 1:
        size = size / 1024
        unit = unit + 1
    return f"{size:.1f} {UNITS[unit]}" if unit else f"{size:.0f} B"


def mebibytes(size: float, decimals: int = 0) -> str:
    """Format a number of bytes in one fixed unit, so that sizes are easy to compare, as in "1,536 MiB"."""
    return f"{size / 2**20:,.{decimals}f} MiB"
