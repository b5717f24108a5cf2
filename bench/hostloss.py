"""How long applications stand still when a host loses its power: three machines with a network of their own, as root.

Nobody closes a connection there: the machine is silent at once, and its processes are gone. One cluster has this
project's settings, the next one RabbitMQ's own; there an aio-pika client publishes as well, on the host that is lost.
"""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from threading import Thread

import aio_pika
import netcluster
from netcluster import NetCluster
from scene import lease_holder, queues

from bench.client import url
from bench.pause import await_calm
from bench.rivals import Say, until
from bench.table import Row, spread
from rmqcluster.client.ledger import Ledger
from rmqcluster.client.server import Server

QUEUES = 6
WARM_UP_MESSAGES = 300
LIMIT_SECONDS = 90.0  # by their defaults brokers give a peer up after 75 s at most
LABEL_SECONDS = 5.0
P50_SECONDS, MAX_SECONDS = 3.0, 4.0
REMOTE = "management.tcp.ip = 0.0.0.0\n"
DEFAULTS = f"{REMOTE}net_ticktime = 60\n"
OURS = {"RMQCLUSTER_SETTLE_SECONDS": "10"}  # as it is by default
SPREAD_SECONDS = 20.0  # by then leaders are spread over the other hosts, which may stop a publisher, too
NO_LIMIT = {"ERL_AFLAGS": "-kernel inet_dist_listen_options [] inet_dist_connect_options []"}
# What else may shorten the pause, each in place of the limit on the sockets.
ALTERNATIVES = {
    "`net_ticktime` 4 s, `net_tickintensity` 8": (4, "-kernel net_tickintensity 8"),
    "`net_ticktime` 2 s, `net_tickintensity` 16, failure detector every 0.2 s": (
        2,
        "-kernel net_tickintensity 16 -aten poll_interval 200",
    ),
}


@dataclass(slots=True)
class Found:
    """Seconds, one of each loss."""

    there: list[float] = field(default_factory=list)  # of the publisher that was connected to the lost host
    elsewhere: list[float] = field(default_factory=list)
    labels: dict[bool, list[float]] = field(default_factory=lambda: {True: [], False: []})  # was the lease there, too?
    aio_pika: list[float] = field(default_factory=list)
    lost: int = 0
    confirmed: int = 0


