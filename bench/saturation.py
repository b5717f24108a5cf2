"""Confirms a second on a saturated cluster, beside RabbitMQ alone. As root.

A shared machine's speed varies by more than the difference that is measured. So both clusters run at once, and take
many short turns at being flooded.
"""

import os
import signal
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from statistics import mean

from bench.cpu_time import cpu_seconds
from bench.sides import Side
from tests.support import crowd
from tests.support.common import PATIENCE_SECONDS
from tests.support.crowd import Crowd

TURNS = 30
WARM_UP_SECONDS = 0.5
TURN_SECONDS = 1.0
QUEUES_PER_MEMBER = 2


def confirms_per_second(ours: Side, alone: Side) -> dict[str, float]:
    """Return the rates of `proxy` and `direct` clients of our cluster, and of those of RabbitMQ `alone`."""
    rates = defaultdict(list)
    with ExitStack() as ends:
        contenders = {
            "proxy": (ends.enter_context(_floods(ours, "proxy")), alone),
            "alone": (ends.enter_context(_floods(alone, "alone")), ours),
            "direct": (ends.enter_context(_floods(Side(ours.cluster, None), "direct")), alone),
        }
        for _ in range(TURNS):
            for name, (floods, resting) in contenders.items():
                rates[name].append(_take_turn(floods, resting.server_pids()))
    return {name: mean(figures) for name, figures in rates.items()}


@contextmanager
def _floods(side: Side, prefix: str) -> Iterator[list[Crowd]]:
    """Yield stopped clients, each on the member that leads its queues. Their places would otherwise decide the rate."""
    with side.quorum_queues(3 * QUEUES_PER_MEMBER, prefix) as queues, ExitStack() as ends:
        floods = []
        for number in side.cluster.numbers:
            with side.only(number):
                flood = ends.enter_context(crowd.flooding(side.urls(number)[:1], queues[number - 1 :: 3]))
                assert flood.is_served(2 * QUEUES_PER_MEMBER, PATIENCE_SECONDS)
            os.kill(flood.pid, signal.SIGSTOP)
            floods.append(flood)
        yield floods


def _take_turn(floods: Sequence[Crowd], resting_pids: Sequence[int]) -> float:
    """Return the rate, raised by the share of the processors that the other side's servers have taken meanwhile."""
    for flood in floods:
        os.kill(flood.pid, signal.SIGCONT)
    time.sleep(WARM_UP_SECONDS)
    counts_before = [flood.counts for flood in floods]
    resting_before = cpu_seconds(resting_pids)
    time.sleep(TURN_SECONDS)
    counts_after = [flood.counts for flood in floods]
    resting_share = (cpu_seconds(resting_pids) - resting_before) / TURN_SECONDS / len(os.sched_getaffinity(0))
    for flood in floods:
        os.kill(flood.pid, signal.SIGSTOP)
    rate = sum(
        1000 * (after["confirms"] - before["confirms"]) / max(1, after["milliseconds"] - before["milliseconds"])
        for before, after in zip(counts_before, counts_after, strict=True)
    )
    return float(rate / (1 - resting_share))
