"""Which points are kept, also when clocks are wrong."""

import random
from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime, timedelta

import pytest

from rmqcluster.backups.deciding import expiry
from rmqcluster.backups.deciding.expiry import DAY, HOUR, PINS_MAX, carried_pins, crowded_out, expired
from rmqcluster.backups.model.manifest import Manifest
from rmqcluster.backups.model.summary import Pin, PointSummary
from tests.support.points import START

EVERY = 600


def continued(points: list[PointSummary], times: Iterable[datetime], every: int = EVERY) -> list[PointSummary]:
    """Add a point at each time, and expire after each."""
    for at in times:
        newest = points[-1] if points else None
        running = expiry.running_seconds(newest, at, every)
        manifest = Manifest(at, "shop", "1.0.0", "4.2.5", None)
        points = [*points, PointSummary(newest.number + 1 if newest else 1, manifest, running_seconds=running)]
        gone = expired(points)
        points = [point for point in points if point.number not in gone]
    return points


def steady(start: datetime, seconds: int, step: int = EVERY) -> list[datetime]:
    return [start + timedelta(seconds=offset) for offset in range(step, seconds + 1, step)]


def numbers(points: Iterable[PointSummary]) -> set[int]:
    return {point.number for point in points}


@pytest.fixture(scope="module")
def settled() -> list[PointSummary]:
    return continued([], steady(START, 16 * DAY))


def test_all_of_an_hour_hourly_ones_for_two_days_and_daily_ones_for_two_weeks(settled: list[PointSummary]) -> None:
    now = settled[-1].at

    def is_wanted(at: datetime) -> bool:
        lifetime = HOUR if at.minute else 2 * DAY if at.hour else 14 * DAY
        return (now - at).total_seconds() <= lifetime

    assert [point.at for point in settled] == list(filter(is_wanted, steady(START, 16 * DAY)))


@pytest.mark.parametrize("days", [-3650, -1, 1, 30, 3650])
def test_a_clock_that_jumps_expires_nothing_more(settled: list[PointSummary], days: int) -> None:
    now = settled[-1].at

    right, wrong = (continued(settled, steady(now + timedelta(days=jump), 3 * HOUR)) for jump in (0, days))

    assert numbers(wrong) >= numbers(right) & numbers(settled)


def test_a_clock_that_is_different_each_time_expires_nothing_more(settled: list[PointSummary]) -> None:
    times = steady(settled[-1].at, DAY)
    chance = random.Random(1)

    wrong = continued(settled, (at + timedelta(days=chance.uniform(-999, 999)) for at in times))

    assert numbers(wrong) >= numbers(continued(settled, times)) & numbers(settled)


def test_points_from_a_clock_that_was_ahead_expire_too(settled: list[PointSummary]) -> None:
    now = settled[-1].at
    ahead = continued(settled, steady(now + timedelta(days=3650), HOUR))

    assert max(point.at for point in continued(ahead, steady(now, 15 * DAY))) == now + timedelta(days=15)


def test_many_points_in_a_short_time_expire_nothing(settled: list[PointSummary]) -> None:
    later = continued(settled, steady(settled[-1].at, 200, step=1))

    assert len(numbers(settled) - numbers(later)) <= 1


def test_points_that_take_longer_than_the_interval_still_cover_every_hour() -> None:
    points = continued([], steady(START, 3 * DAY, step=3 * EVERY))

    hours = {point.at.replace(minute=0) for point in points}
    assert hours >= {points[-1].at.replace(minute=0) - timedelta(hours=age) for age in range(48)}


def test_the_newest_point_keeps_what_it_pins_or_lacks(settled: list[PointSummary]) -> None:
    first, second, *others = settled
    newest = replace(settled[-1], number=9999, running_seconds=99 * DAY)

    assert expired([*settled, replace(newest, pins=(Pin(first.number, ""),), kept=(second.number,))]) == numbers(others)


def test_an_unreadable_point_goes_only_when_a_later_one_is_too_old(settled: list[PointSummary]) -> None:
    before, after = settled[0].number - 1, settled[0].number + 1
    newest = replace(settled[-1], number=9999, running_seconds=settled[0].running_seconds + 14 * DAY + 1)

    assert expired(settled, [before, after]) == set()
    assert expired([*settled, newest], [before, after]) & {before, after} == {before}
    assert expired([], [before]) == set()


def test_a_flood_of_small_losses_does_not_unpin_a_large_one() -> None:
    pins = carried_pins([], [Pin(1, "the purge", 20_000), Pin(1, "a small queue", 2)], 0)
    for number in range(2, 2 * PINS_MAX):
        pins = carried_pins(pins, [Pin(number, "a job's queue", 1)], number)

    assert (len(pins), pins[0].reason, pins[-1].number) == (PINS_MAX, "the purge", 2 * PINS_MAX - 1)


def test_a_bound_spares_points_whose_going_would_free_nothing(settled: list[PointSummary]) -> None:
    newest = replace(settled[-1], number=4, pins=(Pin(1, ""),))
    needs = {1: ["purged"], 2: ["live"], 3: ["live", "passing"], 4: ["live"]}
    sizes = {"purged": 50, "live": 30, "passing": 10}

    assert [crowded_out(needs, sizes, newest, limit) for limit in (90, 80, 40, 0)] == [set(), {3}, {1}, {1, 2, 3}]
