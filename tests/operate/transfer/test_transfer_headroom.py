"""`messages` stops before a member raises an alarm."""

import os
import re
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from rmqcluster.operate.messages import room as readings
from rmqcluster.operate.messages.room import MemberRooms
from rmqcluster.operate.transfer import room
from rmqcluster.operate.transfer.export_format import first_line, message_line
from rmqcluster.operate.transfer.link import TransferFailed
from rmqcluster.operate.transfer.room import MIB, MemberRoom, RoomWatch
from tests.operate.transfer.transfer_rig import QUORUM, numbered
from tests.support.common import PATIENCE_SECONDS, wait_until

ROOMY = MemberRoom("a", 200 * MIB, 1000 * MIB, 10_000 * MIB, 1000 * MIB)


@pytest.fixture(autouse=True)
def _impatient(monkeypatch):
    monkeypatch.setattr(room, "WAIT_SECONDS", 0.0)


def test_the_fullest_member_bounds_a_step():
    members = [ROOMY, replace(ROOMY, node="b", memory_used=500 * MIB)]
    watch = RoomWatch(lambda: members)

    assert watch.may_hold(10, 0) == 100 * MIB
    members[1] = replace(members[1], memory_used=899 * MIB)
    with pytest.raises(TransferFailed, match="b uses 899 MiB of memory, too close to its alarm at 1,000 MiB"):
        watch.may_hold(10, 0)


def test_little_is_held_where_the_room_is_unknown():
    watch = RoomWatch(lambda: [ROOMY, MemberRoom("b", None, None, None, None)])

    assert watch.may_hold(10, 0) <= room.UNKNOWN_BYTES
    with pytest.raises(TransferFailed, match="does not say"):
        watch.may_hold(20_000, 0)


def test_writes_count_against_a_disk_whose_statistics_lag():
    watch, written = RoomWatch(lambda: [replace(ROOMY, disk_free=1500 * MIB)]), []

    def write():
        for _ in range(100):
            watch.before_batch(1000, 16 * MIB)
            written.append(16)

    with pytest.raises(TransferFailed, match="has 1,500 MiB of disk free"):
        write()
    assert 50 < sum(written) < 500 / room.COPIES


def test_a_writer_waits_for_room_but_does_not_begin_without(monkeypatch):
    monkeypatch.setattr(room, "WAIT_SECONDS", 30.0)
    monkeypatch.setattr(room, "POLL_SECONDS", 0.001)
    full = [replace(ROOMY, memory_used=950 * MIB)]
    watch = RoomWatch(iter([full, full, full, [ROOMY]]).__next__)

    with pytest.raises(TransferFailed) as caught:
        watch.before_batch()
    watch.before_batch(1000, MIB)

    assert caught.value.code == "no_room"


def test_memory_is_read_live_and_a_member_that_does_not_say_is_named(monkeypatch):
    monkeypatch.setattr(readings, "STATISTICS_SECONDS", 0.0)
    rows = [
        {"name": "a", "running": True, "mem_used": 1, "mem_limit": 100, "disk_free": 9, "disk_free_limit": 5},
        {"name": "b", "running": True, "disk_free": "disk_free_monitoring_disabled"},
        {"name": "c", "running": False},
    ]
    live = {"memory": {"strategy": "allocated", "total": {"erlang": 10, "allocated": 20, "rss": 30}}}
    said = []

    members = MemberRooms(SimpleNamespace(rows=lambda _: rows, get=lambda _: live), said.append)()

    assert members == [MemberRoom("a", 20, 100, 9, 5), MemberRoom("b", 20, None, None, None)]
    assert [words.split()[0] for words in said] == ["b"]


@contextmanager
def alarm_at(place, kind, room_bytes):
    """Leaves the member so much room until its alarm, and fails if it raises that."""
    (member,) = MemberRooms(place.admin)()
    field, setter, limit = {
        "memory": (
            "memory_limit",
            "vm_memory_monitor:set_vm_memory_high_watermark({{absolute, {}}}).",
            member.memory_used + room_bytes,
        ),
        "disk": ("disk_limit", "rabbit_disk_monitor:set_disk_free_limit({}).", member.disk_free - room_bytes),
    }[kind]

    def set_limit(limit):
        place.cluster.ctl(1, "eval", setter.format(limit))
        wait_until(lambda: getattr(MemberRooms(place.admin)()[0], field) == limit, PATIENCE_SECONDS, "the new limit")

    log = place.cluster.demo.log_file(1)
    set_limit(limit)
    before = log.stat().st_size
    try:
        yield
        assert b"alarm set" not in log.read_bytes()[before:]
    finally:
        set_limit(getattr(member, field))


@pytest.mark.proves("H4")
@pytest.mark.broker
@pytest.mark.slow
@pytest.mark.parametrize(
    "words", [("export", "a", "out"), ("peek", "a", "--limit", "99999"), ("move", "a", "--back")], ids=str
)
def test_holding_a_long_queue_stops_before_the_memory_alarm(place, words):
    place.queue("a", messages=numbered(80_000, 500))

    with alarm_at(place, "memory", 150 * MIB):
        code, said = place.run(*words)

    assert (code, "too close to its alarm" in said, os.listdir()) == (1, True, [])
    assert "--back" in words or "export with --remove" in said
    place.await_count("a", 80_000)
    assert place.numbers("a") == [*range(80_000)]


@pytest.mark.proves("H4")
@pytest.mark.broker
@pytest.mark.release
def test_an_import_stops_before_the_memory_alarm_and_can_be_continued(place):
    place.queue("a", QUORUM)
    with Path("in").open("wb") as file:
        file.writelines([first_line("/", "a"), *map(message_line, numbered(4000, 100_000))])

    with alarm_at(place, "memory", 200 * MIB):
        code, said = place.run("import", "a", "in", "--skip", "5")

    assert (code, "too close to its alarm" in said) == (1, True)
    assert place.run("import", "a", "in", "--skip", re.search(r"--skip (\d+)", said)[1])[0] == 0
    assert place.numbers("a") == [*range(5, 4000)]


@pytest.mark.broker
@pytest.mark.slow
def test_a_move_over_amqp_does_not_begin_close_to_the_disk_alarm(place):
    place.queue("a", messages=numbered(5))
    place.queue("b")

    with alarm_at(place, "disk", MemberRooms(place.admin)()[0].disk_free // 20):
        code, said = place.run("move", "a", "b", "--return-exchange")
        assert place.run("peek", "a")[0] == 0

    assert (code, "of disk free" in said, place.count("a"), place.count("b")) == (1, True, 5, 0)
