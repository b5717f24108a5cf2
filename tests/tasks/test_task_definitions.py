"""Schedules in their time zones, and what a definition says its task needs."""

from datetime import UTC, datetime

import pytest

from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.definition import Definition, read
from rmqcluster.tasks.model import Abilities


def runs(schedule, after, count, zone="Europe/Berlin"):
    definition, found = Definition("a", "a", schedule=schedule, time_zone=zone), []
    at = datetime.fromisoformat(after).replace(tzinfo=UTC)
    for _ in range(count):
        at = definition.next_run(at)
        found.append(f"{at:%d %H:%M}")
    return found


def test_a_skipped_time_of_day_is_due_once_when_the_gap_ends():
    """On 28 March 2027 Berlin goes from 02:00 to 03:00, at 01:00 UTC."""
    assert runs("30 2 * * *", "2027-03-27 00:00", 3) == ["27 01:30", "28 01:00", "29 00:30"]
    assert runs("0,30 2,3 * * *", "2027-03-28 00:00", 3) == ["28 01:00", "28 01:30", "29 00:00"]


def test_a_repeated_time_of_day_is_due_only_the_first_time():
    """On 31 October 2027 Berlin goes from 03:00 back to 02:00, at 01:00 UTC."""
    assert runs("30 2 * * *", "2027-10-30 00:00", 3) == ["30 00:30", "31 00:30", "01 01:30"]
    assert runs("30 2 * * *", "2027-10-31 01:10", 1) == ["01 01:30"]


@pytest.mark.parametrize("day", ["2027-03-28", "2027-10-31"])
def test_a_schedule_with_a_wildcard_follows_the_hours_as_they_pass(day):
    assert runs("30 * * * *", f"{day} 00:00", 3) == [f"{day[-2:]} 0{hour}:30" for hour in range(3)]


def test_a_skipped_midnight_does_not_skip_the_day():
    assert runs("0 0 * * *", "2026-09-05 12:00", 2, "America/Santiago") == ["06 04:00", "07 03:00"]


def test_the_later_keys_are_read():
    [found] = read("""[report]
        run = "report"
        schedule = "@daily"
        time_zone = "Asia/Tokyo"
        payload = { days = 7 }
        environment = { MODE = "fast", THREADS = 4 }
        secrets = ["api_key"]
    """)
    assert (found.payload, found.environment) == ('{"days": 7}', {"MODE": "fast", "THREADS": "4"})
    assert found.next_run(datetime(2027, 1, 1, tzinfo=UTC)) == datetime(2027, 1, 1, 15, tzinfo=UTC)
    assert found.needs == Abilities(secrets=frozenset({"api_key"}))
    assert Definition("report", **found.content()) == found
    assert Definition("plain", "plain").needs is None


@pytest.mark.parametrize(
    ("lines", "words"),
    [
        *(
            (f'schedule = "@daily"\ntime_zone = {one}', "Europe/Berlin")
            for one in ('"Mars"', '"../x"', '"Europe"', "2")
        ),
        ('schedule = "0 0 31 2 *"', "five fields"),
        ('time_zone = "UTC"', "belongs to a schedule"),
        ('schedule = "@daily"\npayload = { day = 2027-01-01 }', "becomes JSON"),
        ('function = "jobs:a"', "not both"),
        ('environment = { RMQCLUSTER_TASK_ID = "1" }', "reserved"),
        ('environment = { A = "\\u0000" }', "variables with text"),
        ('environment = ["A=b"]', "variables with text"),
        ('secrets = "api_key"', "a list"),
        ('secrets = ["../password"]', "a list"),
        ('secrets = ["api-key"]\nenvironment = { API_KEY = "x" }', "API_KEY would be set twice"),
    ],
)
def test_wrong_values_of_them_are_refused(lines, words):
    with pytest.raises(ConfigurationError, match=words):
        read(f'[a]\nrun = "a"\n{lines}\n')
