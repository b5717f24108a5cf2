"""Confirms a second at saturation, beside the last release that did not pace copies. As root, with cgroup v1."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from bench.deep_cluster import LimitedCluster
from bench.hostloss import OURS
from bench.rivals import Say
from bench.saturation import Flood, rates_in_turn
from bench.sides import Side
from bench.table import Row
from tests.support import releases

UNPACED = "6c543570"
UNPACED_VERSION = "0.17.0"
FLOODS = {
    "messages of 100 bytes, with consumers": Flood(),
    "messages of 64 KiB, with consumers": Flood(65_536, turns=10, turn_seconds=2.0),
    "messages of 64 KiB, into a growing backlog": Flood(65_536, is_consumed=False, turns=3, turn_seconds=8.0),
    "messages of 64 KiB, in bursts into a growing backlog": Flood(65_536, is_consumed=False, turns=14),
}


def measure(rounds: int, say: Say) -> list[Row]:
    rows = []
    with releases.checked_out(UNPACED) as release, _formed(None) as ours, _formed(release) as unpaced:
        for title, flood in FLOODS.items():
            say(title)
            contenders = {"ours": (ours, unpaced), "unpaced": (unpaced, ours)}
            runs = [rates_in_turn(contenders, flood) for _ in range(rounds)]
            our_rate, their_rate = (sum(run[name] for run in runs) / rounds for name in contenders)
            ratio = our_rate / their_rate
            peer = f"{UNPACED_VERSION}: {their_rate:,.0f}/s"
            rows.append(Row(f"confirms of {title}", f"{our_rate:,.0f}/s", peer, f"{ratio:.2f}", "≥ 1", ratio >= 1))
    return rows


@contextmanager
def _formed(release: Path | None) -> Iterator[Side]:
    """Yield three members with the memory of a default stack, which run this `release` or else the current code."""
    with closing(LimitedCluster(3, OURS)) as cluster:
        cluster.redis_start()
        cluster.start(extra={"PYTHONPATH": str(release)} if release else None)
        cluster.await_members()
        yield Side(cluster, None)
