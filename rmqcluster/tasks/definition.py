"""What can be run, and how: the definitions of an operator's file.

[report]                    # the name that a task is submitted under
run = "make-report"         # an executable in the tasks directory of the workers
retries = 3
schedule = "0 6 * * 1-5"
"""

import json
import re
import tomllib
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, fields, replace
from datetime import datetime
from functools import partial
from typing import Any

from rmqcluster.base.config import parse
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.model import Abilities
from rmqcluster.tasks.protocol.functions import SECRET, variable_of
from rmqcluster.tasks.protocol.messages import CONCURRENCY, CONCURRENCY_MAX, VALUES, Limits, is_text
from rmqcluster.tasks.protocol.queues import PRIORITIES, TIERS
from rmqcluster.tasks.schedules import is_ever_due, is_schedule, is_time_zone, next_run

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,99}", re.ASCII)
RUN = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.+-]{0,199}", re.ASCII)
FUNCTION = re.compile(r"[\w.-]{1,120}:[\w.]{1,120}")
VARIABLE = re.compile(r"(?!RMQCLUSTER_TASK_)[A-Za-z_][A-Za-z0-9_]{0,99}", re.ASCII)
VARIABLES_MAX, VALUE_BYTES_MAX, PAYLOAD_BYTES_MAX = 100, 4096, 64 * 1024  # of what every scheduler keeps in memory
MISSED, OVERLAP = ("once", "skip"), ("allow", "skip")
DAYS_30 = 30 * 86400.0


@dataclass(frozen=True, slots=True)
class Definition:
    """One of them. 0 stands for no limit where a number limits how often it runs."""

    name: str
    run: str = ""  # an executable; or else `function`
    priority: str = "normal"
    tier: str = "small"
    memory_bytes: int = 512 * 1024 * 1024
    cpu_seconds: float = 3600.0
    wall_seconds: float = 3600.0
    processes: int = 100
    retries: int = 3  # after the first try
    backoff_seconds: float = 5.0  # before the first retry; doubled each time
    schedule: str = ""  # as in a crontab
    missed: str = "once"  # what becomes of runs that were due while no scheduler worked
    most_at_once: int = 0
    most_per_minute: float = 0.0
    function: str = ""  # like shop.jobs:resize
    environment: Mapping[str, str] = field(default_factory=dict, hash=False)
    secrets: tuple[str, ...] = ()  # names of files that the workers have
    time_zone: str = "UTC"  # of the schedule
    payload: str = ""  # of a scheduled run
    concurrency: int = 1  # tasks of an async function that share a slot
    overlap: str = "allow"  # what becomes of a scheduled run while an earlier one has not ended
    idempotent: bool = False  # running a task twice is harmless

    def __post_init__(self) -> None:
        object.__setattr__(self, "secrets", tuple(self.secrets))  # JSON and TOML give a list

    @property
    def needs(self) -> Abilities | None:
        """None if any worker of its tier can run it."""
        if not (self.function or self.environment or self.secrets):
            return None
        words = frozenset([CONCURRENCY] if self.concurrency > 1 else [])
        return Abilities(frozenset({self.function} - {""}), frozenset(self.secrets), words)

    def needs_of(self, *, has_values: bool) -> Abilities | None:
        """Those of one task, by whether its payload is in the extended form. An executable reads any bytes."""
        needs = self.needs
        return replace(needs, words=needs.words | {VALUES}) if needs and self.function and has_values else needs

    @property
    def limits(self) -> Limits:
        return Limits(self.memory_bytes, self.cpu_seconds, self.wall_seconds, self.processes)

    def content(self) -> dict[str, Any]:
        """All but the name."""
        return {key: value for key, value in asdict(self).items() if key != "name"}

    def next_run(self, after: datetime) -> datetime | None:
        """When its schedule is due next, if ever. Raises ConfigurationError if it cannot be read here."""
        return next_run(self.schedule, self.time_zone, after) if self.schedule else None


_RANGES: Mapping[str, tuple[float, float]] = {
    "memory_bytes": (1024 * 1024, 2**50),
    "cpu_seconds": (1, DAYS_30),
    "wall_seconds": (0.1, DAYS_30),
    "processes": (1, 100_000),
    "retries": (0, 1000),
    "backoff_seconds": (0, 86400),
    "most_at_once": (0, 100_000),
    "most_per_minute": (0, 1_000_000),
    "concurrency": (1, CONCURRENCY_MAX),
}
_CHOICES = {"priority": PRIORITIES, "tier": TIERS, "missed": MISSED, "overlap": OVERLAP}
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
    return of_tables(tables, source)


