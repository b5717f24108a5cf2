"""Parses the values of options that take a length of time, or a point in time."""

import math
import re
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import click

from rmqcluster.base.config.parse import duration
from rmqcluster.base.moments import in_both_zones
from rmqcluster.base.text import printable
from rmqcluster.errors import WrongArgument

# This is stricter than `datetime.fromisoformat`, which accepts a sign between date and time, reads 18.30 as
# 18:00:00.3, and reads 18-15 as an hour with a time zone.
_TIME = re.compile(
    r"""(?P<date>\d{4}-?(?:\d\d-?\d\d|W\d\d(?:-?\d)?))
    (?:(?:\s+|[^\d+-])(?P<time>\d?\d:\d\d(?::\d\d(?:[.,]\d+)?)?|\d{6}(?:[.,]\d+)?|\d{4}|\d\d(?!-))
    \s*(?:Z|UTC|GMT|(?P<offset>[+-](?:0\d|1[0-4])(?::?[0-5]\d){0,2}))?)?""",
    re.ASCII | re.VERBOSE,
)


class Seconds(click.FloatRange):
    """A click type for a number of seconds, or a duration like `5m`, within a range."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str):
            try:
                value = _seconds(value)
            except ValueError as allowed:
                self.fail(f"give {allowed}", param, ctx)
        return super().convert(value, param, ctx)


def _seconds(text: str) -> float:
    """Parse a number in any spelling, such as `1e3` or `-60`, or a duration, and return it in seconds.

    Raises ValueError, whose message describes the allowed values.
    """
    with suppress(ValueError):
        if not math.isnan(number := float(text)):
            return number
    return duration(text)


def point_in_time(given: str, now: Callable[[], datetime]) -> datetime:
    """Parse a time in ISO 8601, or `+` followed by a duration that counts from `now()`.

    A time that names no zone is in UTC. Raises WrongArgument for any other text.
    """
    text = given.strip()
    with suppress(ValueError, OverflowError):
        if text.startswith("+"):
            delay = timedelta(seconds=_seconds(text[1:]))
            return now() + delay
        if match := _TIME.fullmatch(text.upper()):
            time = re.sub(r"^\d:", r"0\g<0>", match["time"] or "00")  # pad an hour of one digit
            return datetime.fromisoformat(f"{match['date']}T{time}{match['offset'] or 'Z'}").astimezone(UTC)
    raise WrongArgument(
        f'"{printable(given, 80)}" is not a time; give one like 2026-12-24T18:30 (UTC) or 2026-12-24T18:30+01:00, '
        "or one from now like +60, +5m or +1h30m"
    )


def check_order(since: datetime | None, until: datetime | None) -> None:
    """Raise UsageError unless `--since` is before `--until`."""
    if since and until and since >= until:
        times = f"it is {in_both_zones(since)}, and --until is {in_both_zones(until)}"
        raise click.UsageError(f"--since has to be the earlier one, but {times}")
