"""A purge and a deletion on real brokers, undone from restore points and from a directory of encrypted backups."""

from contextlib import contextmanager

import pika
import pytest

from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.replay_rig import taken

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(900)]
ORDERS = [b"order %d" % number for number in range(1200)]
NEW = [b"new"] * 3
UNDO = ("--demo", "restore", "--queue", "orders", "--yes")


@pytest.fixture(scope="module")
def demo():
    with typed_demo(1, settings={"RMQCLUSTER_REPLAY_HOURS": "0"}) as started:
        started.environment |= {"BACKUP": "1", "BACKUP_EVERY_SECONDS": "10", "TZ": "IST-5:30"}
        started.run("--demo", "up", "--yes")
        yield started


@pytest.fixture
def orders(demo):
    """The queue has the orders, and is bound to amq.topic."""
    with demo.connection(1) as connection:
        channel = connection.channel()
        channel.queue_declare("orders", durable=True, arguments={"x-queue-type": "quorum"})
        channel.queue_bind("orders", "amq.topic", "sold")
    publish(demo, ORDERS)


def publish(demo, bodies):
    with demo.connection(1) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for body in bodies:
            channel.basic_publish("amq.topic", "sold", body, pika.BasicProperties(delivery_mode=2), mandatory=True)


def consume_all(demo):
    with demo.connection(1) as connection:
        channel = connection.channel()
        return list(iter(lambda: channel.basic_get("orders", auto_ack=True)[2], None))


def lose(demo, method):
    with demo.connection(1) as connection:
        getattr(connection.channel(), method)("orders")


def await_point(demo, messages):
    def is_there():
        points = demo.json("--demo", "backup", "list")["points"]
        return points and points[-1]["messages"] == messages

    wait_until(is_there, PATIENCE_SECONDS, f"a point has {messages} messages")


@pytest.mark.usefixtures("orders")
def test_a_restore_point_undoes_a_purge_and_a_deletion(demo):
    await_point(demo, len(ORDERS))
    lose(demo, "queue_purge")
    publish(demo, NEW)
    await_point(demo, len(NEW))
    assert "+05:30  1,200" in demo.run("--demo", "backup", "list", "--queue", "orders")
    assert "has less than" in demo.run("--demo", "restore", "--yes", code=1)

    output = demo.run(*UNDO)

    assert ("was purged by" in output, " IST (" in output) == (True, True)
    assert "may have been consumed" not in output, "the log shows that nothing came between point and purge"
    assert "restored before" in demo.run(*UNDO, code=1)
    await_point(demo, len(NEW + ORDERS))
    lose(demo, "queue_delete")
    await_point(demo, 0)
    assert "was deleted by" in demo.run(*UNDO)
    publish(demo, NEW)
    assert consume_all(demo) == NEW + ORDERS + NEW


@pytest.mark.parametrize("kind", ["quorum", "classic"])
def test_our_own_purge_shows_what_a_queue_has_just_received(demo, kind):
    with demo.connection(1) as connection:
        channel = connection.channel()
        channel.queue_declare(kind, durable=True, arguments={"x-queue-type": kind})
        channel.confirm_delivery()
        for _ in range(200):
            channel.basic_publish("", kind, b"new")
        channel.basic_get(kind)  # A purge leaves this one, which is not acknowledged.

        planned = demo.json("--demo", "purge", kind, "--plan")
        channel.basic_publish("", kind, b"new")
        purged = demo.json("--demo", "purge", kind, "--yes", "--no-point")
        channel.queue_delete(kind)

    assert [answer["queues"][0]["ready"] for answer in (planned, purged)] == [199, 200]


@pytest.mark.usefixtures("orders")
def test_our_own_purge_loses_nothing_that_came_after_the_last_regular_point(demo, monkeypatch):
    monkeypatch.setitem(demo.environment, "BACKUP_EVERY_SECONDS", "3600")
    demo.run("--demo", "up", "--yes")
    await_point(demo, len(ORDERS))
    publish(demo, NEW)

    output = demo.run("--demo", "purge", "orders", "--yes")

    assert ("was made first" in output, "restore --queue orders --vhost /fog --at " in output) == (True, True)
    assert consume_all(demo) == []
    assert "may have been consumed" not in demo.run(*UNDO)
    assert consume_all(demo) == ORDERS + NEW


@pytest.mark.usefixtures("orders")
def test_rotation_keeps_the_encrypted_file_from_before_a_purge(demo):
    directory, key = demo.top / "backups", ("--key", str(demo.directory / "backup.key"))
    nightly = ("--demo", "backup", str(directory), "--keep", "1", *key)
    demo.run(*nightly)
    lose(demo, "queue_purge")
    publish(demo, NEW)
    for _ in range(2):
        assert "kept for two weeks" in demo.run(*nightly)
    assert [b"order" in file.read_bytes() for file in directory.iterdir()] == [False, False]

    demo.run(*UNDO, str(directory), *key)

    assert consume_all(demo) == NEW + ORDERS


def test_with_the_replay_log_just_what_was_purged_comes_back_also_if_that_is_older_than_the_log(demo, monkeypatch):
    old, later = [b"old %d" % number + bytes(200) for number in range(40_000)], ORDERS[:50]
    with demo.connection(1) as connection:
        channel = connection.channel()
        channel.queue_declare("backlog", durable=True, arguments={"x-queue-type": "quorum"})
        fill(channel, old)
    monkeypatch.setitem(demo.environment, "RMQCLUSTER_REPLAY_HOURS", "24")
    monkeypatch.setitem(demo.environment, "BACKUP_EVERY_SECONDS", "1800")  # A restarted service makes a point at once.
    demo.run("--demo", "up", "--yes")
    await_point(demo, len(old))
    demo.run("--demo", "replay", "--erase", "--yes")
    wait_until(lambda: [*demo.directory.glob("node1/mnesia/*/*/replay/*/*.checkpoints")], PATIENCE_SECONDS, "a round")
    with demo.connection(1) as connection:
        holder, channel = connection.channel(), connection.channel()
        fill(connection.channel(), later)
        assert [channel.basic_get("backlog", auto_ack=True)[2] for _ in range(100)] == old[:100]
        held, _, _ = holder.basic_get("backlog")
        channel.queue_purge("backlog")
        holder.basic_ack(held.delivery_tag)
        undo = ("--demo", "restore", "--queue", "backlog", "--yes")
        key = demo.directory / "backup-points.key"
        with moved_away(key), moved_away(key.with_name("backup.key")):
            assert "would bring back only 50 messages" in demo.run(*undo, code=1)
        with demo.killed_when(lambda _: channel.queue_declare("backlog", passive=True).method.message_count, *undo):
            pass

    output = demo.run(*undo)

    assert ("Just those messages come back, from the point of" in output, "continue" in output) == (True, True)
    assert "restored before" in demo.run(*undo, code=1)
    with demo.connection(1) as connection:
        assert [body for _, body in taken(connection.channel(), "backlog")] == old[101:] + later


@contextmanager
def moved_away(path):
    hidden = path.rename(path.with_suffix(".away"))
    yield
    hidden.rename(path)


def fill(channel, bodies):
    channel.tx_select()
    for start in range(0, len(bodies), 1000):
        for body in bodies[start : start + 1000]:
            channel.basic_publish("", "backlog", body)
        channel.tx_commit()
