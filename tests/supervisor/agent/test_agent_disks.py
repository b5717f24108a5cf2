"""The threads that keep the loop from waiting for a disk."""

import errno
import os
import tempfile
import threading
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from rmqcluster.base.process.lock import DirectoryLock
from rmqcluster.broker.node.shortage import find_shortage
from rmqcluster.cluster.core.disk import Disk, FileCheck, Marker, Stage
from rmqcluster.cluster.core.model import BrokerPhase, BrokerState
from rmqcluster.errors import DiskUnavailable, IdentityRefused
from rmqcluster.supervisor.agent.disk_probe import DiskProbe
from rmqcluster.supervisor.agent.file_watch import FileWatch
from rmqcluster.supervisor.agent.timed_volume import TimedVolume
from tests.support.common import PATIENCE_SECONDS, wait_until

MEMBER = Disk(True, Marker("cluster", Stage.MEMBER, 1))


@pytest.fixture
def probe(tmp_path, monkeypatch):
    """Probes once, and returns the states during the write and after it."""
    clock = Mock(**{"monotonic.return_value": 0.0})

    def once(seconds=0.0, error=None, is_broker_down=False):
        states = []

        def sync(_):
            clock.monotonic.return_value += seconds
            states.append(prober.health(is_broker_down))
            if error:
                raise OSError(error, os.strerror(error))

        monkeypatch.setattr(os, "fdatasync", sync)
        prober.step()
        return [health and health.state for health in (*states, prober.health(is_broker_down))]

    with closing(DirectoryLock(tmp_path, "mine")) as lock:
        lock.acquire(0, print)
        prober = DiskProbe(Path("/data"), tmp_path, lock, clock)
        yield once


def test_a_write_hangs_only_while_it_has_waited_for_ten_seconds(probe):
    assert [probe(9), probe(10)] == [[None, "ok"], ["hanging", "ok"]]


def test_a_disk_is_slow_after_three_slow_writes_in_a_row(probe):
    assert [probe(seconds)[1] for seconds in (0.8, 0.8, 0.8, 0.1, 0.8)] == ["ok", "ok", "slow", "ok", "ok"]


@pytest.mark.parametrize(
    ("error", "state"),
    [(errno.EIO, "failed"), (errno.EROFS, "failed"), (errno.ENOSPC, "unknown"), (errno.EACCES, "unknown")],
)
def test_only_errors_of_the_device_count(probe, error, state):
    probe()

    assert [probe(error=error)[1], probe(error=errno.ENOENT)[1], probe()[1]] == [state, state, "ok"]


@pytest.mark.parametrize(
    ("free_blocks", "inodes", "free_inodes", "error", "shortage"),
    [
        (9, 1000, 0, errno.ENOSPC, "inodes"),
        (9, 1000, 2, None, "inodes"),
        (0, 1000, 0, errno.ENOSPC, "space"),
        (9, 0, 0, errno.ENOSPC, "space"),
        (9, 1000, 500, errno.EDQUOT, "quota"),
        (0, 0, 0, None, None),  # a file system that counts neither
        (9, 1000, 500, errno.EOPNOTSUPP, None),
    ],
)
def test_a_volume_that_takes_no_new_file_is_named_and_has_not_failed(
    tmp_path, monkeypatch, free_blocks, inodes, free_inodes, error, shortage
):
    volume = SimpleNamespace(f_bavail=free_blocks, f_files=inodes, f_favail=free_inodes)
    monkeypatch.setattr(os, "statvfs", lambda _: volume)
    if error:
        monkeypatch.setattr(tempfile, "TemporaryFile", Mock(side_effect=OSError(error, "refused")))
    prober = DiskProbe(Path("/data"), tmp_path, Mock(), Mock(**{"monotonic.return_value": 0.0}), find_shortage)
    prober.step()
    health = prober.health(is_broker_down=False)

    assert (health.shortage, health.state) == (shortage, "unknown" if shortage else "ok")
    assert not shortage or str(health) == f"the disk of /data has run out of {shortage}"


def test_the_check_is_told_that_the_broker_was_refused_a_file():
    files = Mock(**{"check.return_value": FileCheck()})
    watch = FileWatch(files, Mock())
    watch.follow(MEMBER, BrokerState(was_starved=True), None)
    watch.step()

    files.check.assert_called_once_with(is_suspect=False, was_starved=True)

    watch.follow(MEMBER, BrokerState(BrokerPhase.READY, was_starved=True), None)
    watch.step()
    files.record.assert_called_once_with(was_starved=True)


def test_a_failed_volume_is_let_go_once_the_broker_is_down_and_locked_again_before_it_counts(probe, tmp_path):
    with closing(DirectoryLock(tmp_path, "another")) as other:
        probe(error=errno.EIO)
        probe(error=errno.EIO)
        with pytest.raises(IdentityRefused):
            other.acquire(0, print)

        probe(error=errno.EIO, is_broker_down=True)
        other.acquire(0, print)
        assert probe(is_broker_down=True)[1] == "failed"

    assert probe(is_broker_down=True)[1] == "ok"
    with pytest.raises(IdentityRefused):
        other.acquire(0, print)


def test_no_call_is_carried_out_behind_one_that_hangs():
    has_begun = threading.Event()
    may_end = threading.Event()
    inner = Mock(raise_epoch=lambda _: has_begun.set() or may_end.wait(PATIENCE_SECONDS))
    volume = TimedVolume(inner, Path("/data"), seconds=0.05)
    while not has_begun.is_set():
        with pytest.raises(DiskUnavailable, match="/data"):
            volume.raise_epoch(1)
    with pytest.raises(DiskUnavailable):
        volume.empty()
    may_end.set()

    def read():
        with suppress(DiskUnavailable):
            return volume.read()

    assert wait_until(read, PATIENCE_SECONDS, "it answers again") is inner.read.return_value
    inner.empty.assert_not_called()


def test_the_volumes_own_errors_reach_the_caller():
    volume = TimedVolume(SimpleNamespace(empty=Mock(side_effect=IdentityRefused("a member's"))), Path("/data"), 300)

    with pytest.raises(IdentityRefused):
        volume.empty()


def test_each_exit_needs_a_check_of_its_own():
    files = Mock(**{"check.return_value": FileCheck()})
    watch = FileWatch(files, Mock())
    for exited_at in (1.0, 2.0):
        down = BrokerState(since=exited_at)
        assert watch.follow(MEMBER, down, None) is None
        watch.step()
        assert watch.follow(MEMBER, down, None) == FileCheck()
    files.record.assert_not_called()

    watch.follow(MEMBER, BrokerState(BrokerPhase.READY), None)
    watch.step()
    files.record.assert_called_once()


@pytest.mark.parametrize("error", [OSError(errno.EIO, "no"), ZeroDivisionError()])
@pytest.mark.parametrize("earlier", [[], [FileCheck("a log is too short")]])
def test_a_check_that_fails_neither_accuses_nor_acquits(error, earlier):
    watch = FileWatch(Mock(**{"check.side_effect": [*earlier, error]}), Mock())
    watch.follow(MEMBER, BrokerState(), None)
    watch.step()
    watch.step()

    assert watch.follow(MEMBER, BrokerState(), None) == next(iter(earlier), FileCheck())
