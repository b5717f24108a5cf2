"""A broker that cannot create its next write-ahead log has no damaged files."""

import errno
import itertools
import json
import os
import shutil
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.clusters.cluster import PERSISTENT, Cluster, drain
from tests.support.common import PATIENCE_SECONDS, never, wait_until
from tests.support.drivers.volumes import LoopVolume

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600), pytest.mark.proves("R6")]

BODIES = [b"message %d" % number for number in range(20)]
LOCAL_CLASSIC = {"x-queue-type": "classic", "x-queue-leader-locator": "client-local"}
ROLL_OVER = "ra_log_wal:force_roll_over(ra_log_wal)."
HAS_KHEPRI = "((catch rabbit_khepri:is_enabled()) =:= true)"
ROLL_OVER_WITHOUT_DESCRIPTORS = """
    spawn(fun Again() ->
        case file:open("/dev/null", [read, raw]) of
            {ok, File} -> file:close(File), timer:sleep(100), Again();
            {error, emfile} -> ra_log_wal:force_roll_over(ra_log_wal)
        end
    end).
"""
DESCRIPTORS_IN_USE = 16  # by Erlang itself
WATCHED_SECONDS = 12.0


def logs(cluster: Cluster) -> list[Path]:
    return list(cluster.mnesia(3).glob(f"{cluster.name(3)}/quorum/*/*.wal"))


def publish_and_await_record(cluster: Cluster, queue: str) -> None:
    """Every replica has a segment afterwards, so that the next flush needs no new file."""
    is_watched = f"not {HAS_KHEPRI} orelse is_pid(whereis(rmqcluster_janitor))."
    wait_until(lambda: "true" in cluster.ctl(3, "eval", is_watched), PATIENCE_SECONDS, "its janitor runs")
    with cluster.channel(1) as channel:
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
        earlier = logs(cluster)
        cluster.ctl(3, "eval", ROLL_OVER)
        wait_until(lambda: not set(earlier) & set(logs(cluster)), PATIENCE_SECONDS, "the log is flushed")
        for body in BODIES:
            channel.basic_publish("", queue, body, PERSISTENT)
    with cluster.channel(3) as channel:
        channel.queue_declare(f"{queue}.classic", durable=True, arguments=LOCAL_CLASSIC)
        channel.basic_publish("", f"{queue}.classic", BODIES[0], PERSISTENT)
    progress = cluster.mnesia(3) / "rmqcluster" / cluster.name(3) / "progress.json"

    def is_recorded() -> bool:
        recorded = json.loads(progress.read_text())["record"]["systems"]["quorum"]
        [log] = logs(cluster)
        return recorded["wal"] == int(log.stem) and BODIES[-1] in log.read_bytes()[: recorded["wal_bytes"]]

    wait_until(is_recorded, PATIENCE_SECONDS, "the messages are recorded")


@contextmanager
def without_inodes(volume: LoopVolume) -> Iterator[None]:
    """Take every inode of the volume, including those that become free."""
    hoard = volume.directory / "hoard"
    hoard.mkdir()
    has_ended = threading.Event()

    def take_inodes() -> None:
        for number in itertools.takewhile(lambda _: not has_ended.is_set(), itertools.count()):
            try:
                (hoard / str(number)).touch()
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                has_ended.wait(0.001)

    thread = threading.Thread(target=take_inodes)
    thread.start()
    try:
        wait_until(lambda: not os.statvfs(hoard).f_favail, PATIENCE_SECONDS, "no inode is left")
        yield
    finally:
        has_ended.set()
        thread.join()
        shutil.rmtree(hoard)


def is_accused(cluster: Cluster) -> bool:
    rebuilds = [text for text in cluster.history("operation") if text.startswith(("replace", "rebuild"))]
    return bool(rebuilds) or cluster.logged(3, "DAMAGED FILES")


def await_status(cluster: Cluster, cause: str) -> None:
    def names_cause() -> bool:
        assert not is_accused(cluster)
        return cause in json.dumps(cluster.status(1))

    wait_until(names_cause, PATIENCE_SECONDS, f"the status says: {cause}")


def assert_returns_with_its_files(cluster: Cluster, queue: str) -> None:
    """A new supervisor knows nothing of the shortage."""
    cluster.kill(3)
    cluster.start(3)
    cluster.await_members()
    assert not is_accused(cluster)
    with cluster.channel(3) as channel:
        assert drain(channel, queue) == BODIES
        assert drain(channel, f"{queue}.classic") == BODIES[:1]
        channel.queue_delete(queue)
        channel.queue_delete(f"{queue}.classic")


@pytest.mark.skipif(os.getuid() != 0, reason="only root can mount a volume")
def test_a_volume_without_inodes_is_named_and_its_member_is_not_rebuilt(formed: Cluster) -> None:
    formed.heal()
    volume = LoopVolume(formed.mnesia(3))
    formed.kill(3)
    volume.create(inodes=2048)
    try:
        formed.start(3)
        formed.await_members()
        publish_and_await_record(formed, "without.inodes")
        [log] = logs(formed)
        with without_inodes(volume):
            formed.ctl(3, "eval", ROLL_OVER)
            wait_until(lambda: not log.exists(), PATIENCE_SECONDS, "the log is flushed")
            never(lambda: is_accused(formed), WATCHED_SECONDS, "its files count as damaged")
            await_status(formed, "has run out of inodes")
            print(formed.cli(1, "status").stdout)
        assert_returns_with_its_files(formed, "without.inodes")
    finally:
        formed.kill(3)
        volume.remove()


def test_a_broker_without_file_descriptors_is_named_and_not_rebuilt(formed: Cluster) -> None:
    formed.heal()
    if "true" not in formed.ctl(3, "eval", f"{HAS_KHEPRI}."):
        pytest.skip("on Mnesia the broker runs on")
    publish_and_await_record(formed, "without.descriptors")
    broker = formed.broker_pid(3)
    formed.ctl(3, "eval", ROLL_OVER_WITHOUT_DESCRIPTORS)
    lower_limit = ["prlimit", f"--pid={broker}", f"--nofile={DESCRIPTORS_IN_USE}"]
    subprocess.run(lower_limit, user=formed.owner.uid, group=formed.owner.gid, check=True, timeout=PATIENCE_SECONDS)

    wait_until(lambda: formed.logged(3, "ran out of file descriptors"), PATIENCE_SECONDS, "its exit is explained")
    never(lambda: is_accused(formed), WATCHED_SECONDS, "its files count as damaged")
    assert_returns_with_its_files(formed, "without.descriptors")


def test_when_all_members_run_out_of_descriptors_all_return_with_their_messages(formed: Cluster) -> None:
    formed.heal()
    if "true" not in formed.ctl(3, "eval", f"{HAS_KHEPRI}."):
        pytest.skip("on Mnesia the broker runs on")
    publish_and_await_record(formed, "all.short")
    brokers = formed.broker_pids()
    for number in brokers:
        formed.ctl(number, "eval", ROLL_OVER_WITHOUT_DESCRIPTORS)
    for broker in brokers.values():
        lower_limit = ["prlimit", f"--pid={broker}", f"--nofile={DESCRIPTORS_IN_USE}"]
        subprocess.run(lower_limit, user=formed.owner.uid, group=formed.owner.gid, check=True, timeout=PATIENCE_SECONDS)

    wait_until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in brokers.values()), PATIENCE_SECONDS, "all end")
    formed.await_members()
    assert not any(formed.logged(number, "DAMAGED FILES") for number in brokers)
    assert_returns_with_its_files(formed, "all.short")
