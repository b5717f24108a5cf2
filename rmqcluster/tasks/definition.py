"""Task definitions, which say what to run and with which limits, and how they are read from TOML and checked.

A file has one table for each definition:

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
# These limits are low because every scheduler keeps all definitions in memory.
VARIABLES_MAX = 100  # environment variables, and also secrets
VALUE_BYTES_MAX = 4096  # the value of one variable
PAYLOAD_BYTES_MAX = 64 * 1024  # the payload of a scheduled run
MISSED = ("once", "skip")
OVERLAP = ("allow", "skip")
DAYS_30 = 30 * 86400.0  # seconds


@dataclass(frozen=True, slots=True)
class Definition:
    """What the tasks with one name run, and with which limits, retries and schedule.

    For `most_at_once` and `most_per_minute`, 0 means no limit.
    """

    name: str
    run: str = ""  # the name of an executable; empty if `function` is set
    priority: str = "normal"
    tier: str = "small"  # the smallest size of worker that may run it
    memory_bytes: int = 512 * 1024 * 1024
    cpu_seconds: float = 3600.0
    wall_seconds: float = 3600.0
    processes: int = 100
    retries: int = 3  # how many more tries follow a failed first one
    backoff_seconds: float = 5.0  # the delay before the first retry; it doubles with each one, up to about an hour
    schedule: str = ""  # as in a crontab
    missed: str = "once"  # whether runs that were due while no scheduler worked are made up for once, or skipped
    most_at_once: int = 0
    most_per_minute: float = 0.0
    function: str = ""  # like shop.jobs:resize
    environment: Mapping[str, str] = field(default_factory=dict, hash=False)
    secrets: tuple[str, ...] = ()  # names of files that the workers have
    time_zone: str = "UTC"  # the zone in which the schedule is read
    payload: str = ""  # the input of a scheduled run
    concurrency: int = 1  # how many tasks of an async function may share a slot
    overlap: str = "allow"  # whether a scheduled run starts while an earlier one has not ended, or is skipped
    idempotent: bool = False  # running a task twice is harmless

    def __post_init__(self) -> None:
        object.__setattr__(self, "secrets", tuple(self.secrets))  # JSON and TOML give a list

    @property
    def needs(self) -> Abilities | None:
        """What a worker must have to run these tasks, or None if any worker of the tier can run them.

        It is None only without a function, an environment and secrets. Any other task goes to one worker as a direct
        offer, even if the abilities that it needs are empty.
        """
        if not (self.function or self.environment or self.secrets):
            return None
        features = frozenset([CONCURRENCY] if self.concurrency > 1 else [])
        return Abilities(frozenset({self.function} - {""}), frozenset(self.secrets), features)

    def needs_of(self, *, has_values: bool) -> Abilities | None:
        """Return what a worker must have to run one particular task.

        `has_values` says that the task's payload is in the exact form of `protocol.values`, which a worker must be
        able to decode for a function. An executable reads any bytes, so it needs nothing more.
        """
        needs = self.needs
        return replace(needs, words=needs.words | {VALUES}) if needs and self.function and has_values else needs

    @property
    def limits(self) -> Limits:
        return Limits(self.memory_bytes, self.cpu_seconds, self.wall_seconds, self.processes)

    def content(self) -> dict[str, Any]:
        """Return all fields except the name, as a dict."""
        return {key: value for key, value in asdict(self).items() if key != "name"}

    def next_run(self, after: datetime) -> datetime | None:
        """Return when the schedule is next due after that time, or None if it never is or there is no schedule.

        Raises ConfigurationError if the schedule or its time zone cannot be read on this machine.
        """
        return next_run(self.schedule, self.time_zone, after) if self.schedule else None


# The lowest and the highest value of each numeric setting.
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
    """Parse and check the definitions in a TOML text. `source` is the file's name, for error messages.

    Raises ConfigurationError for invalid TOML, and for invalid definitions as `of_tables` does.
    """
    place = f"{printable(source, 400)}: " if source else ""
    try:
        tables = tomllib.loads(text)
    except ValueError as error:
        advice = 'write [NAME] once, then KEY = VALUE; text, sizes and durations take straight quotes: "512MB"'
        raise ConfigurationError(f"{place}no TOML: {printable(str(error), 200)}; {advice}") from None
    except RecursionError:
        raise ConfigurationError(f"{place}nested too deeply; the limit is one level, [NAME] with its keys") from None
    return of_tables(tables, source)


def of_tables(tables: Mapping[str, object], source: str = "") -> list[Definition]:
    """Check and build definitions from a mapping of each one's name to its settings.

    Raises ConfigurationError with a line for each problem, which begins with `source` if that is given. Conflicts
    between a definition's settings are reported only once each of them is valid.
    """
    place = f"{printable(source, 400)}: " if source else ""
    problems: list[str] = []
    definitions = [
        definition for name, table in tables.items() if (definition := _definition(name, table, problems)) is not None
    ]
    if problems:
        raise ConfigurationError("\n".join(place + problem for problem in problems))
    return definitions


def _definition(name: str, table: object, problems: list[str]) -> Definition | None:
    """Build one definition from its table, and append whatever is wrong to `problems`.

    Returns None if its settings do not allow a definition to be built.
    """
    shown_name = printable(name, 100)
    if not NAME.fullmatch(name):
        problems.append(f"[{shown_name}]: a name has up to 100 letters, digits, _ and -")
    if not isinstance(table, dict):
        problems.append(f"{shown_name}: stands outside of a definition; begin one with [NAME]")
        return None
    valid_fields = {member.name: member for member in fields(Definition) if member.name != "name"}
    for key in table.keys() - valid_fields.keys():
        problems.append(f"[{shown_name}] {printable(key, 50)}: no such setting; there are {', '.join(valid_fields)}")
    table = {
        key: _normalised(key, value, valid_fields[key].type) for key, value in table.items() if key in valid_fields
    }
    own_problems = [
        text for key in valid_fields if key in table and (text := _problem(key, table[key], valid_fields[key].type))
    ]
    if "run" not in table and "function" not in table:
        own_problems.append("run: missing; give the name of an executable")
    own_problems = own_problems or _conflicts(table)
    problems += [f"[{shown_name}] {text}" for text in own_problems]
    return (
        None
        if own_problems
        else Definition(name=name, **{key: table[key] for key in valid_fields.keys() & table.keys()})
    )


def _conflicts(settings: Mapping[str, Any]) -> list[str]:
    """Return a message for each conflict between settings that are each valid on their own."""
    conflicts = (
        ["run: give an executable or a function, not both"] if "run" in settings and "function" in settings else []
    )
    variables = [*settings.get("environment", ()), *map(variable_of, settings.get("secrets", ()))]
    duplicates = sorted({variable for variable in variables if variables.count(variable) > 1})
    conflicts += [f"secrets: the variable {variable} would be set twice; rename one" for variable in duplicates]
    if settings.get("concurrency", 1) > 1 and "function" not in settings:
        conflicts.append("concurrency: only tasks of an async function can share a slot; remove this")
    zone = settings.get("time_zone")
    if zone and "schedule" in settings and not is_ever_due(settings["schedule"], zone):
        conflicts.append(
            f"schedule: it is never due in {zone}, whose clocks skip all of its times; choose another hour"
        )
    if settings.get("idempotent") and settings.get("retries") == 0:
        conflicts.append("idempotent: such a task may run twice, which retries = 0 forbids; remove one of them")
    without_schedule = [
        key for key in ("time_zone", "payload", "overlap") if key in settings and "schedule" not in settings
    ]
    return conflicts + [f"{key}: it belongs to a schedule; add one, or remove this" for key in without_schedule]


def _normalised(key: str, value: Any, kind: Any) -> Any:
    """Convert a setting to the form in which it is stored, such as "512MB" to bytes. `kind` is its field's type.

    A value that cannot be converted is returned unchanged, so that `_problem` reports it.
    """
    if key == "payload" and isinstance(value, dict | list):
        with suppress(TypeError, ValueError, RecursionError):
            return json.dumps(value, allow_nan=False)
    if key == "environment" and isinstance(value, Mapping):
        return {name: str(item) if type(item) is int else item for name, item in value.items()}
    if isinstance(value, str):
        lowered = value.strip().lower()
        with suppress(ValueError):
            if key.endswith("_bytes"):
                return parse.size(value)
            if key.endswith("_seconds"):
                return parse.duration(value)
            if key in _RANGES:
                return kind(value)
        if key in _CHOICES:
            return lowered
        return _SCHEDULES.get(lowered, value) if key == "schedule" else value
    return int(value) if kind is int and isinstance(value, float) and value.is_integer() else value


def _allowed(key: str, kind: Any) -> str:
    """Describe the values that a numeric setting may have, for an error message."""
    low, high = _RANGES[key]
    if key.endswith("_bytes"):
        return 'a size from "1MB" to "1PB", like "512MB"; a plain number counts bytes'
    if key.endswith("_seconds"):
        return f'a duration from {low:g} seconds to "{high / 86400:g}d", like 30, "30s" or "1h30m"'
    return f"a{' whole' if kind is int else ''} number from {low:.0f} to {high:.0f}"


def _problem(key: str, value: Any, kind: Any) -> str:
    """Return a message that says what is wrong with the setting's value, or "" if it is valid."""
    if key in _RANGES:
        low, high = _RANGES[key]
        number_type = int if kind is int else int | float
        if isinstance(value, bool) or not isinstance(value, number_type) or not low <= value <= high:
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
    if not isinstance(value, dict) or len(value) > VARIABLES_MAX:
        return False
    return all(_matches(VARIABLE, name) and is_text(text, VALUE_BYTES_MAX) for name, text in value.items())


def _are_secrets(value: object) -> bool:
    if not isinstance(value, list | tuple) or len(value) > VARIABLES_MAX:
        return False
    return all(_matches(SECRET, name) and _matches(VARIABLE, variable_of(name)) for name in value)


# For each remaining setting: a test of its value, and the words that tell the user what to give instead.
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
