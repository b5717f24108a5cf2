"""The pure decisions about copies of local points, and about the room that points get."""

from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

import pytest

from rmqcluster.backups.deciding import copying
from rmqcluster.backups.deciding.copying import CopyPlan, Holdings
from rmqcluster.backups.deciding.expiry import DAY, HOUR
from rmqcluster.backups.model.manifest import Manifest
from rmqcluster.backups.model.summary import Pin, PointSummary
from rmqcluster.backups.storing.points.bound import Bound, default_limit_bytes
from tests.support.points import START

GIB = 2**30
ROOMY = 10**6


def point(number, minute=None, **changes):
    minute = number if minute is None else minute
    manifest = Manifest(START + timedelta(minutes=minute), "shop", "1.0.0", "4.2.5", None)
    return replace(PointSummary(number, manifest, running_seconds=60 * minute), **changes)


def series(*numbers):
    return [each if isinstance(each, PointSummary) else point(each) for each in numbers]


def holdings(*numbers):
    """Each point has 10 bytes of its own."""
    points = series(*numbers)
    needs = {each.number: [f"pack{each.number}"] for each in points}
    return Holdings(points, needs, {names[0]: 10 for names in needs.values()})


@pytest.mark.parametrize(
    ("own", "theirs", "aside"),
    [
        ((1, 2), (1, 2, 3), set()),
        ((1, 2, 3), (3, 4), set()),  # The source's expiry is no fork.
        ((1, 2, 3), (), set()),
        ((1, 2, 3), (1, 2), set()),  # It has not gone on yet.
        ((), (1,), set()),
        ((1, 2, 3), (1, 2, point(3, 9)), {3}),
        ((1, 2, 3), (1, 2, 4), {3}),
        ((1, 2, 3), (point(1, 9),), {1, 2, 3}),
    ],
)
def test_only_points_without_which_the_source_has_gone_on_are_set_aside(own, theirs, aside):
    assert copying.forked(series(*own), series(*theirs)) == aside


def test_the_newest_and_the_pinned_points_are_copied_first():
    source = holdings(1, 2, 3, point(4, pins=(Pin(2, "purge"),)))

    assert copying.plan(Holdings(), source, ROOMY, ()) == CopyPlan(frozenset(), (4, 2, 3, 1))


@pytest.mark.parametrize("source", [(), (3,), (3, 4)], ids=["blank", "damaged", "cramped"])
def test_no_point_goes_merely_because_the_source_lacks_it(source):
    assert copying.plan(holdings(1, 2, 3), holdings(*source), ROOMY, ()).going == set()


@pytest.mark.parametrize(
    ("source", "needed", "going"),
    [
        ((1, 4, 100), (), {2, 3}),
        ((1, 3, 4, 100), (), {2}),
        ((1, 4, 100), (2,), {3}),
        ((1, 4, point(100, pins=(Pin(3, "purge"),))), (), {2}),
    ],
)
def test_a_point_goes_once_it_has_expired_by_the_rules_and_at_the_source(source, needed, going):
    assert copying.plan(holdings(1, 2, 3, 4), holdings(*source), ROOMY, needed).going == going


@pytest.mark.parametrize(
    ("usable_bytes", "needed", "going", "wanted"),
    [
        (30, (), {1}, (4, 3, 2)),
        (20, (), {1, 2}, (4, 3)),
        (10, (), {1, 2, 3}, (4,)),
        (20, (1,), {2, 3}, (4, 1)),
        (10, (1,), {2}, ()),
        (5, (), {1, 2}, ()),
    ],
)
def test_a_small_volume_keeps_the_newest_points_that_fit(usable_bytes, needed, going, wanted):
    planned = copying.plan(holdings(1, 2, 3), holdings(1, 2, 3, 4), usable_bytes, needed)

    assert planned == CopyPlan(going, wanted, is_cramped=True)


@pytest.mark.parametrize(
    ("elapsed_seconds", "room_bytes", "needed", "going"),
    [
        (0, ROOMY, (), set()),
        (-DAY, ROOMY, (), set()),
        (2 * HOUR, ROOMY, (), {3}),
        (13 * DAY, ROOMY, (), {3}),
        (15 * DAY, ROOMY, (), {1, 2, 3, 4, 5, 6, 7}),
        (15 * DAY, 0, (3,), {1, 2, 4, 5, 6, 7}),
        (0, 50, (), {1, 3}),
    ],
)
def test_points_that_were_set_aside_go_on_ageing(elapsed_seconds, room_bytes, needed, going):
    aside = holdings(1, 2, 3, 4, 5, 6, point(7, pins=(Pin(2, "purge"),)))

    assert copying.leaving_aside(aside, elapsed_seconds, room_bytes, needed) == CopyPlan(going, (), room_bytes == 50)


@pytest.mark.parametrize(
    ("own", "others", "last", "host"),
    [
        ((), {"b": (1, 2), "c": (1, 2, 3)}, None, "c"),
        ((1, 2), {"b": (1,), "c": (1, 2), "d": ()}, 3, None),
        ((point(1, 50),), {"b": (1, 2)}, None, None),
        ((point(1, 50),), {"b": (1, 2)}, 2, "b"),
        ((), {"b": (1, 2), "c": (point(9, 50),)}, 2, "b"),
    ],
)
def test_an_instance_goes_on_from_the_host_that_is_ahead_in_its_series(own, others, last, host):
    listed = {name: series(*numbers) for name, numbers in others.items()}

    assert copying.ahead(series(*own), listed, last and (last, point(last).at.timestamp())) == host


def usable_gib(limit_bytes, used_gib, spare_gib, *, is_chosen):
    storage = SimpleNamespace(spare_bytes=lambda: spare_gib * GIB)
    return Bound(storage, limit_bytes, is_chosen=is_chosen).usable_bytes({"pack": used_gib * GIB}) / GIB


def test_a_disk_of_40_gib_has_room_for_a_purge_of_4_gib_and_for_the_restored_queue():
    assert usable_gib(default_limit_bytes(40 * GIB), 4, 18, is_chosen=False) > 2 * 4.2


@pytest.mark.parametrize(
    ("disk_gib", "used_gib", "spare_gib", "gib"),
    [(400, 0, 300, 100), (400, 60, 20, 40), (6, 0, 3, 2), (400, 1, 0, 1), (400, 1, -2, 0)],
)
def test_the_default_room_gives_way_as_the_disk_fills(disk_gib, used_gib, spare_gib, gib):
    limit_bytes = default_limit_bytes(disk_gib * GIB)

    assert usable_gib(limit_bytes, used_gib, spare_gib, is_chosen=False) == pytest.approx(0.9 * gib)


def test_a_chosen_limit_yields_only_to_the_disks_reserve():
    assert usable_gib(70 * GIB, 60, 20, is_chosen=True) == pytest.approx(0.9 * 70)
    assert usable_gib(70 * GIB, 60, 5, is_chosen=True) == pytest.approx(0.9 * 65)
