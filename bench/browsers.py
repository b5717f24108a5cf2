"""What open status pages cost the supervisor that serves them, and whether others notice."""

import http.client
import multiprocessing
import random
import statistics
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass

from bench.life import usage
from bench.rivals import Cluster, Say, laid_out
from bench.table import Row
from rmqcluster.cluster.core.model import Policy
from rmqcluster.deploy.demo.state import HOST

PAGES, REQUESTS_PER_SECOND, SECONDS = 20, 200, 20
POLL_SECONDS = 0.02


@dataclass(frozen=True, slots=True)
class Seen:
    slowest_ms: float  # of the requests; one of a hundred took longer
    heartbeat_seconds: float  # the age of the oldest heartbeat
    memory_mib: float


def measure(rounds: int, say: Say) -> list[Row]:
    """Without and with open pages in turn, on the same supervisor; the worst round counts."""
    without, pages = [], []
    with laid_out() as cluster:
        cluster.form_supervised()
        for turn in range(rounds):
            without.append(_observe(cluster))
            with _open_pages(cluster.demo.nodes[0].http_port):
                pages.append(_observe(cluster))
            say(f"pages {turn + 1}/{rounds}: {pages[-1]}, without {without[-1]}")
    slowest, slowest_without = (max(one.slowest_ms for one in found) for found in (pages, without))
    oldest, oldest_without = (max(one.heartbeat_seconds for one in found) for found in (pages, without))
    more = max(one.memory_mib for one in pages) - without[0].memory_mib
    return [
        Row("response time of `/livez`, 99th percentile", f"{slowest:.1f} ms", f"no pages: {slowest_without:.1f} ms",
            "-", "≤ 10 ms", slowest <= 10),
        Row("supervisor's additional memory", f"{more:.1f} MiB", "-", "-", "≤ 12 MiB", more <= 12),
        Row("greatest age of its heartbeat", f"{oldest:.2f} s", f"no pages: {oldest_without:.2f} s"),
    ]  # fmt: skip


def _observe(cluster: Cluster) -> Seen:
    one = cluster.demo.nodes[0]
    assert one.supervisor is not None
    began, took, left = time.monotonic(), [], [Policy().ttl_seconds]
    watching = threading.Thread(target=_watch_heartbeat, args=(cluster, one.name, began + SECONDS, left))
    watching.start()
    for number in range(SECONDS * REQUESTS_PER_SECOND):
        time.sleep(max(0.0, began + number / REQUESTS_PER_SECOND - time.monotonic()))
        asked_at = time.monotonic()
        _get(one.http_port, "/livez")
        took.append((time.monotonic() - asked_at) * 1000)
    watching.join()
    slowest = statistics.quantiles(took, n=100)[98]
    return Seen(round(slowest, 2), round(Policy().ttl_seconds - min(left), 2), round(usage(one.supervisor.pid)[2], 1))


def _watch_heartbeat(cluster: Cluster, name: str, ends_at: float, left: list[float]) -> None:
    """How long it still lived whenever it was looked at."""
    with closing(cluster.redis()) as client:
        while time.monotonic() < ends_at:
            left.append(client.pttl(f"rabbitmq:node:{name}:heartbeat") / 1000)
            time.sleep(POLL_SECONDS)


def _get(port: int, path: str) -> bytes:
    with closing(http.client.HTTPConnection(HOST, port, timeout=10)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read()


@contextmanager
def _open_pages(port: int) -> Iterator[None]:
    """In a process of their own, so that they do not slow down who measures."""
    browsers = multiprocessing.get_context("spawn").Process(target=_browse, args=(port,), daemon=True)
    browsers.start()
    try:
        yield
    finally:
        browsers.terminate()
        browsers.join()


def _browse(port: int) -> None:
    pages = [threading.Thread(target=_page, args=(port, number / PAGES)) for number in range(PAGES)]
    for page in pages:
        page.start()


def _page(port: int, begins_after_seconds: float) -> None:
    """What the page's script asks for: itself every second, and what happens as it happens."""
    time.sleep(begins_after_seconds)
    threading.Thread(target=_listen, args=(port,)).start()
    while True:
        with suppress(OSError, http.client.HTTPException):  # the browser asks again, too
            _get(port, "/")
        time.sleep(1.0)


def _listen(port: int) -> None:
    connection = http.client.HTTPConnection(HOST, port)
    connection.request("GET", "/events")
    stream = connection.getresponse()
    while line := stream.readline():
        if line.startswith(b"event: "):
            time.sleep(random.random() / 10)
            with suppress(OSError, http.client.HTTPException):
                _get(port, "/")