def measure(losses: int, say: Say) -> list[Row]:
    """The rows of the report."""
    ours, defaults = Found(), Found()
    with _formed(REMOTE, OURS) as cluster:
        for _ in range(losses):
            _lose(cluster, ours, say)
    with _formed(DEFAULTS, OURS | NO_LIMIT) as cluster:
        for _ in range(max(1, losses // 10)):
            _lose(cluster, defaults, say, with_aio_pika=True)
    return _rows(ours, defaults) + [_alternative(name, max(1, losses // 10), say) for name in ALTERNATIVES]


def _alternative(name: str, losses: int, say: Say) -> Row:
    found, (tick_seconds, flags) = Found(), ALTERNATIVES[name]
    variables = OURS | {"ERL_AFLAGS": f"{NO_LIMIT['ERL_AFLAGS']} {flags}"}
    with _formed(f"{REMOTE}net_ticktime = {tick_seconds}\n", variables) as cluster:
        for _ in range(losses):
            _lose(cluster, found, say)
    pauses = f"lost host: {spread(found.there)}; others: {spread(found.elsewhere)}"
    return Row(f"pause with {name}", "-", pauses)


@contextmanager
def _formed(configuration: str, variables: dict[str, str]) -> Iterator[NetCluster]:
    netcluster.CONFIGURATION = configuration
    cluster = NetCluster(3, variables)
    try:
        cluster.form()
        yield cluster
    finally:
        cluster.close()


def _lose(cluster: NetCluster, found: Found, say: Say, with_aio_pika: bool = False) -> None:
    """Loses the host that leads most of the load's queues; returns when it is back and everything was counted."""
    ledger = Ledger(cluster.servers(), queues=QUEUES, publishers=len(cluster.numbers), prefix="bench")
    ledger.declare()
    ledger.start()
    until(lambda: ledger.confirmed() > WARM_UP_MESSAGES, "a load that runs")
    until(lambda: None not in _leaders(cluster, ledger), "queues with leaders")
    leaders = _leaders(cluster, ledger)
    victim = max(cluster.numbers, key=lambda number: leaders.count(cluster.name(number)))
    lease = lease_holder(cluster) == cluster.name(victim)
    rival = _Rival(cluster.servers(victim).listed[0], ledger.queues[0]) if with_aio_pika else None
    ledger.reset_pauses()
    began = time.monotonic()
    cluster.lose(victim)
    until(lambda: victim not in _labelled(cluster), "labels that are right")
    found.labels[lease].append(time.monotonic() - began)
    until(lambda: time.monotonic() - began > SPREAD_SECONDS, "leaders that are spread")
    await_calm(lambda: max(ledger.pauses_seconds()), LIMIT_SECONDS)
    pauses = ledger.pauses_seconds()
    if rival is not None:
        found.aio_pika.append(rival.pause(LIMIT_SECONDS - (time.monotonic() - began)))
    found.there.append(pauses[victim - 1])
    found.elsewhere.append(
        max(pause for number, pause in zip(cluster.numbers, pauses, strict=True) if number != victim)
    )
    ledger.stop()
    cluster.heal()
    summary = ledger.drain()
    ledger.delete()
    found.lost, found.confirmed = found.lost + len(summary.lost), found.confirmed + ledger.confirmed()
    say(f"host {victim} lost: its publisher {found.there[-1]:.2f} s, others {found.elsewhere[-1]:.2f} s, "
        f"labels {found.labels[lease][-1]:.2f} s{' (it held the lease)' if lease else ''}")  # fmt: skip


def _leaders(cluster: NetCluster, ledger: Ledger) -> list[str | None]:
    found = queues(cluster, 1)
    return [found.get(name, {}).get("leader") for name in ledger.queues]


def _labelled(cluster: NetCluster) -> set[int]:
    """Whom Redis names as a member or as the master."""
    found = cluster.redis_dump()
    return {number for number in cluster.numbers if cluster.name(number) in {*found["members"], found["master"]}}


class _Rival:
    """An aio-pika client that publishes one message after the other, as its documentation shows."""

    def __init__(self, server: Server, queue: str) -> None:
        self._longest, self._word_at = 0.0, time.monotonic()
        self._is_over = False
        Thread(target=lambda: asyncio.run(self._publish(server, queue)), daemon=True).start()

    async def _publish(self, server: Server, queue: str) -> None:
        async with await aio_pika.connect_robust(url(server)) as connection:
            exchange = (await connection.channel()).default_exchange
            while not self._is_over:
                try:
                    await exchange.publish(aio_pika.Message(b""), queue)
                except (aio_pika.exceptions.AMQPError, RuntimeError, ConnectionError):
                    await asyncio.sleep(0.1)
                    continue
                now = time.monotonic()
                self._longest, self._word_at = max(self._longest, now - self._word_at), now

    def pause(self, seconds: float) -> float:
        """The longest one, when it goes on; or how long it has lasted after so many seconds."""
        ends_at = time.monotonic() + seconds
        while time.monotonic() < ends_at and time.monotonic() - self._word_at > 1:
            time.sleep(0.1)
        self._is_over = True
        return max(self._longest, time.monotonic() - self._word_at)


def _rows(ours: Found, defaults: Found) -> list[Row]:
    found = []
    for where, mine, theirs in (
        ("the lost host", ours.there, defaults.there),
        ("another host", ours.elsewhere, defaults.elsewhere),
    ):
        median, longest = sorted(mine)[len(mine) // 2], max(mine)
        found.append(Row(f"pause of a publisher connected to {where}", spread(mine),
                         f"RabbitMQ's defaults: {spread(theirs)}", f"{median / max(theirs):.2f}",
                         f"median ≤ {P50_SECONDS:g} s, longest ≤ {MAX_SECONDS:g} s",
                         median <= P50_SECONDS and longest <= MAX_SECONDS))  # fmt: skip
    found.append(Row("pause of aio-pika, which knows only the lost host", "-", spread(defaults.aio_pika)))
    for lease, words in (
        (False, "until Redis no longer lists the lost member"),
        (True, "the same, if it held the lease"),
    ):
        if ours.labels[lease]:
            found.append(Row(words, spread(ours.labels[lease]), "-", "-",
                             f"≤ {LABEL_SECONDS:g} s", max(ours.labels[lease]) <= LABEL_SECONDS))  # fmt: skip
    found.append(Row("confirmed messages lost", f"{ours.lost} of {ours.confirmed:,}",
                     f"{defaults.lost} of {defaults.confirmed:,}", "-", "none", not ours.lost))  # fmt: skip
    return found
