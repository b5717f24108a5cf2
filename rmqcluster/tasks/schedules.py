"""When a schedule is due.

cronsim lists the clock times that a schedule names, and this module places them in the zone. Given the zone itself,
cronsim loses runs where the clocks change by other than an hour, or not on the hour.
"""

from datetime import UTC, datetime, timedelta, tzinfo
from itertools import takewhile
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from rmqcluster.errors import ConfigurationError

YEARS_AHEAD = 50  # the rarest day, 29 February on a given weekday, returns within 40
_NO_SCHEDULE = (CronSimError, ValueError, TypeError, AttributeError)
_NO_ZONE = (KeyError, ValueError, TypeError, OSError, RecursionError)


def next_run(schedule: str, time_zone: str, after: datetime) -> datetime | None:
    """Returns the first run later than `after`, in UTC, or None if there will be none.

    A time of day that the clocks skip is due when the gap ends; one that they repeat, the first time.
    A schedule whose minute or hour begins with `*` is due whenever the clocks show one of its times.
    Raises ConfigurationError for a schedule or a zone that cannot be read here.
    """
    zone, after = _zone(time_zone), after.astimezone(UTC)
    shown = after.astimezone(zone).replace(tzinfo=None)
    setback = _instants(shown, zone)[-1] - after  # if the clocks are about to go back, earlier times come again
    clock_times = _clock_times(schedule, shown - setback)
    fields = schedule.split()
    is_fixed = len(fields) == 5 and not any(field.startswith("*") for field in fields[:2])
    runs: list[datetime] = []
    for clock_time in takewhile(lambda at: at.year <= after.year + YEARS_AHEAD, clock_times):
        instants = [_first_reached(clock_time, zone)] if is_fixed else _instants(clock_time, zone)
        runs += [instant for instant in instants if instant > after]
        if instants and instants[0] > after:  # no later clock time can come before this one
            break
    return min(runs, default=None)


def is_ever_due(schedule: str, time_zone: str) -> bool:
    """Counts from a fixed day, so that a definition is valid or not whenever it is read. Raises as `next_run`."""
    return next_run(schedule, time_zone, datetime(2026, 1, 1, tzinfo=UTC)) is not None


def is_schedule(value: object) -> bool:
    """Has it five fields that name a day of the calendar? A sixth would be seconds."""
    if not isinstance(value, str) or len(value.split()) != 5:
        return False
    try:
        return is_ever_due(value, "UTC")
    except ConfigurationError:
        return False


def is_time_zone(value: str) -> bool:
    try:
        _zone(value)
    except ConfigurationError:
        return False
    return value not in ("localtime", "posixrules")  # each scheduler's host would have its own


def _zone(name: str) -> tzinfo:
    try:
        return UTC if name == "UTC" else ZoneInfo(name)
    except _NO_ZONE:
        raise ConfigurationError(f"the time zone {name!r:.100} is unknown here; correct it, or update tzdata") from None


def _clock_times(schedule: str, after: datetime) -> CronSim:
    try:
        return CronSim(schedule, after)
    except _NO_SCHEDULE:
        raise ConfigurationError(f"{schedule!r:.100} is no schedule; give five fields as in a crontab") from None


def _instants(clock_time: datetime, zone: tzinfo) -> list[datetime]:
    """Returns when the zone's clocks show this time: never, once or twice."""
    first, second = (clock_time.replace(tzinfo=zone, fold=fold).astimezone(UTC) for fold in (0, 1))
    return [] if first > second else sorted({first, second})  # in a gap, PEP 495 reverses their order


def _first_reached(clock_time: datetime, zone: tzinfo) -> datetime:
    while not (instants := _instants(clock_time, zone)):
        clock_time += timedelta(minutes=1)
    return instants[0]
