"""On a stack as `init` writes it, one command takes back what a bad release has acknowledged through many faults."""

import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import UTC, datetime

import pika
import pytest

from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.drivers.on_swarm import SwarmDriver
from tests.support.replay_rig import MARK, taken
from tests.support.swarm.images import PROJECT
from tests.support.swarm.stack import MAKE_SECONDS
from tests.support.swarm.swarms import Swarm
from tests.swarm.counted_stack import deploy
from tests.swarm.typed import Terminal

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3000)]

QUEUE, DISCARDED, GOOD = "payments", 100_000, 1000
ROLL = "[rabbit_quorum_queue:wal_force_roll_over(Node) || Node <- [node() | nodes()]]."
MOVE_LEADER = f"""{{ok, Queue}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"app1">>, queue, <<"{QUEUE}">>)),
    {{ok, Members, Leader}} = ra:members(amqqueue:get_pid(Queue)),
    ra:transfer_leadership(Leader, hd(Members -- [Leader]))."""


def body_of(number):
    return b"%08d" % number + bytes(1000)


def publish(site, numbers):
    with site.channel() as channel:
        channel.queue_declare(QUEUE, durable=True)
        channel.tx_select()
        for start in range(0, len(numbers), 1000):
            for number in numbers[start : start + 1000]:
                channel.basic_publish("", QUEUE, body_of(number), pika.BasicProperties(message_id=str(number)))
            channel.tx_commit()


class BadRelease:
    """Acknowledges as many messages as it is `allowed`, over all its connections."""

    def __init__(self, site):
        self.site, self.seen, self.allowed, self.is_stopped = site, set(), 0, threading.Event()

    def run(self):
        failures = (OSError, pika.exceptions.AMQPError, pika.adapters.utils.connection_workflow.AMQPConnectorException)
        while not self.is_stopped.wait(0.5):
            with suppress(*failures), self.site.channel() as channel:
                channel.basic_qos(prefetch_count=100)
                for method, _, body in channel.consume(QUEUE, inactivity_timeout=1):
                    if self.is_stopped.is_set():
                        break
                    if method:
                        channel.basic_ack(method.delivery_tag)
                        self.seen.add(body[:8])
                        channel.connection.sleep(0.01 * (len(self.seen) >= self.allowed))

    def hurry_to(self, count):
        self.allowed = count
        wait_until(lambda: len(self.seen) >= count, 5 * PATIENCE_SECONDS, f"{count} are discarded")


def now():
    time.sleep(1)
    return datetime.now(UTC).isoformat()


def test_a_killed_replay_brings_back_just_what_was_discarded_while_members_were_lost(images, tmp_path):
    directory = tmp_path / "shop"
    with Swarm(3, images) as swarm:
        site, terminal = deploy(swarm, directory, tmp_path / "backup.key", {}), Terminal(swarm.manager, directory)
        driver = SwarmDriver(print, os.environ | swarm.manager.environment(), directory=directory)
        release = BadRelease(site)

        def evaluate(code):
            host, container = swarm.container("fog_rabbitmq1")
            host.docker("exec", container, "rabbitmqctl", "eval", code)

        def restart(node, *, is_wiped):
            driver.kill(node)
            if is_wiped:
                driver.wipe(node)
            driver.start(node)
            terminal.type("rmqcluster wait --whole")

        with closing(driver), site.traffic(), ThreadPoolExecutor(1) as pool:
            publish(site, range(GOOD))
            with site.channel() as channel:
                assert len(taken(channel, QUEUE)) == GOOD
            publish(site, range(GOOD, GOOD + DISCARDED // 2))
            since = now()
            running = pool.submit(release.run)
            try:
                release.hurry_to(10_000)
                evaluate(ROLL)
                evaluate(MOVE_LEADER)
                release.hurry_to(20_000)
                restart(driver.nodes()[1], is_wiped=False)
                publish(site, range(GOOD + DISCARDED // 2, GOOD + DISCARDED))
                release.hurry_to(60_000)
                evaluate(ROLL)
                restart(driver.nodes()[2], is_wiped=True)
                release.hurry_to(DISCARDED)
                until = now()
            finally:
                release.is_stopped.set()
            running.result()
            publish(site, range(GOOD + DISCARDED, 2 * GOOD + DISCARDED))
            with site.channel() as channel:
                assert len(taken(channel, QUEUE)) == GOOD

            found = terminal.type(f"rmqcluster messages peek {QUEUE} --message-id {GOOD} --since {since}")
            assert "acknowledged" in found
            words = ["replay", QUEUE, "--since", since, "--until", until, "--yes"]
            argv = ["env", "--chdir", str(directory), f"PYTHONPATH={PROJECT}", sys.executable, "-m", "rmqcluster"]
            print(terminal.host.kill_at("restored ", *argv, *words, seconds=MAKE_SECONDS))
            assert "continue" in terminal.type(f"rmqcluster {' '.join(words)}")

            with site.channel() as channel:
                replayed = taken(channel, QUEUE)
        assert [body for _, body in replayed] == [body_of(number) for number in range(GOOD, GOOD + DISCARDED)]
        assert all(MARK in properties.headers for properties, _ in replayed)
        assert "the replay log reaches back" in terminal.type("rmqcluster status || true")
