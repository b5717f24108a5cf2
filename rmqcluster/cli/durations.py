"""Options that take a length of time, or a point in time."""

import math
import re
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import click

from rmqcluster.base.config.parse import duration
from rmqcluster.base.text import printable
from rmqcluster.errors import WrongArgument

# Python alone takes a sign as the separator, 18.30 for 18:00:00.3, and 18-15 for a time zone.
_TIME = re.compile(
    r"""(?P<date>\d{4}-?(?:\d\d-?\d\d|W\d\d(?:-?\d)?))
    (?:(?:\s+|[^\d+-])(?P<time>\d?\d:\d\d(?::\d\d(?:[.,]\d+)?)?|\d{6}(?:[.,]\d+)?|\d{4}|\d\d(?!-))
    \s*(?:Z|UTC|GMT|(?P<offset>[+-](?:0\d|1[0-4])(?::?[0-5]\d){0,2}))?)?""",
    re.ASCII | re.VERBOSE,
)


class Seconds(click.FloatRange):
    """A number of seconds, or a duration like `5m`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str):
            try:
                value = _seconds(value)
            except ValueError as allowed:
                self.fail(f"give {allowed}", param, ctx)
        return super().convert(value, param, ctx)


def _seconds(text: str) -> float:
    """A number in any spelling, such as `1e3` or `-60`, or a duration. Raises ValueError with what is allowed."""
    with suppress(ValueError):
        if not math.isnan(number := float(text)):
            return number
    return duration(text)


def point_in_time(given: str, now: Callable[[], datetime]) -> datetime:
    """A time as in ISO 8601, in UTC unless it names a zone; or `+` and a duration. Raises WrongArgument."""
    text = given.strip()
    with suppress(ValueError, OverflowError):
        if text.startswith("+"):
            ahead = timedelta(seconds=_seconds(text[1:]))
            return now() + ahead
        if found := _TIME.fullmatch(text.upper()):
            time = re.sub(r"^\d:", r"0\g<0>", found["time"] or "00")
            return datetime.fromisoformat(f"{found['date']}T{time}{found['offset'] or 'Z'}").astimezone(UTC)
    raise WrongArgument(
        f'"{printable(given, 80)}" is not a time; give one like 2026-12-24T18:30 (UTC) or 2026-12-24T18:30+01:00, '
        "or one from now like +60, +5m or +1h30m"
    )
