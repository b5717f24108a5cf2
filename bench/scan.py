"""One scan of the monitor on a real Redis: round trips, what it takes, and how that grows with the cluster.

A scan is one reading of everything, one observation, and one decision by both tables, by the lease holder of a
cluster in which nothing is the matter: then every row is asked. Beside it, what Prometheus waits for when it scrapes
that supervisor.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from http import HTTPStatus
from http.client import HTTPConnection
from typing import Any

from bench.rivals import Cluster, Say, laid_out
from bench.table import Row, middle
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.timed_http import ask
from rmqcluster.cluster.core import actions as a
from rmqcluster.cluster.core.model import (
    Announcement,
    BrokerPhase,
    BrokerState,
    Disk,
    DiskKind,
    Marker,
    Observation,
    Policy,
    Stage,
    StoreView,
    View,
)
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.records import BrokerFacts, Heartbeat, Identity, Snapshot
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.supervisor.agent.memory import Memory, observe
from rmqcluster.supervisor.agent.prober import ProbeAnswers
from rmqcluster.supervisor.agent.store_worker import Reading, StoreWorker
from rmqcluster.supervisor.api.server import ApiServer

SIZES = (3, 5, 7)
REACH_SIZE, REACH_MS, REACH_TRIPS, REACH_SCRAPE_MS = SIZES[-1], 5.0, 2, 20.0
QUEUES = 30
ID, STAMP, VERSION = "1" * 32, "as configured", "4.3.6"
LONG_SECONDS = 600.0  # the keys outlive the measurement
AT_MOST_SECONDS = 6.0  # of repeating one thing
IDLE_RULE = 990
ME = "rabbit@mq-0000"
HOST, SCRAPE_SECONDS = "127.0.0.1", 10.0


def names(size: int) -> frozenset[str]:
    return frozenset(f"rabbit@mq-{number:04d}" for number in range(size))


def announcement(node: str, everybody: frozenset[str]) -> Announcement:
    """A proven member that lists everybody and sees them running."""
    host = node.partition("@")[2]
    return Announcement(
        node=node,
        instance=f"instance of {node}",
        disk=DiskKind.DATA,
        broker=BrokerPhase.READY,
        cluster_id=ID,
        host=host,
        version=VERSION,
        mutual=True,
        view=View(everybody, everybody),
        listed=everybody,
        epoch_high=1,
        management=f"{host}:15672",
        http=f"{host}:15680",
        state="serving",
        wanted=STAMP,
        beat_sequence=1,
    )


def queues(everybody: frozenset[str]) -> QueueReport:
    """Quorum queues of three replicas, spread over the members."""
    order = sorted(everybody)
    found = []
    for number in range(QUEUES):
        members = frozenset(order[(number + turn) % len(order)] for turn in range(3))
        leader = order[number % len(order)]
        found.append(QueueFacts("/fog", f"q{number}", QueueKind.QUORUM, True, leader, members, members, members))
    return QueueReport(tuple(found), everybody, everybody)


class Holder:
    """The lease holder, with everything that it knows besides Redis."""

    def __init__(self, size: int) -> None:
        everybody = names(size)
        now = time.monotonic()
        self.policy = Policy(size=size, ttl_seconds=LONG_SECONDS)
        self._began = now - 3 * LONG_SECONDS
        self._identity = Identity(ME, f"instance of {ME}", "mq-0000", "0" * 16, wanted_stamp=STAMP)
        hosts = tuple((node, node.partition("@")[2]) for node in sorted(everybody))
        marker = Marker(ID, Stage.MEMBER, 2, "mq-0000", tuple(sorted(everybody)), hosts, hosts)
        self._disk = Disk(True, marker, 2)
        self._broker = BrokerState(BrokerPhase.READY, self._began, version=VERSION)
        self._facts = BrokerFacts(View(everybody, everybody), STAMP, "an id")
        self._memory = Memory(self._began, was_registered=True, lease_since=self._began)
        self._queues = queues(everybody)

    def settle(self, view: StoreView) -> Observation:
        """As after a while in which nothing changed, and one look at the queues."""
        self.observe(view)
        self._memory.members_changed_at = self._began
        self._memory.queues, self._memory.queues_at = self._queues, time.monotonic()
        return self.observe(view)

    def observe(self, view: StoreView) -> Observation:
        now = time.monotonic()
        reading = Reading(replace(view, at=now), since=self._began, steady_since=self._began, last_contact_at=now)
        answers = ProbeAnswers(self._facts, now)
        parts = (self._identity, self.policy, self._memory, now, self._disk, self._broker, reading, answers, None)
        return observe(*parts)


def settings_of(cluster: Cluster, policy: Policy) -> Settings:
    """Of the demo's Redis; each size of cluster has keys of its own."""
    return replace(cluster.settings(), policy=policy, prefix=f"scan{policy.size}")


def fill(settings: Settings, size: int) -> None:
    """All members have registered and beat; the first one holds the lease and is master."""
    everybody = names(size)
    for node in sorted(everybody):
        with closing(RedisStore(settings, node=node, instance=f"instance of {node}")) as store:
            store.write_heartbeat(
                Heartbeat(announcement(node, everybody), registered=True, keep_lease=False, keep_claim=False)
            )
            if node == ME:
                assert store.apply(a.RestoreRecord(ID, 1, None))
                assert store.apply(a.TakeLease(0))
                assert store.apply(a.SetMaster(ME, None, 2, ""))


