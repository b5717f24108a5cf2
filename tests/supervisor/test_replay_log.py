"""Which files of the replay log a member keeps, on a real file system, with a stand-in for RabbitMQ's logs."""

import os
import threading
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from rmqcluster.broker.node.replay_checkpoints import SavedCheckpoints
from rmqcluster.cluster.core import replay_log
from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.replay_log import FileName, KeptFile
from rmqcluster.errors import CommandFailed
from rmqcluster.supervisor.run import replay_log as keeping
from rmqcluster.supervisor.run.replay_log import CheckpointWatch, ReplayLogKeeper
from tests.support.common import wait_until
from tests.support.storage_servers import small_disk

MIB, HOUR, NOW = 2**20, 3600, 1_800_000_000


class Member:
    """Begins and deletes logs as Ra does."""

    def __init__(self, top, hours=24, version="4.3.6"):
        self.state_dir, self.data_dir = top / "ours", top / "data"
        self.system = self.data_dir / "quorum" / "rabbit@a"
        self.system.mkdir(parents=True)
        self.state_dir.mkdir()
        self.directory = self.state_dir / "replay" / "cluster"
        self.number = 0
        broker = SimpleNamespace(version=version, phase=BrokerPhase.READY, since=1.0)
        self.o = SimpleNamespace(broker=broker, disk=SimpleNamespace(marker=SimpleNamespace(cluster_id="cluster")))
        self.settings = SimpleNamespace(node="rabbit@a", replay_hours=hours, members_per_host=1)
        self.start()

    def start(self):
        self.keeper = ReplayLogKeeper(self.settings, self, lambda: self.o)

    def roll(self, content=b""):
        self.number += 1
        (self.system / "next.tmp").write_bytes(content)
        (self.system / "next.tmp").rename(self.system / f"{self.number:016}.wal")
        (self.system / f"{self.number - 1:016}.wal").unlink(missing_ok=True)

    def kept(self):
        return [path.read_bytes()[:8] for path in sorted(self.directory.glob("*.wal"))]


@pytest.fixture
def quick(monkeypatch):
    monkeypatch.setattr(keeping, "LOOK_SECONDS", 0)
    monkeypatch.setattr(keeping, "REVIEW_SECONDS", 0)


def test_a_log_is_kept_as_soon_as_it_is_begun(tmp_path, monkeypatch):
    monkeypatch.setattr(keeping, "LOOK_SECONDS", 600)
    member, is_over = Member(tmp_path), threading.Event()
    member.keeper.alarm_bytes = -(2**60)

    def keep():
        while not is_over.is_set():
            member.keeper.step()

    thread = threading.Thread(target=keep, daemon=True)
    thread.start()
    for number in range(1, 21):
        member.roll(b"%d" % number)
        wait_until(lambda: len(member.kept()) == member.number, 30, "a link")
    is_over.set()
    member.roll()
    thread.join()

    assert member.kept()[:20] == [b"%d" % number for number in range(1, 21)]


@pytest.mark.usefixtures("quick")
def test_it_takes_a_tenth_of_the_volume_and_gives_that_up_before_a_hold_and_before_the_alarm(tmp_path):
    with small_disk(tmp_path / "disk", 100 * MIB):
        member = Member(tmp_path / "disk")
        for number in range(30):
            member.roll(b"%-8d" % number + bytes(3 * MIB))
            member.keeper.step()
            if number == 0:
                (member.directory / "held-1").mkdir()
                (member.directory / "held-1/0000000001.wal").hardlink_to(member.directory / "0000000001.wal")
        assert [int(content) for content in member.kept()] == [26, 27, 28, 29]

        (tmp_path / "disk/other").write_bytes(bytes(52 * MIB))
        member.keeper.step()
        assert (len(member.kept()), (member.directory / "held-1").exists()) == (1, True)

        (tmp_path / "disk/more").write_bytes(bytes(10 * MIB))
        member.keeper.step()
        assert (len(member.kept()), (member.directory / "held-1").exists()) == (1, False)
        assert member.keeper.state == replay_log.ReplayLogState(None, 0, "its disk has no room")


@pytest.mark.usefixtures("quick")
@pytest.mark.parametrize("hours", [None, 0])
def test_turning_it_off_erases_it_and_leaves_rabbitmq_s_log(tmp_path, hours):
    member = Member(tmp_path, hours)
    member.roll(b"in use")
    member.directory.mkdir(parents=True)
    (member.directory / "0000000001.wal").hardlink_to(next(member.system.iterdir()))

    member.keeper.step()

    assert ([*member.state_dir.iterdir()], next(member.system.iterdir()).read_bytes()) == ([], b"in use")


@pytest.mark.usefixtures("quick")
@pytest.mark.parametrize(("version", "kept"), [("4.3.6", [b"new"]), ("4.2.5", []), ("4.9.0", [])])
def test_it_has_nothing_of_an_earlier_cluster_nor_of_a_rabbitmq_that_it_cannot_read(tmp_path, version, kept):
    member = Member(tmp_path, version=version)
    (member.state_dir / "replay/earlier").mkdir(parents=True)
    member.roll(b"new")

    member.keeper.step()

    assert (member.kept(), (member.state_dir / "replay/earlier").exists()) == (kept, False)


