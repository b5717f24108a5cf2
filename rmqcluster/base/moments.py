"""Reads the times that an operator types, and shows them in a way that leaves no doubt about the zone."""

from contextlib import suppress
from datetime import UTC, datetime, time, timedelta

from rmqcluster.base.config import parse
from rmqcluster.base.text import printable
from rmqcluster.errors import WrongArgument

EXAMPLES = "14:04, '2026-03-01 14:04', 2026-03-01T13:04Z, or 30m for half an hour ago"
YEARS = range(1971, 9000)  # in which every zone's offset can be looked up


def parse_moment(text: str, now: datetime) -> datetime:
    """Return the time that `text` names, in UTC. Raises WrongArgument.

    It is a date with or without a time, a time of the last 24 hours, or a duration that counts back from `now`.
    Without a zone, it is in this machine's.
    """
    try:
        moment = _as_typed(text.strip(), now)
        if moment.year not in YEARS:
            raise ValueError(moment)
    except (ValueError, OverflowError):
        raise WrongArgument(f"{printable(text, 60)!r} is not a time; write it like {EXAMPLES}") from None
    if moment.tzinfo is None and moment.astimezone(UTC) != moment.replace(fold=1).astimezone(UTC):
        raise WrongArgument(
            f"the clocks were changed around {moment:%Y-%m-%d %H:%M}, so that time is unclear; "
            f"add its offset from UTC, as in {moment.astimezone().isoformat(timespec='minutes')}"
        )
    return moment.astimezone(UTC)


def _as_typed(text: str, now: datetime) -> datetime:
    """Parse a time, which has no zone unless the text gives one. Raises ValueError."""
    text = text.removesuffix(" UTC") + "Z" if text.endswith(" UTC") else text
    if text[-1:].isalpha():  # A bare number could be meant as any unit.
        with suppress(ValueError):
            return now - timedelta(seconds=parse.duration(text))
    hours, colon, rest = text.partition(":")
    if not colon or len(hours) > 2:
        return datetime.fromisoformat(text)
    time_of_day = time.fromisoformat(f"{hours:0>2}:{rest}")
    today = datetime.combine(now.astimezone(time_of_day.tzinfo).date(), time_of_day)
    return today if today.astimezone(UTC) <= now else today - timedelta(days=1)


def in_both_zones(moment: datetime) -> str:
    """Return the time in this machine's zone and, if that differs, also in UTC."""
    local = moment.astimezone()
    in_utc = f"{moment.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC"
    return f"{local:%Y-%m-%d %H:%M:%S %Z} ({in_utc})" if local.utcoffset() else in_utc
