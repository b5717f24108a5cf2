"""The backup service on a real demo, with a real S3 server, under ordinary clients."""

import os
import random
import signal
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager

import pika
import pytest

from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.cluster.core.points import POINTS_PARAMETER, ObstacleKind
from rmqcluster.cluster.store import codec, fields
from rmqcluster.deploy.backups.keys import BackupKey, find_keys
from rmqcluster.deploy.demo import backups, proc
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.destinations.directory_storage import DirectoryStorage
from rmqcluster.destinations.registry import open_storage
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.ordinary_clients import OrdinaryClients
from tests.support.storage_servers import s3_server, small_disk

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.timeout(900)]

KEY = BackupKey.generate()
MIB = 2**20
KILLS = 8
AWAY_SECONDS = 600


@pytest.fixture(scope="module")
def demo():
    with typed_demo(3, with_tasks=True) as made:
        yield made


def record_of(demo):
    values = {row["name"]: row["value"] for row in demo.home.api("GET", "global-parameters")}
    return codec.unsigned(values.get(POINTS_PARAMETER, ""), fields.points)


def fill(demo, queue, count, size_bytes=100):
    with demo.connection(1) as connection:
        channel = connection.channel()
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
        channel.confirm_delivery()
        for _ in range(count):
            channel.basic_publish("", queue, os.urandom(size_bytes), pika.BasicProperties(delivery_mode=2))


def messages_of(point, name):
    """Count a queue's messages by reading them."""
    positions = [position for position, queue in enumerate(point.queues) if queue.saved.name == name]
    return sum(batch.messages for batch in point.batches(positions))


def await_point(repository, has=lambda _: True):
    """Return a point that is completed from now on."""
    known = repository.listing().points[-1:]

    def new_point():
        newest = repository.newest()
        point = newest and newest not in known and repository.point(newest.number)
        return point if point and has(point) else None

    return wait_until(new_point, PATIENCE_SECONDS, "a new point")


def assert_readable(repository, numbers):
    for number in numbers:
        point = repository.point(number)
        assert sum(batch.messages for batch in point.batches()) == point.summary.messages


@contextmanager
def instance(demo, settings, host="a"):
    environment = demo.environment | settings | {"BACKUP_IDENTITY": KEY.identity.value, "BACKUP_HOST": host}
    argv = [sys.executable, "-m", "rmqcluster", "backup-service", "--of-demo"]
    with subprocess.Popen(argv, env=environment | {"BACKUP_EVERY_SECONDS": "10", "TMPDIR": str(demo.top)}) as process:
        try:
            yield process
        finally:
            process.terminate()
            process.send_signal(signal.SIGCONT)
            process.wait(PATIENCE_SECONDS)


@contextmanager
def undisturbed_clients(demo):
    addresses = [(HOST, node.amqp_port) for node in demo.state.nodes]
    password = demo.state.secret_file("application").read_text().strip()
    with OrdinaryClients(addresses, "app1", "app1", password, publish_seconds=0.5) as clients:
        yield
        result = clients.finish()
    result.assert_intact()


@contextmanager
def vault(directory):
    with s3_server(directory) as server, closing(open_storage(server.destination())) as storage:
        yield server, Repository(storage, KEY)


def test_up_gives_a_demo_the_service_keeps_it_running_and_removes_it(demo, monkeypatch):
    monkeypatch.delitem(demo.environment, "BACKUP")
    assert "To have it:  BACKUP=1" in demo.run("--demo", "up", "--plan")
    assert "no backup exists" in demo.run("--demo", "status")
    fill(demo, "orders", 200)
    monkeypatch.setitem(demo.environment, "BACKUP", "1")
    monkeypatch.setitem(demo.environment, "BACKUP_EVERY_SECONDS", "10")
    assert "its loss is not covered" in demo.run("--demo", "up")
    repository = Repository(DirectoryStorage(backups.volume(demo.state)), find_keys(demo.directory).points)

    first = await_point(repository)
    assert (messages_of(first, "orders"), first.summary.gaps, first.contents.is_exact) == (200, (), True)
    assert first.directory
    assert first.tasks
    assert not first.contents.parameter(POINTS_PARAMETER)
    with demo.connection(1) as connection:
        connection.channel().queue_declare("", exclusive=True)
        assert await_point(repository).stored.documents["definitions"] == first.stored.documents["definitions"]
    demo.home.api("DELETE", "queues/%2Ffog/orders/contents")
    pinned = await_point(repository, lambda point: point.summary.pins).summary.pins
    assert [(messages_of(repository.point(pin.number), "orders"), pin.reason) for pin in pinned] == [
        (200, "before the purge of orders")
    ]

    proc.send([one for one in backups.processes(demo.state) if one != demo.state.backup.process], signal.SIGKILL)
    await_point(repository)
    demo.run("--demo", "kill", "1")
    await_point(repository, lambda point: not point.summary.gaps)
    demo.run("--demo", "start", "1")
    wait_until(lambda: demo.json("--demo", "status")["backups"]["last_point"], PATIENCE_SECONDS, "the status has it")
    assert "so a lost site is not covered" in demo.run("--demo", "status")
    assert not [node for node in demo.state.nodes if POINTS_PARAMETER in demo.state.log_file(node.number).read_text()]
    print((demo.directory / "backup.log").read_text())

    monkeypatch.setitem(demo.environment, "BACKUP", "0")
    demo.run("--demo", "up")
    assert (backups.processes(demo.state), record_of(demo)) == ([], None)


