"""Encodes single values that JSON has no type for as *tagged* text, like `~uuid:…` or `~decimal:1.50`."""

import base64
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

MARK = "~"  # begins a tag; an ordinary string that begins with it is escaped with a second one


def tagged(value: object) -> str | None:
    """Return the value as tagged text, or None if its type has no tag."""
    for name, (kind, write, _) in _TYPES.items():
        if isinstance(value, kind):
            return f"{MARK}{name}:{write(value)}"
    return None


def survives_tagging(value: object) -> bool:
    """Tell whether a value that has a tag is certain to be read back unchanged, unlike a subclass or a foreign zone."""
    if type(value) in (datetime, time):
        zone = value.tzinfo  # type: ignore[attr-defined]
        return zone is None or zone is UTC or (type(zone) is ZoneInfo and zone.key is not None)
    return type(value) in (UUID, Decimal, date, timedelta, bytes)


def untagged(name: str, text: str) -> Any:
    """Return the value for a tag's name and the text after its colon. Raises ValueError if either is invalid."""
    if name not in _TYPES:
        raise ValueError(f"there is no type {name[:40]!r}; write {MARK * 2} for a string that begins with {MARK}")
    try:
        return _TYPES[name][2](text)
    except (ValueError, ArithmeticError):
        raise ValueError(f"{text[:80]!r} is no {name}") from None


def without_tags(value: Any) -> Any:
    """Replace each value that would need a tag by its plain text, also inside containers.

    Raises ValueError if a dict would lose an entry.
    """
    if isinstance(value, dict):
        plain = {without_tags(key): without_tags(item) for key, item in value.items()}
        if len(plain) < len(value):
            raise ValueError("two keys differ only in their types")
        return plain
    if isinstance(value, list | tuple | set | frozenset):
        return [without_tags(item) for item in value]
    if isinstance(value, datetime | time):
        return value.isoformat()
    return text.partition(":")[2] if (text := tagged(value)) else value


def _write_moment(value: datetime | time) -> str:
    """Write a datetime or a time in ISO 8601, followed by `[ZONE]` for a ZoneInfo and `[fold]` if that is set."""
    zone = value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None
    return value.isoformat() + (f"[{zone}]" if zone else "") + ("[fold]" if value.fold else "")


def _read_moment(kind: Any, text: str) -> Any:
    """Read what `_write_moment` has written. `kind` is `datetime` or `time`."""
    iso_text, _, zone = text.removesuffix("[fold]").removesuffix("]").partition("[")
    value = kind.fromisoformat(iso_text).replace(fold=int(text.endswith("[fold]")))
    if zone:
        # If the zone is unknown on this machine or has other rules here, keep the offset, so that the instant
        # stays the same.
        with suppress(KeyError, ValueError, OSError):
            in_zone = value.replace(tzinfo=ZoneInfo(zone))
            return in_zone if value.tzinfo is None or in_zone.utcoffset() == value.utcoffset() else value
        if value.tzinfo is None:
            raise ValueError(zone)
    return value


def _write_duration(value: timedelta) -> str:
    """Write a timedelta as exact seconds with six decimals."""
    seconds, microseconds = divmod(abs(value) // timedelta.resolution, 1_000_000)
    return f"{'-' if value.days < 0 else ''}{seconds}.{microseconds:06}"


def _read_duration(text: str) -> timedelta:
    """Read a number of seconds as a timedelta, without the rounding of a float. Raises ValueError if it is too
    large.
    """
    if abs(seconds := Decimal(text)) > timedelta.max.total_seconds():
        raise ValueError(text)
    # Less than a microsecond is zero. Its exact ratio could have a huge denominator, which would be slow to compute.
    numerator, denominator = seconds.as_integer_ratio() if seconds.adjusted() >= -6 else (0, 1)
    return timedelta(microseconds=numerator * 1_000_000 // denominator)


# For each tag: its Python type, the function that writes a value, and the one that reads it.
_TYPES: dict[str, tuple[Any, Callable[[Any], str], Callable[[str], Any]]] = {
    "uuid": (UUID, str, UUID),
    "decimal": (Decimal, Decimal.__str__, Decimal),
    "datetime": (datetime, _write_moment, lambda text: _read_moment(datetime, text)),  # before its base class
    "date": (date, date.isoformat, date.fromisoformat),
    "time": (time, _write_moment, lambda text: _read_moment(time, text)),
    "timedelta": (timedelta, _write_duration, _read_duration),
    "bytes": (
        bytes | bytearray | memoryview,
        lambda value: base64.b64encode(bytes(value)).decode(),
        lambda text: base64.b64decode(text, validate=True),
    ),
}
