"""Confirms a second on a saturated cluster, beside RabbitMQ alone. As root.

A shared machine's speed varies by more than the difference that is measured. So both clusters run at once, and take
many short turns at being flooded.
"""

import os
import signal
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from statistics import mean

from bench.cpu_time import cpu_seconds
from bench.sides import Side
from tests.support import crowd
from tests.support.common import PATIENCE_SECONDS
from tests.support.crowd import Crowd

WARM_UP_SECONDS = 0.5
QUEUES_PER_MEMBER = 2


@dataclass(frozen=True, slots=True)
class Flood:
    """What is published, and for how long."""

    body_bytes: int = crowd.BODY_BYTES
    is_consumed: bool = True
    turns: int = 30
    turn_seconds: float = 1.0


def rates_in_turn(contenders: Mapping[str, tuple[Side, Side]], flood: Flood) -> dict[str, float]:
    """Return the confirms a second of each contender, which is a side to flood and the side that rests meanwhile."""
    rates = defaultdict(list)
    with ExitStack() as ends:
        clients = {name: ends.enter_context(floods(side, name, flood)) for name, (side, _) in contenders.items()}
        for _ in range(flood.turns):
            for name, (_side, resting) in contenders.items():
                rates[name].append(take_turn(clients[name], resting.server_pids(), flood.turn_seconds))
    return {name: mean(figures) for name, figures in rates.items()}


@contextmanager
def floods(side: Side, prefix: str, flood: Flood) -> Iterator[list[Crowd]]:
    """Yield stopped clients, each on the member that leads its queues. Their places would otherwise decide the rate."""
    with side.quorum_queues(3 * QUEUES_PER_MEMBER, prefix) as queues, ExitStack() as ends:
        crowds = []
        for number in side.cluster.numbers:
            with side.only(number):
                flooding = crowd.flooding(
                    side.urls(number)[:1], queues[number - 1 :: 3], flood.body_bytes, are_consumed=flood.is_consumed
                )
                clients = ends.enter_context(flooding)
                assert clients.is_served((2 if flood.is_consumed else 1) * QUEUES_PER_MEMBER, PATIENCE_SECONDS)
            os.kill(clients.pid, signal.SIGSTOP)
            crowds.append(clients)
        yield crowds


def take_turn(crowds: Sequence[Crowd], resting_pids: Sequence[int], seconds: float) -> float:
    """Return the rate, raised by the share of the processors that the other side's servers have taken meanwhile."""
    for flood in crowds:
        os.kill(flood.pid, signal.SIGCONT)
    time.sleep(WARM_UP_SECONDS)
    counts_before = [flood.counts for flood in crowds]
    resting_before = cpu_seconds(resting_pids)
    time.sleep(seconds)
    counts_after = [flood.counts for flood in crowds]
    resting_share = (cpu_seconds(resting_pids) - resting_before) / seconds / len(os.sched_getaffinity(0))
    for flood in crowds:
        os.kill(flood.pid, signal.SIGSTOP)
    rate = sum(
        1000 * (after["confirms"] - before["confirms"]) / max(1, after["milliseconds"] - before["milliseconds"])
        for before, after in zip(counts_before, counts_after, strict=True)
    )
    return float(rate / (1 - resting_share))
