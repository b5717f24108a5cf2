"""One volume copies another's points, also if it is killed at any step."""

import errno
import itertools
import os
import shutil
from datetime import timedelta
from pathlib import Path

import pytest

from rmqcluster.backups.deciding.expiry import DAY
from rmqcluster.backups.model.summary import Pin
from rmqcluster.backups.storing.points import aside, point_list
from rmqcluster.backups.storing.points.bound import Bound, PointTooLarge
from rmqcluster.backups.storing.points.mirror import VolumeMirror
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.destinations.directory_storage import DirectoryStorage
from rmqcluster.errors import Busy
from tests.backups.points.rig import KEY
from tests.support.points import START, add_point, records_of, restored, size_of

MESSAGE_BYTES = 50_000


class Killed(BaseException):
    pass


class Mortal(DirectoryStorage):
    """Dies before one of its changes."""

    def __init__(self, path, lives):
        super().__init__(path)
        self.lives = lives

    def below(self, folder):
        return Mortal(self._path / folder, self.lives)

    def _run(self, action, work):
        if action.startswith(("write", "delete")) and next(self.lives) <= 0:
            raise Killed
        return super()._run(action, work)


@pytest.fixture(autouse=True)
def one_call_at_a_time(monkeypatch):
    monkeypatch.setattr("rmqcluster.backups.storing.points.upkeep.in_parallel", map)


def write(path, *minutes, pins=(), every_seconds=60):
    """Add points that share one message, and have one of their own. Return the last."""
    writer = PointWriter(DirectoryStorage(path), KEY)
    for minute in minutes:
        backlog = {"orders": {0: b"shared", minute: os.urandom(MESSAGE_BYTES)}}
        summary = add_point(writer, backlog, START + timedelta(minutes=minute), pins=pins, every_seconds=every_seconds)
        writer.expire()
    return summary


def mirror(storage, limit_bytes=2**30, needed=()):
    storage = DirectoryStorage(storage) if isinstance(storage, Path) else storage
    return VolumeMirror(storage, KEY, Bound(storage, limit_bytes), lambda: needed)


def follow(storage, source, **options):
    return mirror(storage, **options).follow(Repository(DirectoryStorage(source), KEY))


def listed(*paths):
    volumes = [DirectoryStorage(path) for path in paths]
    found = point_list.read([*volumes, *aside.in_volumes(volumes)], KEY)
    assert found.problems == []
    return found.points


def contents(*paths):
    """Return the messages of each point that a command finds, by its minute."""
    points = listed(*paths)
    found = {
        (point.at - START) // timedelta(minutes=1): records_of(point.repository.point(point.summary.number))
        for point in points
    }
    assert len(found) == len(points)
    return found


def files(path):
    return {str(file.relative_to(path)): file.read_bytes() for file in path.rglob("*") if file.is_file()}


@pytest.fixture
def a(tmp_path):
    return tmp_path / "a"


@pytest.fixture
def b(tmp_path):
    return tmp_path / "b"


def fork(a, b):
    """Both go on from the points 1 and 2. Returns what they have together."""
    write(a, 1, 2)
    follow(b, a)
    write(b, 3, 4)
    write(a, 5, 6, 7)
    return contents(a, b)


def test_a_copy_has_the_same_files_also_after_points_have_expired(a, b):
    for minute in range(1, 140, 10):
        newest = write(a, minute, every_seconds=600)
        assert follow(b, a) == newest
        assert files(b) == files(a)

    assert len(listed(a)) < 14
    assert {point.also_in for point in listed(a, b)} == {(str(b),)}


def test_a_blank_source_removes_nothing_and_nor_does_one_that_begins_again(a, b):
    write(a, 1, 2, 3)
    follow(b, a)
    before = contents(b)
    shutil.rmtree(a)

    assert follow(b, a) is None
    assert contents(b) == before
    newest = write(a, 9)
    assert follow(b, a) == newest
    assert contents(b) == before | contents(a)
    assert restored(DirectoryStorage(b), KEY) == restored(DirectoryStorage(a), KEY)


