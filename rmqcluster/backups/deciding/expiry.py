"""Decides which restore points are kept. Pure.

Points age by a *running clock*, which each point advances by the time since the previous one, but by at most one
interval. So a point expires only when it is old both by the hosts' clocks and by the number of points after it.
A clock that jumps, or a service that was down for weeks, expires nothing.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime

from rmqcluster.backups.model.summary import Pin, PointSummary

HOUR = 3600
DAY = 24 * HOUR
ALL_SECONDS = HOUR
HOURLY_SECONDS = 2 * DAY
DAILY_SECONDS = PINNED_SECONDS = 14 * DAY
# An application that deletes a queue every minute would otherwise pin 20,000 points.
PINS_MAX = 200


def running_seconds(previous: PointSummary | None, at: datetime, every_seconds: float) -> float:
    """Return the running clock of a point that is made at the time `at`."""
    if previous is None:
        return 0
    return round(previous.running_seconds + min(max((at - previous.at).total_seconds(), 0), every_seconds), 3)


def carried_pins(earlier: Iterable[Pin], new: Iterable[Pin], now_seconds: float) -> tuple[Pin, ...]:
    """Return the pins for a point at this running time: one for each pinned point, and at most the largest losses."""
    holding = [pin for pin in earlier if now_seconds - pin.since_seconds <= PINNED_SECONDS]
    by_number: dict[int, Pin] = {}
    for pin in (*holding, *(replace(pin, since_seconds=now_seconds) for pin in new)):
        larger = max(by_number.get(pin.number, pin), pin, key=lambda each: each.messages)
        by_number[pin.number] = replace(larger, since_seconds=pin.since_seconds)
    largest = sorted(by_number.values(), key=lambda pin: (pin.messages, pin.number))[-PINS_MAX:]
    return tuple(sorted(largest, key=lambda pin: pin.number))


def protected(newest: PointSummary) -> set[int]:
    """Return the numbers of the earlier points that the newest one asks to keep."""
    return {pin.number for pin in newest.pins} | set(newest.kept)


def expired(points: Sequence[PointSummary], unreadable: Collection[int] = ()) -> set[int]:
    """Return the numbers that have outlived their tier. `points` are in the order of their numbers.

    The first point of each hour and of each day (in UTC) stands for it. A point whose manifest is `unreadable` may have
    been any of these, and somebody may yet repair it, so it stays for as long as the longest tier. So do the points of
    a cluster that was replaced, whose losses and restores its successor cannot see.
    """
    if not points:
        return set()
    now = points[-1].running_seconds
    numbers = set()
    for before, point in zip((None, *points), points, strict=False):
        if _begins(DAY, before, point) or point.cluster_id != points[-1].cluster_id:
            lifetime = DAILY_SECONDS
        else:
            lifetime = HOURLY_SECONDS if _begins(HOUR, before, point) else ALL_SECONDS
        if now - point.running_seconds > lifetime:
            numbers.add(point.number)
    too_old = max((point.number for point in points if now - point.running_seconds > DAILY_SECONDS), default=0)
    return (numbers | {number for number in unreadable if number < too_old}) - protected(points[-1])


def _begins(period_seconds: int, before: PointSummary | None, point: PointSummary) -> bool:
    return before is None or before.at.timestamp() // period_seconds != point.at.timestamp() // period_seconds


def crowded_out(
    needs: Mapping[int, Collection[str]],
    sizes: Mapping[str, int],
    newest: PointSummary,
    limit_bytes: int,
    needed: Collection[int] = (),
) -> set[int]:
    """Return the points that have to go, so that the objects which the others need take at most `limit_bytes`.

    `needs` has the names of each point's objects. The oldest points go first, and the protected ones last. The newest
    never goes, nor do those that are `needed` by a restore. A point stays if its going would not help after all, as
    when it shares its packs with one that stays.
    """
    users = Counter(name for names in needs.values() for name in names)
    used_bytes = sum(sizes.get(name, 0) for name in users)
    last = protected(newest)
    going = []
    for number in sorted(needs.keys() - {newest.number, *needed}, key=lambda number: (number in last, number)):
        if used_bytes <= limit_bytes:
            break
        going.append(number)
        users.subtract(needs[number])
        used_bytes -= sum(sizes.get(name, 0) for name in needs[number] if not users[name])
    for number in going[::-1]:
        own_bytes = sum(sizes.get(name, 0) for name in needs[number] if not users[name])
        if used_bytes + own_bytes <= limit_bytes:
            going.remove(number)
            users.update(needs[number])
            used_bytes += own_bytes
    return set(going)