def seconds_each(act: Callable[[], object], times: int) -> list[float]:
    """What each of so many calls took, fewer when they are slow."""
    found: list[float] = []
    ends_at = time.monotonic() + AT_MOST_SECONDS
    while len(found) < times and (len(found) < 5 or time.monotonic() < ends_at):
        began = time.perf_counter()
        act()
        found.append(time.perf_counter() - began)
    return found


def decide_both(o: Observation) -> None:
    decide(MEMBER_RULES, o)
    rule = decide(MONITOR_RULES, o).rule
    assert rule == IDLE_RULE, f"nothing is the matter, so every row is asked, not only up to {rule}"


def round_trips(cluster: Cluster, store: RedisStore, holder: Holder, size: int) -> list[int]:
    """Questions put to Redis by a reading with a heartbeat that is due, and by one without, as Redis tells them."""
    worker = StoreWorker(store, holder.policy, _Clock(), f"instance of {ME}")
    beat = Heartbeat(announcement(ME, names(size)), registered=True, keep_lease=True, keep_claim=False)
    found = []
    with closing(cluster.redis()) as client:
        mine = {one["addr"] for one in client.client_list() if one["name"] == f"rmqcluster-{ME}"}
        for beats in (beat, None):
            with client.monitor() as monitor:
                if beats is not None:
                    worker.announce(beats)
                worker.step()
                client.echo("the end")
                found.append(_asked(monitor, mine))
    return found


def _asked(monitor: Any, mine: set[str]) -> int:
    """Commands that came from these addresses until the end was said; those inside of a script cost no round trip."""
    count = 0
    while True:
        said = monitor.next_command()
        if said["command"].upper().startswith("ECHO"):
            return count
        count += f"{said['client_address']}:{said['client_port']}" in mine


class _Clock:
    @staticmethod
    def monotonic() -> float:
        return time.monotonic()


def measure(times: int, say: Say) -> list[Row]:
    """The rows of the report."""
    rows = []
    with laid_out() as cluster:
        for size in SIZES:
            rows += _scan(cluster, size, times, say)
    return rows


def _scan(cluster: Cluster, size: int, times: int, say: Say) -> list[Row]:
    holder = Holder(size)
    settings = settings_of(cluster, holder.policy)
    fill(settings, size)
    with closing(RedisStore(settings, node=ME, instance=f"instance of {ME}")) as store:
        view = store.snapshot()  # the first also looks at how the server is set up, as it does every five minutes
        assert len(view.announcements) == len(view.heartbeats) == size, view.warnings
        o = holder.settle(view)
        whole = [s * 1000 for s in seconds_each(lambda: decide_both(holder.observe(store.snapshot())), times)]
        parts = [middle(seconds_each(act, times)) * 1000
                 for act in (store.snapshot, lambda: holder.observe(view), lambda: decide_both(o))]  # fmt: skip
        trips = round_trips(cluster, store, holder, size)
    took = f"{middle(whole):.2f} ms (p95 {sorted(whole)[int(len(whole) * 0.95) - 1]:.2f}): "
    took += "reading {:.2f}, observation {:.2f}, decision {:.2f}".format(*parts)
    counted = f"{trips[1]}, or {trips[0]} with a heartbeat"
    say(f"{size} members: {took}; round trips {counted}")
    checked = size == REACH_SIZE
    rows = [Row(f"one scan, {size} members", took, "-", "-", f"≤ {REACH_MS:g} ms" if checked else "-",
                middle(whole) <= REACH_MS if checked else None)]  # fmt: skip
    if checked:
        rows.append(Row(f"Redis round trips of a scan, {size} members", counted, "-", "-", f"≤ {REACH_TRIPS}",
                        max(trips) <= REACH_TRIPS))  # fmt: skip
        with scraped(settings, o) as scrape:
            scrapes = [s * 1000 for s in seconds_each(scrape, times)]
        took = f"{middle(scrapes):.2f} ms (p95 {sorted(scrapes)[int(len(scrapes) * 0.95) - 1]:.2f})"
        say(f"{size} members: one scrape {took}")
        rows.append(Row(f"one scrape of `/metrics`, {size} members", took, "-", "-", f"≤ {REACH_SCRAPE_MS:g} ms",
                        middle(scrapes) <= REACH_SCRAPE_MS))  # fmt: skip
    return rows


@contextmanager
def scraped(settings: Settings, o: Observation) -> Iterator[Callable[[], None]]:
    """One request over HTTP to a supervisor that has just observed this."""
    said = announcement(ME, names(o.policy.size))
    shown = Snapshot(o.now, o, decide(MEMBER_RULES, o), decide(MONITOR_RULES, o), said, registered=True)
    server = ApiServer(replace(settings, http_bind=HOST, http_port=0), lambda: shown)
    server.start()

    def scrape() -> None:
        status, body = ask(HTTPConnection(HOST, server.port, timeout=SCRAPE_SECONDS), "GET", "/metrics")
        assert status == HTTPStatus.OK
        assert body.count(b"rmqcluster_member_running{") == o.policy.size

    try:
        yield scrape
    finally:
        server.stop()
