"""docs/backup.md on the demo, and a backup and a restore that lose a member or their command."""

import json
import os
import signal
from contextlib import suppress

import pika
import pytest

from rmqcluster.deploy.demo.state import HOST
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, broker_of, wait_until
from tests.support.lost_site import LostSite, documented

pytestmark = [pytest.mark.broker, pytest.mark.timeout(900)]
MESSAGES = 40_000


def url(demo, number=1):
    account = demo.servers().listed[0]
    return f"amqp://{account.user}:{account.password}@{HOST}:{demo.state.node(number).amqp_port}/%2Ffog"


def lose_and_restore(tmp_path, old_size, new_size):
    """The old site runs 4.2, and the new one the RabbitMQ of this test run."""
    (tmp_path / "shop").mkdir()
    with typed_demo(old_size, "4.2") as old:
        old.cwd = tmp_path / "shop"
        site = LostSite(url(old, 2))
        brokers = old.brokers()
        history = old.json("--demo", "history")
        with site.traffic():
            site.back_up(lambda: old.run("--demo", *documented("backup")))
        assert old.brokers() == brokers
        assert "stall" not in str([event for event in old.json("--demo", "history") if event not in history])
    with typed_demo(new_size) as new:
        new.cwd = tmp_path / "shop"
        print(new.series())
        assert "come again" in new.run("--demo", *documented("restore"))
        new.run("--demo", "restore", "../backups")
        site.assert_restored(url(new, new_size), tmp_path)
        new.run("--demo", *documented("backup"))


@pytest.mark.release
def test_a_new_demo_serves_the_messages_of_a_lost_one(tmp_path):
    lose_and_restore(tmp_path, 3, 3)


@pytest.mark.slow
def test_five_members_are_restored_into_one(tmp_path):
    lose_and_restore(tmp_path, 5, 1)


def fill(demo, kind):
    with demo.connection(2) as connection:
        channel = connection.channel()
        channel.queue_declare(
            kind, durable=True, arguments={"x-queue-type": kind, "x-queue-leader-locator": "client-local"}
        )
        for number in range(MESSAGES):
            channel.basic_publish("", kind, (b"%d" % number).ljust(2000), pika.BasicProperties(delivery_mode=2))
        wait_until(lambda: count(channel, kind) == MESSAGES, PATIENCE_SECONDS, "the queue is filled")


def count(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def numbers(channel, queue, arguments=None):
    """Up to the last one."""
    channel.basic_qos(prefetch_count=1000)
    received = []
    for method, _, body in channel.consume(queue, arguments=arguments, inactivity_timeout=PATIENCE_SECONDS):
        received.append(int(body))
        if len(received) % 500 == 0:
            channel.basic_ack(method.delivery_tag, multiple=True)
        if received[-1] == MESSAGES - 1:
            return received
    return None


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["quorum", "stream"])
def test_a_backup_outlives_the_leader_and_a_killed_restore_continues(tmp_path, kind):
    file, temporary = tmp_path / "b.zip", tmp_path / ".b.zip.new"
    with typed_demo(3) as demo:
        fill(demo, kind)
        with demo.running("--demo", "backup", str(file), "--messages", "--json") as (command, output):
            while not (temporary.exists() and temporary.stat().st_size > 2**20):
                assert command.poll() is None
            command.send_signal(signal.SIGSTOP)
            assert temporary.stat().st_size < 1500 * MESSAGES, "the read is under way"
            os.kill(broker_of(demo.state, 2).pid, signal.SIGKILL)
            command.send_signal(signal.SIGCONT)
            assert command.wait(3 * PATIENCE_SECONDS) == 0
            assert json.loads(output())["messages"] == MESSAGES
        if not demo.state.node(2).is_up:
            demo.run("--demo", "start", "2")
        demo.run("--demo", "wait", "--whole")

        restore = ("--demo", "restore", str(file), "--queue", kind, "--into", "saved")

        def has_begun(_):
            """Looks for a first message. A stream is read, because its count lags."""
            with demo.connection(1) as connection, suppress(pika.exceptions.ChannelClosedByBroker):
                channel = connection.channel()
                if kind != "stream":
                    return channel.queue_declare("saved", passive=True).method.message_count > 0
                channel.basic_qos(prefetch_count=1)
                deliveries = channel.consume("saved", arguments={"x-stream-offset": "first"}, inactivity_timeout=0.2)
                return next(deliveries)[0] is not None
            return False

        with demo.killed_when(has_begun, *restore):
            pass
        assert "an interrupted restore" in demo.run(*restore)
        with demo.connection(1) as connection:
            received = numbers(
                connection.channel(), "saved", {"x-stream-offset": "first"} if kind == "stream" else None
            )
        assert list(dict.fromkeys(received)) == list(range(MESSAGES))
        assert len(received) <= MESSAGES + 1000
