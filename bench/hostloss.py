"""How long applications stand still when a host loses its power: three machines with a network of their own, as root.

Nobody closes a connection there: the machine is silent at once, and its processes are gone. Three clusters lose a
host equally often: one with this project's settings, one with RabbitMQ's defaults, and a tuned RabbitMQ.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from bench.pause import CALM_SECONDS, await_calm
from bench.rivals import Say, until
from bench.table import Row, middle, spread, version
from bench.tls_cluster import TlsCluster
from rmqcluster.base.config.policy import Policy
from rmqcluster.broker.conf.failure_detector import POLL_INTERVAL, has_key
from rmqcluster.client.ledger import Ledger
from tests.support.clusters import netcluster
from tests.support.clusters.netcluster import NetCluster
from tests.support.clusters.scene import UNHEARD, lease_holder

QUEUES = 6
WARM_UP_MESSAGES = 300
LIMIT_SECONDS = 90.0  # by their defaults brokers give a peer up after 75 s at most
LABEL_SECONDS = Policy().grace_seconds + 5
P50_SECONDS, MAX_SECONDS = 3.0, 4.0
REMOTE = "management.tcp.ip = 0.0.0.0\n"
OURS = {"RMQCLUSTER_SETTLE_SECONDS": "10"}  # as it is by default
SPREAD_SECONDS = 35.0  # by then leaders are spread over the other hosts, which may stop a publisher, too
NO_LIMIT = {"RMQCLUSTER_PEER_TIMEOUT_SECONDS": "0"}
# `net_ticktime`, and the failure detector's poll interval in milliseconds.
PEERS = {"RabbitMQ's defaults": (60, 5000), "tuned RabbitMQ": (4, 1000)}
# Those two as a broker has them, and the TCP timeouts of its sockets.
_TIMING = """{net_kernel:get_net_ticktime(), application:get_env(aten, poll_interval, unset),
    lists:usort([Timeout || Socket <- erlang:ports(), erlang:port_info(Socket, name) == {name, "tcp_inet"},
        {ok, [{raw, _, _, <<Timeout:32/native>>}]} <- [inet:getopts(Socket, [{raw, 6, 18, 4}])]])}."""


@dataclass(slots=True)
class Found:
    """Seconds, one of each loss."""

    there: list[float] = field(default_factory=list)  # of the publisher that was connected to the lost host
    elsewhere: list[float] = field(default_factory=list)
    labels: dict[bool, list[float]] = field(default_factory=lambda: {True: [], False: []})  # was the lease there, too?
    lost: int = 0
    confirmed: int = 0


def measure(losses: int, say: Say) -> list[Row]:
    """The rows of the report."""
    ours, peers = Found(), {name: Found() for name in PEERS}
    say("rmqcluster")
    with _formed(REMOTE, OURS) as cluster:
        for _ in range(losses):
            _lose(cluster, ours, say, with_labels=True)
    for name, timing in PEERS.items():
        say(name)
        with _formed(*_peer_settings(*timing)) as cluster:
            _check_timing(cluster, *timing)
            for _ in range(losses):
                _lose(cluster, peers[name], say, with_labels=False)
    return _rows(ours, peers)


def _peer_settings(tick_seconds: int, poll_milliseconds: int) -> tuple[str, dict[str, str]]:
    """The configuration and the variables that replace each of our timing defaults."""
    configuration = f"{REMOTE}net_ticktime = {tick_seconds}\n"
    if has_key(version()):
        configuration += f"{POLL_INTERVAL} = {poll_milliseconds}\n"
    return configuration, OURS | NO_LIMIT


def _check_timing(cluster: NetCluster, tick_seconds: int, poll_milliseconds: int) -> None:
    """A peer that kept one of our defaults would look better than it is."""
    timing = "".join(cluster.ctl(1, "--longnames", "eval", _TIMING).split())
    # Without the key, neither we nor the peer set the interval, so RabbitMQ's own is right.
    poll = poll_milliseconds if has_key(version()) else timing.split(",")[1]
    assert timing == f"{{{tick_seconds},{poll},[0]}}", f"the peer runs with other settings: {timing}"


@contextmanager
def _formed(configuration: str, variables: dict[str, str]) -> Iterator[NetCluster]:
    netcluster.CONFIGURATION = configuration
    cluster = TlsCluster(3, variables)
    try:
        cluster.form()
        yield cluster
    finally:
        cluster.close()


def _lose(cluster: NetCluster, found: Found, say: Say, *, with_labels: bool) -> None:
    """Loses the host that leads most of the load's queues; returns when it is back and everything was counted."""
    ledger = Ledger(cluster.servers(), queues=QUEUES, publishers=len(cluster.numbers), prefix="bench")
    ledger.declare()
    ledger.start()
    until(lambda: ledger.confirmed() > WARM_UP_MESSAGES, "a load that runs")
    until(lambda: None not in _leaders(cluster, ledger), "queues with leaders")
    leaders = _leaders(cluster, ledger)
    victim = max(cluster.numbers, key=lambda number: leaders.count(cluster.name(number)))
    lease = lease_holder(cluster) == cluster.name(victim)
    ledger.reset_pauses()
    began = time.monotonic()
    cluster.lose(victim)
    if with_labels:  # they follow the brokers' view, which may take a minute with a peer's settings
        until(lambda: victim not in _labelled(cluster), "labels that are right")
        found.labels[lease].append(time.monotonic() - began)
    until(lambda: time.monotonic() - began > SPREAD_SECONDS - CALM_SECONDS, "leaders that are spread")
    await_calm(lambda: max(ledger.pauses_seconds()), LIMIT_SECONDS)
    pauses = ledger.pauses_seconds()
    found.there.append(pauses[victim - 1])
    found.elsewhere.append(
        max(pause for number, pause in zip(cluster.numbers, pauses, strict=True) if number != victim)
    )
    ledger.stop()
    cluster.heal()
    summary = ledger.drain()
    ledger.delete()
    found.lost, found.confirmed = found.lost + len(summary.lost), found.confirmed + ledger.confirmed()
    say(f"host {victim} lost, which led {leaders.count(cluster.name(victim))} queues: "
        f"its publisher {found.there[-1]:.2f} s, others {found.elsewhere[-1]:.2f} s")  # fmt: skip


