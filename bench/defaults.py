"""What a new cluster's defaults cost its clients, beside RabbitMQ alone with TLS. As root, with cgroup v1."""

import resource
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext
from dataclasses import replace

from bench.deep_cluster import LimitedBrokersAlone, LimitedCluster
from bench.hostloss import OURS
from bench.rivals import Say, until
from bench.saturation import Flood, rates_in_turn
from bench.sides import Side
from bench.table import Row, middle
from tests.support import crowd
from tests.support.proxy_rig import proxy_of

RATE_RATIO_MIN = 0.95
RUSH_RATIO_MAX = 1.05
RUSH_CLIENTS = 3000
RUSH_SECONDS = 150.0
BACKLOG = Flood(65_536, is_consumed=False, turns=3, turn_seconds=8.0)
FLOODS = {
    "confirms of 64 KiB into a growing backlog, on a new cluster": BACKLOG,
    "the same again": BACKLOG,
    "the same in bursts of a second": replace(BACKLOG, turns=14, turn_seconds=1.0),
    "confirms of 64 KiB, with consumers": Flood(65_536, turns=10, turn_seconds=2.0),
    "confirms of 100 bytes, with consumers": Flood(),
}


def measure(rounds: int, say: Say) -> list[Row]:
    """Flood both clusters in turns, and then let a crowd rush at each."""
    with formed(is_ours=True) as ours, formed(is_ours=False) as alone:
        rows = [flood_row(title, flood, ours, alone, say) for title, flood in FLOODS.items()]
        rushes = [[rush_seconds(side) for side in (ours, alone)] for _ in range(rounds)]
    our_seconds, their_seconds = map(middle, zip(*rushes, strict=True))
    ratio = our_seconds / their_seconds
    figures = f"{our_seconds:.1f} s", f"{their_seconds:.1f} s", f"{ratio:.2f}"
    title = f"{RUSH_CLIENTS:,} clients connect at once: until all are served"
    return [*rows, Row(title, *figures, f"≤ {RUSH_RATIO_MAX}", ratio <= RUSH_RATIO_MAX)]


def flood_row(title: str, flood: Flood, ours: Side, alone: Side, say: Say) -> Row:
    """Compare clients of our proxy with those of RabbitMQ alone."""
    rates = rates_in_turn({"ours": (ours, alone), "alone": (alone, ours)}, flood)
    say(f"{title}: {rates}")
    ratio = rates["ours"] / rates["alone"]
    figures = f"{rates['ours']:,.0f}/s", f"{rates['alone']:,.0f}/s", f"{ratio:.2f}"
    return Row(title, *figures, f"≥ {RATE_RATIO_MIN}", ratio >= RATE_RATIO_MIN)


def rush_seconds(side: Side) -> float:
    """Time a rush until all its clients are served. Return once their queues are gone again."""
    with crowd.rushing(side.urls(), RUSH_CLIENTS) as clients:
        assert clients.is_served(RUSH_CLIENTS, RUSH_SECONDS)
        seconds = time.monotonic() - float(clients.began)
    count = "--longnames", "eval", 'rabbit_amqqueue:count(<<"app1">>).'
    until(lambda: int(side.cluster.ctl(1, *count)) == 0, "the end of the crowd's queues", 1.0)
    return seconds


@contextmanager
def formed(*, is_ours: bool) -> Iterator[Side]:
    """Yield three members with the memory and the TLS of a default stack."""
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    with closing((LimitedCluster if is_ours else LimitedBrokersAlone)(3, OURS)) as cluster:
        cluster.form()
        with proxy_of(cluster) if is_ours else nullcontext() as proxy:
            yield Side(cluster, proxy)
