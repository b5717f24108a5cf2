"""The rows for damaged files and failing disks."""

from dataclasses import replace

import pytest
from rule_builder import DATA, NOW, POLICY, READY, TOGETHER, A, B, C, broker, committed, member, observe
from rule_checks import fires

from rmqcluster.core.actions import AbortBroker, Leave
from rmqcluster.core.disk import Damage, DiskHealth, DiskState
from rmqcluster.core.model import Purpose

OF_THREE = replace(DATA, marker=replace(DATA.marker, members=(A, B, C)))
SOUND = DiskHealth(DiskState.OK, "/data")
HANGING = DiskHealth(DiskState.HANGING, "/data")


def hanging(seconds=10.0, third=SOUND, **changes):
    store = committed(member(B, disk_health=SOUND), member(C, disk_health=third))
    running = {"broker": broker(READY, Purpose.DATA), "view": TOGETHER, "store": store}
    return observe(OF_THREE, disk_health=HANGING, fails_alone_since=NOW - seconds, **running, **changes)


def test_221_boots_nothing_on_a_disk_that_hangs():
    assert "/data hangs" in fires(221, observe(OF_THREE, disk_health=HANGING, store=committed()), Leave).reason


def test_222_boots_nothing_before_the_files_are_checked():
    fires(222, observe(OF_THREE, files=None, store=committed()), Leave)


def test_239_waits_for_its_rebuild_only_while_others_serve():
    damaged = replace(OF_THREE, damage=Damage("a log is too short"))

    assert fires(239, observe(damaged, store=committed())).held is None
    assert f"accept {A}" in fires(239, observe(damaged)).held.do


def test_276_is_held_with_its_obstacle():
    hold = fires(
        276, observe(replace(OF_THREE, damage=Damage("a log is too short", "no room")), store=committed())
    ).held

    assert "no room" in hold.what
    assert f"replace {A}" in hold.do


def test_503_stops_a_broker_whose_disk_alone_hangs():
    fires(503, hanging(), AbortBroker)


@pytest.mark.parametrize(
    "changes",
    [
        {"seconds": 9.0},
        {"third": None},
        {"third": HANGING},
        {"third": DiskHealth(DiskState.SLOW, "/data")},
        {"policy": replace(POLICY, frozen_seconds=0.0)},
    ],
)
def test_638_only_reports_it_otherwise(changes):
    fires(638, hanging(**changes))