@pytest.mark.usefixtures("quick")
def test_it_outlasts_the_new_id_that_recover_gives_the_cluster(tmp_path):
    member = Member(tmp_path)
    member.keeper.alarm_bytes = -(2**60)
    for content in (b"earlier", b"in use"):
        member.roll(content)
        member.keeper.step()

    member.o.disk.marker.cluster_id, member.directory = "recovered", member.directory.with_name("recovered")
    member.keeper.step()

    assert (member.kept(), [*member.directory.parent.iterdir()]) == ([b"earlier", b"in use"], [member.directory])


@pytest.mark.usefixtures("quick")
def test_a_clock_that_jumps_ahead_deletes_neither_a_log_nor_a_hold_also_after_a_restart(tmp_path):
    member = Member(tmp_path)
    member.keeper.alarm_bytes = -(2**60)
    for content in (b"earlier", b"in use"):
        member.roll(content)
        member.keeper.step()
    (member.directory / "held-1").mkdir()
    for path in member.directory.iterdir():
        os.utime(path, (path.stat().st_mtime - 1000 * HOUR,) * 2)

    member.start()
    member.keeper.alarm_bytes = -(2**60)
    member.keeper.step()

    assert (member.kept(), (member.directory / "held-1").exists()) == ([b"earlier", b"in use"], True)


@pytest.mark.parametrize(
    ("now", "times", "moment"),
    [(1010, [900], 1010), (9000, [900, 8990], 1011), (9000, [400, 8000, 8990], 8000), (9000, [400], 9000), (5, [9], 5)],
)
def test_files_expire_by_the_clock_which_skips_ahead_only_where_nothing_would_be_lost(now, times, moment):
    assert replay_log.expiry_time(1000, 10, now, times, kept_seconds=500) == moment


def log(number, age_hours, size_bytes=100, is_in_use=False):
    return KeptFile(FileName(number), size_bytes, NOW - age_hours * HOUR, is_in_use)


def round_in(number, age_hours):
    return KeptFile(FileName(number, int(1000 * (NOW - age_hours * HOUR))), 1, 0)


FILES = [log(1, 30), round_in(1, 40), round_in(1, 31), log(2, 24.5), round_in(2, 26), round_in(2, 24.8)]
FILES += [log(3, 5), round_in(3, 20), round_in(3, 6), log(4, 0, 5000, is_in_use=True), round_in(4, 4)]


@pytest.mark.parametrize(
    ("room_bytes", "staying", "reach_hours"),
    [(1000, [3, 5, 6, 7, 8, 9, 10], 24.8), (150, [5, 6, 7, 8, 9, 10], 20), (50, [8, 9, 10], 4), (-1, [9], None)],
)
def test_the_oldest_files_go_and_the_round_that_the_others_need_stays(room_bytes, staying, reach_hours):
    going = replay_log.surplus(FILES, NOW - 24 * HOUR, room_bytes)
    left = [file for file in FILES if file not in going]

    assert left == [FILES[place] for place in staying]
    assert replay_log.reach_seconds(left, NOW) == (reach_hours and round(reach_hours * HOUR))


class Broker:
    def __init__(self):
        self.calls, self.cost_bytes, self.fails = [], 0, False

    def load(self):
        if self.fails:
            raise CommandFailed("it cannot compile")

    def announce(self, *_):
        return -(2**60)

    def save(self, path, *, is_round):
        self.calls.append("round" if is_round else "new ones")
        path.touch()
        return SavedCheckpoints(self.cost_bytes, is_lacking=False)


@pytest.mark.usefixtures("quick")
def test_rounds_follow_the_growth_of_the_logs_and_an_idle_broker_is_asked_nothing(tmp_path):
    member, broker = Member(tmp_path), Broker()
    member.keeper.alarm_bytes = -(2**60)
    watch = CheckpointWatch(member.keeper, broker, lambda: member.o)
    member.roll()

    def calls_after(grown_mib):
        path = next(member.system.iterdir())
        os.truncate(path, path.stat().st_size + grown_mib * MIB)
        broker.calls = []
        time.sleep(0.002)  # A round is named by its millisecond.
        member.keeper.step()
        watch.step()
        return broker.calls

    assert [calls_after(mib) for mib in (0, 0, 1, 0)] == [["round"], [], ["new ones"], []]
    broker.cost_bytes = 10 * MIB
    assert [calls_after(mib) for mib in (60, 150, 550)] == [["round"], ["new ones"], ["round"]]
    for path in member.directory.glob("*.checkpoints"):
        path.unlink()
    assert calls_after(0) == ["round"]


@pytest.mark.usefixtures("quick")
def test_a_broker_that_keeps_failing_to_write_checkpoints_is_announced(tmp_path):
    member, broker = Member(tmp_path), Broker()
    member.keeper.alarm_bytes, broker.fails = -(2**60), True
    watch = CheckpointWatch(member.keeper, broker, lambda: member.o)
    member.keeper.step()

    watch.step()
    assert watch.state() == member.keeper.state
    for _ in range(keeping.FAILURES_NAMED):
        watch.step()
    assert watch.state() == replace(member.keeper.state, trouble="it gets no checkpoints: it cannot compile")