@pytest.mark.parametrize("damage", [Path.unlink, lambda file: file.write_bytes(bytes(file.stat().st_size))])
def test_damage_is_not_copied_and_spares_the_other_points(a, b, damage):
    write(a, 1, 2, 3)
    intact = contents(a)
    [pack] = (a / "packs").glob("0000000003-*")
    damage(pack)

    assert follow(b, a).number == 2
    assert contents(b) == {minute: intact[minute] for minute in (1, 2)}


@pytest.mark.parametrize("lost", ["packs/0000000002-*", "points/0000000002"])
def test_what_one_host_has_lost_is_read_from_the_other_and_a_copy_is_repaired(a, b, lost):
    write(a, 1, 2, 3)
    follow(b, a)
    intact = contents(a)
    next(b.glob(lost)).unlink()
    follow(b, a)
    assert files(b) == files(a)

    next(a.glob(lost)).unlink()
    follow(b, a)

    assert contents(a, b) == contents(b) == intact


@pytest.mark.parametrize("has_links", [True, False])
def test_a_former_worker_keeps_the_points_that_only_it_has(a, b, has_links, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EPERM, "no links")

    everything = fork(a, b)
    if not has_links:
        monkeypatch.setattr(Path, "hardlink_to", refuse)

    follow(b, a)

    assert contents(a, b) == contents(b) == everything
    assert write(b, 8).number == 6
    assert set(contents(b)) == {*everything, 8}


def test_a_point_that_a_restore_reads_is_not_moved(a, b):
    fork(a, b)
    before = files(b)

    with pytest.raises(Busy, match="a restore needs"):
        follow(b, a, needed=[(START + timedelta(minutes=4)).timestamp()])

    assert files(b) == before


def test_a_kill_at_any_step_loses_no_point_and_the_next_call_finishes(a, b, tmp_path):
    everything = fork(a, b)
    before = contents(b)
    for lives in itertools.count():
        volume = shutil.copytree(b, tmp_path / f"killed{lives}")
        try:
            follow(Mortal(volume, itertools.count(lives, -1)), a)
            break
        except Killed:
            left = contents(volume)
            assert {minute: left[minute] for minute in before} == before
        follow(volume, a)
        assert contents(volume) == everything
        assert restored(DirectoryStorage(volume), KEY) == restored(DirectoryStorage(a), KEY)
        assert len(aside.folders(DirectoryStorage(volume))) == 1
    assert lives > 12


def test_a_host_that_was_killed_while_it_copied_or_expired_can_work(a, b, tmp_path):
    fork(a, b)
    follow(b, a)
    write(a, 8)
    write(a, 15 * 24 * 60, every_seconds=20 * DAY, pins=[Pin(5, "before the purge")])
    for lives in itertools.count():
        volume = shutil.copytree(b, tmp_path / f"killed{lives}")
        try:
            follow(Mortal(volume, itertools.count(lives, -1)), a)
            break
        except Killed:
            assert contents(volume)
        write(volume, 16 * 24 * 60)
        assert max(contents(volume)) == 16 * 24 * 60
    assert lives > 8
    assert aside.folders(DirectoryStorage(volume)) == []
    assert not any((volume / aside.ASIDE).iterdir())


def test_a_copy_keeps_to_its_own_bound_and_to_the_pins(a, b):
    write(a, 1, 2)
    write(a, 3, 4, 5, 6, pins=[Pin(2, "before the purge")])

    follow(b, a, limit_bytes=4 * MESSAGE_BYTES + 40_000)

    assert size_of(b) < 4 * MESSAGE_BYTES + 40_000
    assert {2, 6} <= set(contents(b)) < set(contents(a))
    mirror(b, limit_bytes=MESSAGE_BYTES).tidy()
    assert set(contents(b)) == {6}
    write(a, 7)
    with pytest.raises(PointTooLarge, match="Make room on that disk"):
        follow(b, a, limit_bytes=MESSAGE_BYTES)
    assert set(contents(b)) == {6}


def test_points_that_were_set_aside_make_only_as_much_room_as_is_needed(a, b):
    write(b, 1, 2, 3, 4)
    write(a, 9)

    follow(b, a, limit_bytes=5 * MESSAGE_BYTES)

    assert set(contents(b)) == {1, 3, 4, 9}  # All need the pack of the first.
