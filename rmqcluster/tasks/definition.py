"""What can be run, and how: the definitions of an operator's file.

[report]                    # the name that a task is submitted under
run = "make-report"         # an executable in the tasks directory of the workers
retries = 3
schedule = "0 6 * * 1-5"
"""

import re
import tomllib
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, fields
from datetime import datetime
from typing import Any

from cronsim import CronSim, CronSimError

from rmqcluster.config import parse
from rmqcluster.errors import ConfigurationError
from rmqcluster.text import printable
from rmqcluster.worker.messages import Limits
from rmqcluster.worker.queues import PRIORITIES, TIERS

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,99}", re.ASCII)
RUN = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]{0,199}", re.ASCII)
MISSED = ("once", "skip")
DAYS_30 = 30 * 86400.0


@dataclass(frozen=True, slots=True)
class Definition:
    """One of them. 0 stands for no limit where a number limits how often it runs."""

    name: str
    run: str
    priority: str = "normal"
    tier: str = "small"
    memory_bytes: int = 512 * 1024 * 1024
    cpu_seconds: float = 3600.0
    wall_seconds: float = 3600.0
    processes: int = 100
    retries: int = 3  # after the first try
    backoff_seconds: float = 5.0  # before the first retry; doubled each time
    schedule: str = ""  # as in a crontab, in UTC
    missed: str = "once"  # what becomes of runs that were due while no scheduler worked
    most_at_once: int = 0
    most_per_minute: float = 0.0

    @property
    def limits(self) -> Limits:
        return Limits(self.memory_bytes, self.cpu_seconds, self.wall_seconds, self.processes)

    def content(self) -> dict[str, Any]:
        """All but the name."""
        return {key: value for key, value in asdict(self).items() if key != "name"}

    def next_run(self, after: datetime) -> datetime | None:
        """When its schedule is due next."""
        return next(CronSim(self.schedule, after)) if self.schedule else None


_RANGES: Mapping[str, tuple[float, float]] = {
    "memory_bytes": (1024 * 1024, 2**50),
    "cpu_seconds": (1, DAYS_30),
    "wall_seconds": (0.1, DAYS_30),
    "processes": (1, 100_000),
    "retries": (0, 1000),
    "backoff_seconds": (0, 86400),
    "most_at_once": (0, 100_000),
    "most_per_minute": (0, 1_000_000),
}
_CHOICES = {"priority": PRIORITIES, "tier": TIERS, "missed": MISSED}
_SCHEDULES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


def read(text: str, source: str = "") -> list[Definition]:
    """The definitions of a file, whose name is `source`. Raises ConfigurationError with all that is wrong."""
    place = f"{printable(source, 400)}: " if source else ""
    try:
        tables = tomllib.loads(text.removeprefix("\ufeff"))
    except ValueError as error:
        advice = 'write [NAME] once, then KEY = VALUE; text, sizes and durations take straight quotes: "512MB"'
        raise ConfigurationError(f"{place}no TOML: {printable(str(error), 200)}; {advice}") from None
    except RecursionError:
        raise ConfigurationError(f"{place}nested too deeply; the limit is one level, [NAME] with its keys") from None
    problems: list[str] = []
    found = [one for name, given in tables.items() if (one := _definition(name, given, problems)) is not None]
    if problems:
        raise ConfigurationError("\n".join(place + one for one in problems))
    return found


def _definition(name: str, given: object, problems: list[str]) -> Definition | None:
    shown = printable(name, 100)
    if not NAME.fullmatch(name):
        problems.append(f"[{shown}]: a name has up to 100 letters, digits, _ and -")
    if not isinstance(given, dict):
        problems.append(f"{shown}: stands outside of a definition; begin one with [NAME]")
        return None
    known = {field.name: field for field in fields(Definition) if field.name != "name"}
    for key in given.keys() - known.keys():
        problems.append(f"[{shown}] {printable(key, 50)}: no such setting; there are {', '.join(known)}")
    given = {key: _understood(key, value, known[key].type) for key, value in given.items() if key in known}
    wrong = [text for key in known if key in given and (text := _problem(key, given[key], known[key].type))]
    if "run" not in given:
        wrong.append("run: missing; give the name of an executable")
    problems += [f"[{shown}] {text}" for text in wrong]
    return None if wrong else Definition(name=name, **{key: given[key] for key in known.keys() & given.keys()})


def _understood(key: str, value: Any, kind: Any) -> Any:
    """The value in the form that is stored; unchanged if it has no such form."""
    if isinstance(value, str):
        word = value.strip().lower()
        with suppress(ValueError):
            if key.endswith("_bytes"):
                return parse.size(value)
            if key.endswith("_seconds"):
                return parse.duration(value)
            if key in _RANGES:
                return kind(value)
        return word if key in _CHOICES else _SCHEDULES.get(word, value) if key == "schedule" else value
    return int(value) if kind is int and isinstance(value, float) and value.is_integer() else value


def _allowed(key: str, kind: Any) -> str:
    low, high = _RANGES[key]
    if key.endswith("_bytes"):
        return 'a size from "1MB" to "1PB", like "512MB"; a plain number counts bytes'
    if key.endswith("_seconds"):
        return f'a duration from {low:g} seconds to "{high / 86400:g}d", like 30, "30s" or "1h30m"'
    return f"a{' whole' if kind is int else ''} number from {low:.0f} to {high:.0f}"


def _problem(key: str, value: Any, kind: Any) -> str:
    """What is wrong with the value, or ""."""
    if key in _RANGES:
        low, high = _RANGES[key]
        allowed = int if kind is int else int | float
        if isinstance(value, bool) or not isinstance(value, allowed) or not low <= value <= high:
            return f"{key}: give {_allowed(key, kind)}"
    elif key in _CHOICES:
        if value not in _CHOICES[key]:
            return f"{key}: give {' or '.join(_CHOICES[key])}"
    elif key == "run":
        if not isinstance(value, str) or not RUN.fullmatch(value):
            return "run: give the name of an executable, without its directory"
    elif key == "schedule":
        try:
            CronSim(value, datetime(2026, 1, 1))  # noqa: DTZ001 - only its form is checked
            is_wrong = len(value.split()) != 5  # a sixth would be seconds
        except (CronSimError, TypeError, AttributeError):
            is_wrong = True
        if is_wrong:
            return "schedule: give five fields as in a crontab, like 0 6 * * 1-5"
    return ""
