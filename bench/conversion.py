"""How long a publisher stands still while its classic queue, with 1,000 waiting messages, becomes a quorum queue."""

import itertools
import os
import subprocess
import sys
import threading
import time
from contextlib import suppress

import pika

from bench.rivals import LIMIT_SECONDS, Cluster, Say, laid_out, until
from bench.table import Row, middle, spread
from rmqcluster.deploy.demo.layout import DIRECTORY_VARIABLE

WAITING, BODY = 1000, bytes(1024)
EVERY_SECONDS = 0.05  # between two messages, and two attempts to connect
TARGET_SECONDS = 3.0
PERSISTENT = pika.BasicProperties(delivery_mode=2)


def measure(rounds: int, say: Say) -> list[Row]:
    """The rows of the report."""
    pauses = []
    with laid_out() as cluster:
        cluster.form_supervised()
        for turn in range(rounds):
            pauses.append(_pause(cluster, f"bench.convert.{turn}"))
            say(f"conversion {turn + 1}/{rounds}: pause {pauses[-1]:.2f} s")
    what = f"pause of a publisher while `convert` replaces its queue, with {WAITING:,} waiting messages"
    return [Row(what, spread(pauses), "-", "-", f"≤ {TARGET_SECONDS:g} s", middle(pauses) <= TARGET_SECONDS)]


def _pause(cluster: Cluster, queue: str) -> float:
    confirmed_at: list[float] = []
    stop = threading.Event()
    publisher = threading.Thread(target=_publish, args=(cluster, queue, confirmed_at, stop))
    publisher.start()
    try:
        until(lambda: len(confirmed_at) > WAITING, "the backlog")
        argv = [sys.executable, "-m", "rmqcluster", "--demo", "convert", queue, "--yes"]
        environment = os.environ | {DIRECTORY_VARIABLE: str(cluster.demo.directory)}
        subprocess.run(argv, env=environment, check=True, capture_output=True, timeout=LIMIT_SECONDS)
        ended_at = time.monotonic()
        until(lambda: confirmed_at[-1] > ended_at, "a confirmation after the conversion")
    finally:
        stop.set()
        publisher.join()
    with _connect(cluster) as connection:
        assert connection.channel().queue_delete(queue).method.message_count >= len(confirmed_at), "none is lost"
    return max(later - earlier for earlier, later in itertools.pairwise(confirmed_at[WAITING:]))


def _publish(cluster: Cluster, queue: str, confirmed_at: list[float], stop: threading.Event) -> None:
    while not stop.wait(EVERY_SECONDS):
        with suppress(pika.exceptions.AMQPConnectionError), _connect(cluster) as connection:
            channel = connection.channel()
            channel.queue_declare(queue, durable=True)
            channel.confirm_delivery()
            while not stop.wait(EVERY_SECONDS if len(confirmed_at) >= WAITING else 0):
                channel.basic_publish("", queue, BODY, PERSISTENT)
                confirmed_at.append(time.monotonic())


def _connect(cluster: Cluster) -> pika.BlockingConnection:
    server = cluster.servers(1)[0]
    account = pika.PlainCredentials(server.user, server.password)
    return pika.BlockingConnection(pika.ConnectionParameters(server.host, server.port, server.vhost, account))
