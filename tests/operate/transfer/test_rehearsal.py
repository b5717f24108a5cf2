"""`restore --rehearse`, with the backup of a real broker and a real throw-away one."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pika
import pytest

from rmqcluster.backups.restoring import rehearsal_request
from rmqcluster.broker.http import api_path
from rmqcluster.cli.main import run
from tests.operate.transfer.transfer_rig import ODD, QUORUM, numbered
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow]


@pytest.fixture
def scratch(place, tmp_path, monkeypatch):
    """Backs up awkward queues, and gives the directory in which rehearsals keep their brokers."""
    place.queue("orders", QUORUM | {"x-message-ttl": 600_000}, [*numbered(1200), *ODD])
    place.queue("events", {"x-queue-type": "stream"}, numbered(300))
    place.queue("later", QUORUM | {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "orders"})
    place.channel.basic_publish("", "later", b"soon", pika.BasicProperties(expiration="8000", priority=7))
    place.channel.exchange_declare("sales", "topic", durable=True)
    assert run(["backup", "b.zip", "--vhost", place.vhost]) == 0
    place.channel.queue_delete("events")
    (directory := tmp_path / "scratch").mkdir()
    monkeypatch.setenv("TMPDIR", str(directory))
    return directory


def test_all_arrives_and_neither_the_cluster_nor_the_disk_keeps_a_trace(place, scratch, capsys):
    assert run(["restore", "b.zip", "--rehearse"]) == 0, capsys.readouterr()
    assert "1,504 of 1,504 messages in 3 queues have arrived unchanged" in capsys.readouterr().out
    assert "events" not in {row["name"] for row in place.admin.rows(api_path("queues", place.vhost))}
    assert list(scratch.iterdir()) == []


def test_a_message_that_does_not_arrive_unchanged_fails_it(scratch, monkeypatch, capsys):
    batches = rehearsal_request._RelayedBackup.batches

    def altered(self, queues=None):
        for batch in batches(self, queues):
            yield batch._replace(records=bytes(batch.records).replace(b"soon", b"late"))

    monkeypatch.setattr(rehearsal_request._RelayedBackup, "batches", altered)
    assert run(["restore", "b.zip", "--rehearse", "--queue", "later"]) == 1
    assert "later: all 1 messages have arrived, but not all are unchanged" in capsys.readouterr().err


def test_a_killed_rehearsal_leaves_no_broker(scratch):
    with subprocess.Popen([sys.executable, "-m", "rmqcluster", "restore", "b.zip", "--rehearse"]) as command:
        [pid_file] = wait_until(lambda: list(scratch.glob("*/data/*.pid")), PATIENCE_SECONDS, "its broker boots")
        broker = wait_until(pid_file.read_text, PATIENCE_SECONDS, "its pid is written")
        os.kill(command.pid, signal.SIGKILL)
    wait_until(lambda: not list(scratch.glob("rmqcluster-rehearsal-*")), PATIENCE_SECONDS, "its files are gone")
    assert not Path("/proc", broker).exists()
