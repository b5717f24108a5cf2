"""What is only slow is not lost. `CALM_MINUTES=30` makes it a long run; by default it is a short one."""

import os
import random
import re
import time
from collections.abc import Callable, Iterator

import pytest

from rmqcluster.client.ledger import Ledger
from tests.support.clusters.netcluster import NetCluster
from tests.support.clusters.scene import registered, under_load

MINUTES = float(os.environ.get("CALM_MINUTES", "1"))
STOPPED_SECONDS = 1.0
STARVED_SECONDS = 5.0
FLAP_SECONDS = 0.3
SLICE_SECONDS = 0.1  # of which a starved broker runs a tenth
JITTER_SECONDS = 0.03
PEER_LOST = re.compile(r"rabbit on node \S+ down|node \S+ down: |candidate -> leader in term: ([2-9]|\d\d)")

pytestmark = pytest.mark.timeout(60 * MINUTES + 600)


@pytest.fixture(autouse=True)
def load(networked: NetCluster) -> Iterator[Ledger]:
    networked.heal()
    with under_load(networked) as ledger:
        yield ledger


def test_d9_nobody_is_given_up_who_is_only_slow(networked: NetCluster, load: Ledger) -> None:
    """Brokers stop for up to a second or get a tenth of a processor, and the way to Redis flaps and jitters: no broker
    loses a peer, no queue a leader, and no label moves."""
    before = networked.redis_dump()
    seen = {number: len(networked.log(number, 100_000)) for number in networked.numbers}
    chance = random.Random(1)
    faults: tuple[Callable[[NetCluster, int, random.Random], None], ...] = (_stop, _starve, _flap, _jitter)
    ends_at = time.monotonic() + 60 * MINUTES
    while time.monotonic() < ends_at:
        chance.choice(faults)(networked, chance.choice(networked.numbers), chance)
        found = networked.redis_dump()
        assert (registered(networked), found["master"]) == (before["members"], before["master"])
    said = [line for number in networked.numbers for line in networked.log(number, 100_000)[seen[number] :]]
    assert [line for line in said if PEER_LOST.search(line)] == []


def _stop(cluster: NetCluster, number: int, chance: random.Random) -> None:
    pid = cluster.broker_pid(number)
    cluster.pause_process(pid)
    time.sleep(chance.uniform(0, STOPPED_SECONDS))  # the fault itself, here and below
    cluster.resume_process(pid)


def _starve(cluster: NetCluster, number: int, chance: random.Random) -> None:
    pid = cluster.broker_pid(number)
    for _ in range(int(chance.uniform(1, STARVED_SECONDS) / SLICE_SECONDS)):
        cluster.pause_process(pid)
        time.sleep(0.9 * SLICE_SECONDS)
        cluster.resume_process(pid)
        time.sleep(0.1 * SLICE_SECONDS)


def _flap(cluster: NetCluster, number: int, chance: random.Random) -> None:
    for _ in range(5):
        cluster.isolate(number, peers=False)
        time.sleep(chance.uniform(0, FLAP_SECONDS))
        cluster.network.heal()
        time.sleep(FLAP_SECONDS)


def _jitter(cluster: NetCluster, number: int, chance: random.Random) -> None:
    """Redis answers late by a random time. It is stopped for that: not every kernel can delay packets."""
    ends_at = time.monotonic() + chance.uniform(1, 5)
    while time.monotonic() < ends_at:
        cluster.redis_pause()
        time.sleep(chance.uniform(0, 2 * JITTER_SECONDS))
        cluster.redis_resume()
        time.sleep(0.1 * JITTER_SECONDS)