def _leaders(cluster: NetCluster, ledger: Ledger) -> list[str | None]:
    """Read without the statistics, which are up to five seconds old."""
    try:
        status, rows = cluster.api(1, "/api/queues/%2Ffog?disable_stats=true&enable_queue_totals=true")
    except UNHEARD:
        return [None]
    leaders = {row["name"]: row.get("leader") for row in rows} if status == 200 else {}
    return [leaders.get(name) for name in ledger.queues]


def _labelled(cluster: NetCluster) -> set[int]:
    """Whom Redis names as a member or as the master."""
    found = cluster.redis_dump()
    return {number for number in cluster.numbers if cluster.name(number) in {*found["members"], found["master"]}}


def _pause_rows(where: str, ours: list[float], peers: dict[str, list[float]]) -> list[Row]:
    """One for each peer, with the ratio of the medians."""
    first, *others = ((f"{name}: {spread(its)}", f"{middle(ours) / middle(its):.2f}") for name, its in peers.items())
    target = f"median ≤ {P50_SECONDS:g} s, longest ≤ {MAX_SECONDS:g} s"
    met = middle(ours) <= P50_SECONDS and max(ours) <= MAX_SECONDS
    return [
        Row(f"pause of a publisher connected to {where}", spread(ours), *first, target, met),
        *(Row("", "", *other) for other in others),
    ]


def _rows(ours: Found, peers: dict[str, Found]) -> list[Row]:
    found = _pause_rows("the lost host", ours.there, {name: peer.there for name, peer in peers.items()})
    found += _pause_rows("another host", ours.elsewhere, {name: peer.elsewhere for name, peer in peers.items()})
    for lease, words in (
        (False, "until Redis no longer lists the lost member"),
        (True, "the same, if it held the lease"),
    ):
        if ours.labels[lease]:
            found.append(Row(words, spread(ours.labels[lease]), "-", "-",
                             f"≤ {LABEL_SECONDS:g} s", max(ours.labels[lease]) <= LABEL_SECONDS))  # fmt: skip
    theirs = "; ".join(f"{name}: {peer.lost} of {peer.confirmed:,}" for name, peer in peers.items())
    found.append(Row("confirmed messages lost", f"{ours.lost} of {ours.confirmed:,}",
                     theirs, "-", "none", not ours.lost))  # fmt: skip
    return found