def of_tables(tables: Mapping[str, object], source: str = "") -> list[Definition]:
    """From the keys of each definition, by its name. Raises ConfigurationError with all that is wrong."""
    place = f"{printable(source, 400)}: " if source else ""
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
    known = {one.name: one for one in fields(Definition) if one.name != "name"}
    for key in given.keys() - known.keys():
        problems.append(f"[{shown}] {printable(key, 50)}: no such setting; there are {', '.join(known)}")
    given = {key: _understood(key, value, known[key].type) for key, value in given.items() if key in known}
    wrong = [text for key in known if key in given and (text := _problem(key, given[key], known[key].type))]
    if "run" not in given and "function" not in given:
        wrong.append("run: missing; give the name of an executable")
    wrong = wrong or _conflicts(given)
    problems += [f"[{shown}] {text}" for text in wrong]
    return None if wrong else Definition(name=name, **{key: given[key] for key in known.keys() & given.keys()})


def _conflicts(given: Mapping[str, Any]) -> list[str]:
    """Between values that are each right."""
    found = ["run: give an executable or a function, not both"] if "run" in given and "function" in given else []
    variables = [*given.get("environment", ()), *map(variable_of, given.get("secrets", ()))]
    twice = sorted({one for one in variables if variables.count(one) > 1})
    found += [f"secrets: the variable {one} would be set twice; rename one" for one in twice]
    if given.get("concurrency", 1) > 1 and "function" not in given:
        found.append("concurrency: only tasks of an async function can share a slot; remove this")
    zone = given.get("time_zone")
    if zone and "schedule" in given and not is_ever_due(given["schedule"], zone):
        found.append(f"schedule: it is never due in {zone}, whose clocks skip all of its times; choose another hour")
    if given.get("idempotent") and given.get("retries") == 0:
        found.append("idempotent: such a task may run twice, which retries = 0 forbids; remove one of them")
    idle = [key for key in ("time_zone", "payload", "overlap") if key in given and "schedule" not in given]
    return found + [f"{key}: it belongs to a schedule; add one, or remove this" for key in idle]


def _understood(key: str, value: Any, kind: Any) -> Any:
    """The value in the form that is stored; unchanged if it has no such form."""
    if key == "payload" and isinstance(value, dict | list):
        with suppress(TypeError, ValueError, RecursionError):
            return json.dumps(value, allow_nan=False)
    if key == "environment" and isinstance(value, Mapping):
        return {name: str(one) if type(one) is int else one for name, one in value.items()}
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
    elif not _FORMS[key][0](value):
        return f"{key}: give {_FORMS[key][1]}"
    return ""


def _matches(pattern: re.Pattern[str], value: object) -> bool:
    return isinstance(value, str) and bool(pattern.fullmatch(value))


def _is_environment(value: object) -> bool:
    pairs = value.items() if isinstance(value, dict) and len(value) <= VARIABLES_MAX else [(None, None)]
    return all(_matches(VARIABLE, name) and is_text(one, VALUE_BYTES_MAX) for name, one in pairs)


def _are_secrets(value: object) -> bool:
    names = value if isinstance(value, list | tuple) and len(value) <= VARIABLES_MAX else [""]
    return all(_matches(SECRET, one) and _matches(VARIABLE, variable_of(one)) for one in names)


_FORMS: Mapping[str, tuple[Callable[[Any], bool], str]] = {
    "idempotent": (lambda value: isinstance(value, bool), "true or false, without quotes"),
    "run": (partial(_matches, RUN), "the name of an executable, without its directory"),
    "function": (partial(_matches, FUNCTION), "a module and a function in it, like shop.jobs:resize"),
    "schedule": (is_schedule, "five fields as in a crontab, like 0 6 * * 1-5, or @daily"),
    "time_zone": (is_time_zone, "a name like Europe/Berlin or UTC"),
    "payload": (lambda value: is_text(value, PAYLOAD_BYTES_MAX), "text, or a table that becomes JSON; up to 64 KiB"),
    "environment": (
        _is_environment,
        'up to 100 variables with text of up to 4 KiB, like { MODE = "fast" }; RMQCLUSTER_TASK_… are reserved',
    ),
    "secrets": (_are_secrets, 'a list of up to 100 names of letters, digits, _, . and -, like ["api_key"]'),
}
