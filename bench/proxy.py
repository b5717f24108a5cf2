"""Other libraries directly and through the proxy: their pause when a member is lost, and what the proxy costs. As root.

All publish side by side to one quorum queue, through the member that leads it and is then struck.
"""

import math
import os
import resource
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from itertools import pairwise, product
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import pika

from bench import client, hostloss
from bench.publishers import LIBRARIES, OURS, PAHO, QUEUE
from bench.rivals import Say, until
from bench.table import Row, middle, spread
from bench.tls_cluster import TlsCluster
from rmqcluster.base.config.policy import Policy
from rmqcluster.base.retry import Retry
from rmqcluster.client import Server
from rmqcluster.deploy.demo import layout, setups
from rmqcluster.deploy.demo.state import HOST
from tests.support.clusters import netcluster
from tests.support.clusters.netcluster import NetCluster
from tests.support.other_clients import fleet
from tests.support.proxy_rig import RunningProxy, proxy_of

MQTT_PORT = 8883
AWAY_SECONDS = 25.0
WARM_UP_SECONDS = 5.5  # aio-pika does not connect again within five seconds of its last connection
DECLARE_SECONDS = 30.0
CONNECTIONS = 2000
FIXED_DELAY_SECONDS = {PAHO: 1.0}  # before the library connects again
PAUSE_RATIO_MAX = 2.0  # to our own client, after a kill
SILENT_SECONDS_MAX = Policy().grace_seconds + 3
KILL = "a kill"
THROUGHPUT_RATIO_MIN = 0.85
MEMORY_MIB_MAX = 100
FAULTS: dict[str, Callable[[NetCluster, int], None]] = {
    KILL: NetCluster.kill,
    "a stall of the broker": lambda cluster, victim: cluster.pause_process(cluster.broker_pid(victim)),
    "a stall of the member": NetCluster.pause,
    "a power cut": NetCluster.lose,
}
Way = tuple[str, bool]  # the library, and whether it goes through the proxy
WAYS = [way for way in product(LIBRARIES, (False, True)) if way != (OURS, True)]


def measure(rounds: int, say: Say) -> list[Row]:
    """The rows of the report."""
    rows: list[Row] = []
    with ExitStack() as ends:
        variables = fleet.install_python(Path(ends.enter_context(TemporaryDirectory())))
        cluster = ends.enter_context(_formed())
        proxy = ends.enter_context(proxy_of(cluster, {"mqtts": MQTT_PORT}))
        costs = [*_throughput(cluster, proxy, 3 * rounds), _memory(cluster, proxy)]
        for title, fault in FAULTS.items():
            pauses: dict[Way, list[float]] = defaultdict(list)
            for turn in range(rounds):
                victim = cluster.numbers[turn % len(cluster.numbers)]
                for way, seconds in _strike(cluster, proxy, victim, fault, variables).items():
                    pauses[way].append(seconds)
                say(f"{title}: " + ", ".join(f"{way} {values[-1]:.2f}" for way, values in pauses.items()))
            rows += _pause_rows(title, pauses)
    return rows + costs


@contextmanager
def _formed() -> Iterator[NetCluster]:
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    netcluster.CONFIGURATION = f"{hostloss.REMOTE}mqtt.listeners.ssl.1 = {MQTT_PORT}\n"
    with closing(TlsCluster(3, hostloss.OURS)) as cluster:
        layout.write(cluster.demo.directory / setups.PLUGINS, "[rabbitmq_management,rabbitmq_mqtt].\n", cluster.owner)
        cluster.form()
        with patch.dict(os.environ, SSL_CERT_FILE=str(cluster.demo.tls_file("ca"))):
            yield cluster


def _member(cluster: NetCluster, number: int) -> Server:
    server: Server = cluster.servers(number, user="app1", secret="application", vhost="app1").listed[0]
    return server


def _connect(server: Server) -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.URLParameters(client.url(server)))


def _declare_again(leader: Server) -> None:
    with _connect(leader) as connection:
        channel = connection.channel()
        channel.queue_delete(QUEUE)
        here = {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}
        channel.queue_declare(QUEUE, durable=True, arguments=here)
        channel.queue_bind(QUEUE, "amq.topic")


def _strike(
    cluster: NetCluster,
    proxy: RunningProxy,
    victim: int,
    fault: Callable[[NetCluster, int], None],
    variables: Mapping[str, str],
) -> dict[Way, float]:
    """Returns each publisher's longest pause, which is infinite if it lasted as long as the fault."""
    members = [_member(cluster, number) for number in sorted(cluster.numbers, key=lambda number: number != victim)]
    # A member that has just returned may still be deleting its replica of the last round's queue.
    Retry(DECLARE_SECONDS, 1.0, (pika.exceptions.ConnectionClosedByBroker,)).call(lambda: _declare_again(members[0]))
    with TemporaryDirectory() as place, ExitStack() as publishers:
        files = {way: Path(place, str(index)) for index, way in enumerate(WAYS)}
        with proxy.only(victim):
            pids = {
                way: publishers.enter_context(_publishing(way[0], _servers(way, members, proxy), file, variables))
                for way, file in files.items()
            }
            until(lambda: all(map(_times, files.values())), "all publish")
        time.sleep(WARM_UP_SECONDS)
        _require_connected({library: pids[library, False] for library in LIBRARIES}, members[0].host)
        began = time.monotonic()
        fault(cluster, victim)
        time.sleep(AWAY_SECONDS)
        pauses = {way: _longest_pause(_times(file), began) for way, file in files.items()}
    cluster.heal()
    return pauses


