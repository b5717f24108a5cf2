"""Draws the schedules in which members limp."""

import random
from collections.abc import Iterator
from dataclasses import replace

from rmqcluster.cluster.core.model import Policy
from tests.sim.faults import FORMED_SECONDS, Fault, Options
from tests.sim.tables import KHEPRI

# Every twentieth seed has such a schedule, apart from the first 400, on whose schedules tests depend.
LIMPING_SEEDS = range(413, 2**62, 20)
LINK_KINDS = {
    "link_cut": 4,  # between a member and the next
    "port_cut": 3,  # the same, only on the brokers' port
    "large_lost": 3,  # to and from one member, which therefore has no Redis
    "heavy_loss": 3,  # 20 % of one member's packets
    "light_loss": 1,  # 5 %
    "equal_loss": 1,  # 20 % on all links
    "equal_marginal_loss": 1,  # so much on all links that chance decides which of them are named
    "peers_cut": 1,  # one member reaches only Redis, so it costs no more than a dead one
    "repeated_stalls": 3,
}
# What else happens meanwhile, each for up to so many seconds.
OTHER_KINDS = (
    ("redis_down", 90.0),
    ("op_pause", 60.0),
    ("op_drain", 30.0),
    ("op_revive", 1.0),
    ("kill", 70.0),
    ("kill", 3.0),
    ("stop", 3.0),
    ("kill_broker", 1.0),
)


def draw_limping(seed: int) -> Options:
    """Return a schedule of bad links or repeated stalls, and other trouble, in a cluster that has formed."""
    r = random.Random(f"limping {seed}")
    size = r.choice((3, 3, 3, 5))
    faults = list(_link_faults(r, size))
    at = FORMED_SECONDS
    for kind, seconds in r.sample(OTHER_KINDS, r.choice((0, 1, 1, 2, 3))):
        at += r.uniform(0.0, 50.0)
        node = r.choice((faults[0].node, r.randrange(size)))
        faults.append(Fault(at, kind, node, r.uniform(seconds / 3, seconds), 1, False))
    return replace(
        limping_options(*faults, size=size),
        version="3.10.8" if r.random() < 0.12 else KHEPRI,
        solo_queue=r.random() < 0.15,
        classic_queue=r.random() < 0.15,
    )


def limping_options(*faults: Fault, size: int = 3) -> Options:
    """Return a schedule of just these faults, on Khepri and with the default settings."""
    return Options(
        size=size,
        start_at=(0.0,) * size,
        heartbeat_seconds=Policy().heartbeat_seconds,
        version=KHEPRI,
        safety_seconds=max(fault.at + fault.seconds for fault in faults) + 5.0,
        commands_fail=False,
        faults=faults,
        measures_links=True,
    )


def _link_faults(r: random.Random, size: int) -> Iterator[Fault]:
    def lasting(at: float) -> Fault:
        kind = r.choices(list(LINK_KINDS), list(LINK_KINDS.values()))[0]
        return Fault(at, kind, r.randrange(size), r.uniform(62.0, 85.0), 1, False)

    first = lasting(FORMED_SECONDS + r.uniform(0.0, 15.0))
    pattern = r.choice(("single", "single", "overlapping", "overlapping", "following", "flapping"))
    if pattern == "flapping":
        at = first.at
        for _ in range(r.randrange(3, 5)):
            seconds = r.choice((r.uniform(2.0, 8.0), r.uniform(8.0, 35.0)))
            yield replace(first, at=at, seconds=seconds)
            at += seconds + r.uniform(3.0, 30.0)
        return
    yield first
    if pattern == "overlapping":
        yield lasting(first.at + r.choice((0.0, r.uniform(0.0, 45.0))))
    elif pattern == "following":
        yield lasting(first.at + first.seconds + r.uniform(0.0, 25.0))
