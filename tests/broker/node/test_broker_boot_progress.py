import os
from dataclasses import dataclass

from rmqcluster.broker.node.boot_progress import BootEvidence, BootProgress, StoredData, stored_data

MIB = 1024**2
NODE = "rabbit@a"


@dataclass
class Measured:
    """Stands in for the measurements of a broker with 4,800 queues and 10 GiB."""

    read_bytes: int | None = 0

    def stored(self):
        return StoredData(4800, 10240 * MIB)

    def io_bytes(self):
        return self.read_bytes


def boot(seconds, *, lines=lambda _: (), read_rate=0):
    """Return the progress of a boot after this long."""
    measured = Measured()
    progress = BootProgress(0, measured)
    for now in range(5, seconds + 1, 5):
        measured.read_bytes = None if read_rate is None else now * read_rate
        for line in lines(now):
            progress.hear(f"10:00:01.5 [info] <0.{now}.0> {line}", now)
        report = progress.measure(NODE, now)
    return report


def vhost(number):
    return (
        f"Making sure data directory '/data/vhosts/A{number}' for vhost 'shop{number}' exists",
        "Recovering 10 queues of type rabbit_classic_queue took 4900ms",
    )


def test_a_repeated_attempt_is_no_progress():
    progress = BootProgress()
    progress.hear("10:00:01.5 [info] <0.254.0> Peer discovery: retrying, 29 left", 1.0)
    progress.hear("10:00:09.1 [info] <0.260.0> Peer discovery: retrying, 9 left", 2.0)
    assert progress.at == 1.0
    progress.hear("10:00:12.0 [info] <0.254.0> Running boot step recovery", 3.0)
    assert progress.at == 3.0


def test_a_quick_boot_is_not_shown():
    assert boot(15, lines=vhost) is None


def test_a_40_minute_boot_whose_lines_differ_only_in_digits_advances():
    report = boot(1800, lines=vhost)
    assert (report.done, report.total, report.seconds_left, report.idle_seconds) == (3600, 4800, 600, 0)


def test_a_vhost_that_starts_again_and_again_is_no_progress():
    report = boot(300, lines=lambda _: vhost(1))
    assert (report.done, report.seconds_left, report.is_stalled) == (10, None, True)


def test_queues_count_once_after_an_unclean_stop():
    def lines(now):
        dropped = "dropped 0/0/0 persistent messages and 0 transient messages after unclean shutdown"
        return [f"Queue device{now} in vhost / {dropped}"] if now <= 50 else vhost(1)[1:]

    assert [boot(seconds, lines=lines).done for seconds in (30, 50, 60)] == [6, 10, 10]


def test_a_silent_rebuild_advances_while_it_reads():
    assert boot(2400, read_rate=4 * MIB).idle_seconds == 0
    assert boot(300, read_rate=10_000).is_stalled
    assert boot(300, read_rate=None).is_stalled


def test_reading_the_same_files_forever_is_no_progress():
    assert boot(2400, read_rate=100 * MIB).is_stalled


def test_queues_and_bytes_are_counted_on_the_disk(tmp_path):
    paths = ("msg_stores/vhosts/V/queues/Q/0.qi", "quorum/node/Q/config", "quorum/node/1.wal", "stream/S/0.segment")
    for path in paths:
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text("12345")
    assert stored_data(tmp_path) == StoredData(queues=3, size_bytes=20)
    assert stored_data(tmp_path / "absent") == StoredData(0, 0)


def test_the_reads_of_a_process_are_measured(tmp_path):
    (tmp_path / "segment").write_bytes(bytes(MIB))
    evidence = BootEvidence(os.getpid(), tmp_path)
    before = evidence.io_bytes()
    (tmp_path / "segment").read_bytes()
    assert evidence.io_bytes() - before >= MIB
    assert BootEvidence(0, tmp_path).io_bytes() is None
