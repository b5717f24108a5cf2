"""Computes when a crontab schedule is next due in a time zone.

A *clock time* is what a wall clock shows, without a zone, and an *instant* is a moment in UTC. cronsim lists the clock
times that a schedule names, and this module places them in the zone. If cronsim is given the zone itself, it loses runs
where the clocks change by other than an hour, or not on the hour.
"""

from datetime import UTC, datetime, timedelta, tzinfo
from itertools import takewhile
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from rmqcluster.errors import ConfigurationError

YEARS_AHEAD = 50  # how far to search; the rarest day, 29 February on a given weekday, returns within 40 years
_SCHEDULE_ERRORS = (CronSimError, ValueError, TypeError, AttributeError)
_ZONE_ERRORS = (KeyError, ValueError, TypeError, OSError, RecursionError)


def next_run(schedule: str, time_zone: str, after: datetime) -> datetime | None:
    """Return the first run later than `after`, in UTC, or None if there will be none.

    A fixed time of day that the clocks skip is due when the gap ends. One that they repeat is due the first time. A
    schedule whose minute or hour begins with `*` is due whenever the clocks show one of its times.

    Raises ConfigurationError for a schedule or a zone that cannot be read on this machine.
    """
    zone = _zone(time_zone)
    after = after.astimezone(UTC)
    clock_time_now = after.astimezone(zone).replace(tzinfo=None)
    # If the clocks are about to go back, earlier clock times will come again, so the search starts that much
    # earlier.
    setback = _instants(clock_time_now, zone)[-1] - after
    clock_times = _clock_times(schedule, clock_time_now - setback)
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
    """Tell whether the schedule has any run in this zone. Raises ConfigurationError as `next_run` does.

    The search starts from a fixed day, so that whether a definition is valid does not depend on when it is read.
    """
    return next_run(schedule, time_zone, datetime(2026, 1, 1, tzinfo=UTC)) is not None


def is_schedule(value: object) -> bool:
    """Tell whether the value is a crontab schedule of five fields that names a day which exists.

    cronsim would also accept a sixth field, for seconds.
    """
    if not isinstance(value, str) or len(value.split()) != 5:
        return False
    try:
        return is_ever_due(value, "UTC")
    except ConfigurationError:
        return False


def is_time_zone(value: str) -> bool:
    """Tell whether the value names a time zone that this machine knows, and that is the same on every host."""
    try:
        _zone(value)
    except ConfigurationError:
        return False
    return value not in ("localtime", "posixrules")  # these two differ between the schedulers' hosts


def _zone(name: str) -> tzinfo:
    try:
        return UTC if name == "UTC" else ZoneInfo(name)
    except _ZONE_ERRORS:
        raise ConfigurationError(f"the time zone {name!r:.100} is unknown here; correct it, or update tzdata") from None


def _clock_times(schedule: str, after: datetime) -> CronSim:
    try:
        return CronSim(schedule, after)
    except _SCHEDULE_ERRORS:
        raise ConfigurationError(f"{schedule!r:.100} is no schedule; give five fields as in a crontab") from None


def _instants(clock_time: datetime, zone: tzinfo) -> list[datetime]:
    """Return the instants at which the zone's clocks show this time, in order: none, one or two."""
    first, second = (clock_time.replace(tzinfo=zone, fold=fold).astimezone(UTC) for fold in (0, 1))
    # For a time that the clocks skip, PEP 495 makes the first instant later than the second.
    return [] if first > second else sorted({first, second})


def _first_reached(clock_time: datetime, zone: tzinfo) -> datetime:
    """Return the first instant at which the clocks show this time, or the end of the gap if they skip it."""
    while not (instants := _instants(clock_time, zone)):
        clock_time += timedelta(minutes=1)
    return instants[0]