def _require_connected(pids: Mapping[str, int], address: str) -> None:
    """Fail if a direct publisher uses another member: its pause would be only that of the election."""
    sockets = subprocess.check_output(["ss", "-Htnp", "state", "established", "dst", address], text=True, timeout=30)
    elsewhere = [library for library, pid in pids.items() if f"pid={pid}," not in sockets]
    assert not elsewhere, f"not connected to the member that is struck: {', '.join(elsewhere)}"


def _servers(way: Way, members: list[Server], proxy: RunningProxy) -> list[Server]:
    library, is_proxied = way
    if is_proxied:
        return [replace(members[0], host=HOST, port=proxy.ports["mqtts" if library == PAHO else "amqps"])]
    return [replace(member, port=MQTT_PORT) for member in members] if library == PAHO else members


@contextmanager
def _publishing(library: str, servers: list[Server], file: Path, variables: Mapping[str, str]) -> Iterator[int]:
    environment = {**os.environ, **variables, "URLS": " ".join(map(client.url, servers))}
    argv = [sys.executable, "-m", "bench.publishers", library]
    with (
        file.open("w") as out,
        subprocess.Popen(argv, env=environment, stdout=out, stderr=subprocess.DEVNULL) as process,
    ):
        try:
            yield process.pid
            assert process.poll() is None, f"the publisher of {library} has exited"
        finally:
            process.kill()


def _times(file: Path) -> list[float]:
    return [float(line) for line in file.read_text().split("\n")[:-1]]


def _longest_pause(times: list[float], began: float) -> float:
    if times[-1] < began + 1:
        return math.inf
    return max(later - earlier for earlier, later in pairwise([*times, time.monotonic()]) if later > began)


def _shown(pauses: list[float]) -> str:
    if math.inf not in pauses:
        return spread(pauses)
    return f"over {AWAY_SECONDS:g} s" + (
        f" in {pauses.count(math.inf)} of {len(pauses)}" if min(pauses) < math.inf else ""
    )


def _pause_rows(title: str, pauses: Mapping[Way, list[float]]) -> Iterator[Row]:
    yield Row(f"**pause after {title}:** {OURS}, directly", _shown(pauses[OURS, False]))
    for library in (library for library, is_proxied in WAYS if is_proxied):
        row = Row(library, _shown(pauses[library, True]), f"directly: {_shown(pauses[library, False])}")
        seconds = middle(pauses[library, True])
        if title == KILL:
            ratio = seconds / middle(pauses[library, False])
            limit = PAUSE_RATIO_MAX * middle(pauses[OURS, False]) + FIXED_DELAY_SECONDS.get(library, 0)
            yield replace(row, ratio=f"{ratio:.2f}", target=f"≤ {limit:.2f} s", met=seconds <= limit)
        else:
            yield replace(row, target=f"≤ {SILENT_SECONDS_MAX:g} s", met=seconds <= SILENT_SECONDS_MAX)


def _throughput(cluster: NetCluster, proxy: RunningProxy, rounds: int) -> Iterator[Row]:
    """Measure in many short turns, since the rate drifts by more than the proxy costs."""
    direct = _member(cluster, 1)
    proxied = replace(direct, host=HOST, port=proxy.ports["amqps"])
    with proxy.only(1), patch.object(client, "PUBLISH_SECONDS", 1.5):
        for title, publish in client.OTHER_PUBLISHERS.items():
            rates: dict[Server, list[float]] = {proxied: [], direct: []}
            for server in [proxied, direct, direct, proxied] * rounds:
                rates[server].append(client.rate(publish, server))
            through = middle(rates[proxied])
            beside = middle(rates[direct])
            ratio = through / beside
            figures = (f"{through:,.0f}", f"directly: {beside:,.0f}", f"{ratio:.2f}", f"≥ {THROUGHPUT_RATIO_MIN}")
            yield Row(f"**confirms a second:** {title}", *figures, ratio >= THROUGHPUT_RATIO_MIN)
    with _connect(direct) as connection:
        connection.channel().queue_delete(client.QUEUE)


def _memory(cluster: NetCluster, proxy: RunningProxy) -> Row:
    proxied = replace(_member(cluster, 1), host=HOST, port=proxy.ports["amqps"])
    with ExitStack() as connections:
        channels = [connections.enter_context(_connect(proxied)).channel() for _ in range(CONNECTIONS)]
        for channel in channels:
            channel.basic_publish("", "nowhere", client.BODY)
        assert sum(count for _, count in proxy.members().values()) == CONNECTIONS
        mebibytes = int(Path(f"/proc/{proxy.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024
    what = f"**the proxy's peak memory** with {CONNECTIONS:,} connections"
    return Row(what, f"{mebibytes:.0f} MiB", target=f"< {MEMORY_MIB_MAX}", met=mebibytes < MEMORY_MIB_MAX)
