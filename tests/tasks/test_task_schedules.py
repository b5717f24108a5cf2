"""`next_run` against an oracle that reads the zone's clock every minute, and parses no schedule."""

from datetime import UTC, datetime, timedelta
from random import Random
from zoneinfo import ZoneInfo, available_timezones

import pytest

from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.definition import Definition, of_tables

MINUTE, DAY, WEEK = timedelta(minutes=1), timedelta(days=1), timedelta(days=7)


def transitions(zone, first_year, last_year):
    """The first minute of each new offset."""
    day = datetime(first_year, 1, 1, tzinfo=UTC)
    while day.year <= last_year:
        offset = day.astimezone(zone).utcoffset()
        if (day + DAY).astimezone(zone).utcoffset() != offset:
            minutes = (day + count * MINUTE for count in range(1441))
            yield next(at for at in minutes if at.astimezone(zone).utcoffset() != offset)
        day += DAY


def clock_readings(zone, around):
    """For each minute: the instant, what the clock shows, and the times that it has now reached for the first time."""
    readings, highest = [], None
    for count in range(-1600, 1600):
        at = around + count * MINUTE
        shown = at.astimezone(zone).replace(tzinfo=None)
        highest = highest or shown - MINUTE
        readings.append((at, shown, [highest + (step + 1) * MINUTE for step in range((shown - highest) // MINUTE)]))
        highest = max(highest, shown)
    return readings


def random_field(random, near, count):
    step, other = random.choice([2, 3, 7, 15]), random.randrange(count)
    low, high = sorted([near, other])
    stars = [("*", range(count)), (f"*/{step}", range(0, count, step))]
    lists = [(f"{near}", [near]), (f"{other}", [other]), (f"{low},{high}", [low, high])]
    return random.choice([*stars, *lists, (f"{low}-{high}", range(low, high + 1))])


def random_schedule(random, near):
    """Its text, and a test of whether it names a time."""
    (minute, minutes), (hour, hours) = random_field(random, near.minute, 60), random_field(random, near.hour, 24)
    weekday, week = near.isoweekday(), (near.day - 1) // 7
    days = {
        "* * *": lambda at: True,
        f"* {near.month} *": lambda at: at.month == near.month,
        f"{near.day} * *": lambda at: at.day == near.day,
        f"* * {weekday % 7}": lambda at: at.isoweekday() == weekday,
        f"L * {weekday}": lambda at: (at + DAY).day == 1 or at.isoweekday() == weekday,
        f"* * {weekday}L": lambda at: at.isoweekday() == weekday and (at + WEEK).month != at.month,
        f"* * {weekday}#{week + 1}": lambda at: at.isoweekday() == weekday and (at.day - 1) // 7 == week,
    }
    day = random.choice(list(days))
    return f"{minute} {hour} {day}", lambda at: at.minute in minutes and at.hour in hours and days[day](at)


def compare(zone, transition, schedules):
    random, readings = Random(f"{zone} {transition}"), clock_readings(zone, transition)
    before = (transition - MINUTE).astimezone(zone).replace(tzinfo=None)
    for _ in range(schedules):
        text, names = random_schedule(random, before + random.choice([1, random.randint(-90, 150)]) * MINUTE)
        if "*" in "".join(text.split()[:2]):
            runs = [at for at, shown, _ in readings if names(shown)]
        else:
            runs = [at for at, _, reached in readings if any(map(names, reached))]
        starts = [transition + timedelta(seconds=random.uniform(-span, span)) for span in (60, 3600, 7200, 90_000)]
        closest = sorted(runs, key=lambda at: abs(at - transition))[:3]
        for after in (readings[0][0], transition, *starts, *closest):
            answer = Definition("job", schedule=text, time_zone=zone.key).next_run(after)
            expected = next((at for at in runs if at > after), None)
            assert (answer if answer <= readings[-1][0] else None) == expected, f"{text} in {zone} after {after}"


@pytest.mark.ci
@pytest.mark.parametrize(
    ("name", "year"),
    [
        ("Europe/Berlin", 2027),
        ("Europe/Dublin", 2027),  # winter is the exception
        ("Australia/Lord_Howe", 2027),  # half an hour
        ("Antarctica/Troll", 2027),  # two hours
        ("Pacific/Chatham", 2027),  # at 02:45
        ("America/Santiago", 2025),  # at midnight
        ("America/Havana", 2025),  # midnight twice
        ("America/St_Johns", 2010),  # from 00:01 back into the day before
        ("Asia/Kathmandu", 1985),  # a quarter of an hour
        ("Pacific/Apia", 2011),  # a day is skipped
        ("Pacific/Kwajalein", 1969),  # 23 hours are repeated
    ],
)
def test_runs_around_each_kind_of_transition(name, year):
    changes = list(transitions(ZoneInfo(name), year, year))
    assert changes
    for transition in changes:
        compare(ZoneInfo(name), transition, 25)


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(available_timezones() - {"localtime"}))
def test_runs_around_the_transitions_of_every_zone(name):
    """Of a zone's transitions between the same offsets at the same time of day, the last stands for all."""
    zone = ZoneInfo(name)
    kinds = {
        (at.time(), (at - MINUTE).astimezone(zone).utcoffset(), at.astimezone(zone).utcoffset()): at
        for at in transitions(zone, 2000, 2030)
    }
    for transition in kinds.values() or [datetime(2027, 1, 1, tzinfo=UTC)]:
        compare(zone, transition, 10)


@pytest.mark.parametrize(
    ("schedule", "zone"), [("* 2 * 3 0L", "Europe/Berlin"), ("*/30 2 * 3 0#2", "America/New_York")]
)
def test_a_schedule_that_is_always_skipped_is_refused_and_has_no_next_run(schedule, zone):
    assert Definition("job", schedule=schedule, time_zone=zone).next_run(datetime(2027, 1, 1, tzinfo=UTC)) is None
    with pytest.raises(ConfigurationError, match=rf"\[job\] schedule: it is never due in {zone}"):
        of_tables({"job": {"run": "job", "schedule": schedule, "time_zone": zone}})


@pytest.mark.parametrize("schedule", ["0 0 30 2 *", "0 0 */31 * 1#2", "9" * 5000 + " * * * *", 5], ids=range(4))
def test_a_schedule_that_names_no_time_is_refused(schedule):
    with pytest.raises(ConfigurationError, match="schedule: give five fields"):
        of_tables({"job": {"run": "job", "schedule": schedule}})


@pytest.mark.parametrize(("schedule", "year"), [("30 2 * 3 0L", 2027), ("* 2 28 3 *", 2028), ("0 0 * 2 1#5", 2044)])
def test_a_rare_schedule_is_accepted(schedule, year):
    [definition] = of_tables({"job": {"run": "job", "schedule": schedule, "time_zone": "Europe/Berlin"}})
    assert definition.next_run(datetime(2027, 1, 1, tzinfo=UTC)).year == year
