"""A copy becomes equal to its original, and only what differs is copied."""

import os
import random
import shutil

import pytest

from rmqcluster.base.process import lock, syscalls
from rmqcluster.deploy.relocation import mirror
from rmqcluster.deploy.relocation.data_directory import DataDirectory
from rmqcluster.deploy.relocation.mirror import Entry, LocalMirror

BLOCK = 8


class CountingMirror(LocalMirror):
    def __init__(self, directory):
        super().__init__(directory)
        self.written = []
        self.compared = []

    def write(self, name, offset, content):
        self.written.append((name, offset))
        super().write(name, offset, content)

    def digests(self, name):
        self.compared.append(name)
        return super().digests(name)


@pytest.fixture(autouse=True)
def _small_blocks(monkeypatch):
    monkeypatch.setattr(mirror, "BLOCK_BYTES", BLOCK)
    monkeypatch.setattr(syscalls, "sync_file_system", lambda _: None)


@pytest.fixture
def source(tmp_path):
    (tmp_path / "old/n").mkdir(parents=True)
    return DataDirectory(tmp_path / "old", "n")


@pytest.fixture
def target(tmp_path):
    (tmp_path / "new").mkdir()
    return DataDirectory(tmp_path / "new", "n")


def write_old(path, content):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    os.utime(path, (1000, 1000))


def copy(source, target, *, is_stopped):
    counting = CountingMirror(target)
    list(mirror.update(source, counting, is_stopped=is_stopped))
    return counting


def content(directory):
    return {
        name: (directory.base / name).read_bytes() for name, entry in mirror.listing(directory).items() if entry.size
    }


def test_the_last_pass_brings_every_change_and_reads_no_settled_file(source, target):
    for name in ("kept", "appended", "shortened", "deleted", "directory/file"):
        write_old(source.base / "n" / name, b"a" * 2 * BLOCK)
    (source.base / "n/link").symlink_to(source.base / "n/kept")
    (source.base / "n/deleted").touch()
    copy(source, target, is_stopped=False)
    (source.base / "n/appended").write_bytes(b"a" * 2 * BLOCK + b"b")
    (source.base / "n/shortened").write_bytes(b"a" * BLOCK)
    (source.base / "n/deleted").unlink()
    shutil.rmtree(source.base / "n/directory")
    (source.base / "n/directory").write_bytes(b"")

    last = copy(source, target, is_stopped=True)

    assert last.written == [("n/appended", 2 * BLOCK)]
    assert sorted(last.compared) == ["n/appended", "n/shortened"]
    assert mirror.listing(target) == mirror.listing(source)
    assert content(target) == content(source)
    assert (target.base / "n/link").resolve() == target.base / "n/kept"


@pytest.mark.parametrize("late_seconds", [0, 300, -300])
def test_a_change_within_one_tick_of_the_time_stamp_is_not_missed(source, target, late_seconds):
    """The file system may have a clock of its own."""
    file = source.base / "n/log"
    file.write_bytes(b"first")
    stamp = file.stat().st_mtime_ns - late_seconds * 10**9
    os.utime(file, ns=(stamp, stamp))
    copy(source, target, is_stopped=False)
    file.write_bytes(b"later")
    os.utime(file, ns=(stamp, stamp))

    copy(source, target, is_stopped=True)

    assert content(target) == {"n/log": b"later"}


def test_neighbours_the_lock_and_unpacked_plugins_are_left_alone(source, target):
    for name in ("neighbour", "n-plugins-expand/plugin", f"rmqcluster/n/{lock.FILE_NAME}", "n-feature_flags"):
        write_old(source.base / name, b"old")
    write_old(target.base / "other", b"stays")

    copy(source, target, is_stopped=True)

    assert {path.name for path in target.base.rglob("*") if path.is_file()} == {"n-feature_flags", "other"}


@pytest.mark.parametrize("seed", range(20))
def test_passes_that_break_off_while_the_files_change_end_in_an_exact_copy(source, target, seed):
    chance = random.Random(seed)

    def change():
        file = source.base / "n" / chance.choice("abcd")
        if chance.random() < 0.2:
            file.unlink(missing_ok=True)
        else:
            with file.open(chance.choice(("ab", "wb"))) as opened:
                opened.write(chance.randbytes(chance.randrange(4 * BLOCK)))

    for _ in range(10):
        change()
        for _ in mirror.update(source, LocalMirror(target), is_stopped=False):
            change()
            if chance.random() < 0.2:
                break
    copy(source, target, is_stopped=True)

    assert mirror.listing(target) == mirror.listing(source)
    assert content(target) == content(source)


@pytest.mark.parametrize("name", ["", ".", "../outside", "/etc/outside", "n/../../outside"])
def test_a_name_outside_the_directory_is_refused(target, name):
    with pytest.raises(ValueError, match="is not a name below"):
        LocalMirror(target).finish(name, Entry(0o100600))