def test_a_service_that_is_killed_at_random_moments_loses_no_point(demo, tmp_path):
    with vault(tmp_path) as (server, repository), undisturbed_clients(demo):
        numbers = set()
        for kill in range(KILLS):
            fill(demo, "deep", 12, MIB)
            before = record_of(demo)
            with instance(demo, server.settings) as process:
                wait_until(lambda old=before: record_of(demo) != old, PATIENCE_SECONDS, "it begins its first point")
                with pytest.raises(subprocess.TimeoutExpired):
                    process.wait(random.uniform(0, 4))
                process.send_signal(signal.SIGKILL if kill % 4 else signal.SIGTERM)
                assert process.wait(PATIENCE_SECONDS) == (-signal.SIGKILL if kill % 4 else 0)
            numbers |= {point.number for point in repository.listing().points}
        with instance(demo, server.settings):
            assert messages_of(await_point(repository), "deep") == 12 * KILLS
        assert_readable(repository, numbers)
    demo.home.api("DELETE", "queues/%2Ffog/deep")


@pytest.mark.timeout(1500)
def test_a_destination_that_is_away_full_or_damaged_costs_only_new_points(demo, tmp_path):
    def await_obstacle(words):
        def is_recorded():
            obstacle = record_of(demo).obstacle
            return obstacle and obstacle.kind == ObstacleKind.DESTINATION and words in obstacle.detail

        wait_until(is_recorded, PATIENCE_SECONDS, f"the record says {words!r}")

    with ExitStack() as ends:
        ends.enter_context(small_disk(tmp_path / "data", 64 * MIB))
        server, repository = ends.enter_context(vault(tmp_path))
        ends.enter_context(undisturbed_clients(demo))
        service = ends.enter_context(instance(demo, server.settings))
        first = await_point(repository).summary.number

        server.stop()
        await_obstacle("the connection was refused")
        with pytest.raises(subprocess.TimeoutExpired):
            service.wait(AWAY_SECONDS)
        server.start()
        await_point(repository)

        fill(demo, "flood", 80, MIB)
        await_obstacle("full")
        demo.home.api("DELETE", "queues/%2Ffog/flood")
        await_point(repository)
        assert_readable(repository, range(first, first + 2))

        fill(demo, "rotten", 1, MIB)
        lost = await_point(repository, lambda point: messages_of(point, "rotten"))
        repository.storage.put(lost.packs[-1].stored.name, b"rot")
        known = len(repository.listing().points)
        wait_until(lambda: len(repository.listing().points) > known + 1, PATIENCE_SECONDS, "two more points")
        assert messages_of(await_point(repository), "rotten") == 1
        assert_readable(repository, [first])


def test_one_of_two_instances_writes_and_the_other_takes_over_when_that_freezes(demo, tmp_path):
    with vault(tmp_path) as (server, repository), instance(demo, server.settings, "a") as first:
        await_point(repository)
        with instance(demo, server.settings, "b"):
            await_point(repository)
            await_point(repository)
            assert record_of(demo).host == "a"

            first.send_signal(signal.SIGSTOP)
            wait_until(lambda: record_of(demo).host == "b", PATIENCE_SECONDS, "the other instance takes over")
            await_point(repository)
            first.send_signal(signal.SIGCONT)
            await_point(repository)
            await_point(repository)
            assert (record_of(demo).host, record_of(demo).obstacle) == ("b", None)
        listing = repository.listing()
        assert list(listing.findings) == list(range(1, listing.highest_number + 1))
        assert_readable(repository, [point.number for point in listing.points])
