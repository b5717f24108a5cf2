"""What can go wrong, as data drawn from the seed: what a schedule contains is printed, not guessed."""

import random
from dataclasses import dataclass, replace

from rmqcluster.cluster.core.model import Policy

KINDS = {
    "kill": 6,  # SIGKILL of supervisor and broker; the disk stays
    "kill_wiped": 2,  # the same, and the volume comes back empty
    "kill_emptied": 1,  # the same, and only the broker's directory is empty
    "kill_restored": 3,  # the same twice, and then the volume comes back as it was after the first time
    "kill_at_call": 6,  # SIGKILL at one of the next port calls
    "kill_broker": 4,
    "stop": 3,  # SIGTERM
    "rolling_restart": 2,  # SIGTERM of one after the other, whether or not the last one is back
    "stop_app": 2,  # typed by an operator: the broker's machine lives, RabbitMQ is stopped in it
    "pause": 3,  # SIGSTOP from outside
    "pause_at_call": 5,  # SIGSTOP in the middle of one of the next port calls
    "pause_at_act": 4,  # SIGSTOP of whoever next writes what only a claim or a lease allows
    "kill_at_act": 2,
    "redis_down": 3,
    "redis_emptied": 2,  # down, and empty when it returns
    "redis_flushed": 3,
    "redis_restored": 3,  # an older copy is put in its place, at once or after it was down for a moment
    "redis_slow": 2,
    "redis_loses_replies": 3,  # what was asked is done, and nobody hears of it
    "redis_loses_requests": 2,  # what was asked never arrives
    "redis_clock_steps": 2,  # forwards, which ends what has a TTL, or backwards
    "cut_from_redis": 2,  # one supervisor alone
    "deaf_to_redis": 2,  # the same one way: what it writes arrives, and it hears nothing
    "partition": 2,  # one broker does not see the others
    "one_way_cut": 2,  # two brokers do not see each other, and the others see both: no connection lives on one way
    "api_trouble": 1,  # brokers often do not answer questions
    "all_down": 2,
    "twin": 1,  # another supervisor with the same name and a volume of its own
    "renamed": 2,  # killed, and its volume starts under another node name for a while
    "exchanged": 2,  # two are killed, and each starts on the volume of the other for a while
    "kill_moved": 1,  # the volume comes back empty, and on another host
    "kill_and_forget": 1,  # an operator takes it out while it is down
    "pause_and_forget": 1,  # the same while its broker stands still
    "kill_at_command": 3,  # SIGKILL of whoever carries out the next operation, within its command
    "pause_at_command": 3,
    "op_drain": 2,
    "op_rebalance": 1,
    "op_failover": 1,
    "op_pause": 1,
    "op_recover": 2,  # all others die, and an operator asks the last one to continue alone; they return within a minute
}
# These are drawn apart from the others, and for some seeds only, so that a pinned seed keeps its schedule.
DISK_KINDS = (
    "kill_shortened",  # killed, and a log loses its end
    "kill_damaged",  # killed, and no boot can read its files
    "disk_stalls",  # for twice the fault's seconds
)
DISK_SEEDS = (7, 4)  # divisor and remainder
# These have schedules of their own, in which nothing dies: see `draw_stalls`.
STALL_KINDS = (
    "stall_member",  # SIGSTOP of supervisor and broker
    "stall_broker",
    "stall_all",
    "stall_link",  # no packet passes between one broker and the others
    "stall_network",  # none passes at all, not even to Redis
    "stall_disk",
)
STALL_SECONDS_MAX = 8.0
BACK_OFF = 1.75  # TCP sends again ever more rarely, so a cut of 8 s lasts 14 s
FORMED_SECONDS = 30.0
PINNED_SEEDS_END = 5_200_000


@dataclass(frozen=True, slots=True)
class Fault:
    at: float
    kind: str
    node: int
    seconds: float
    calls: int
    broker_too: bool

    def __str__(self) -> str:
        return f"{self.at:.1f} s {self.kind} node {self.node} for {self.seconds:.1f} s (call +{self.calls})"


@dataclass(frozen=True, slots=True)
class Options:
    """One schedule."""

    size: int = 3
    start_at: tuple[float, ...] = (0.0, 0.0, 0.0)
    redis_from: float = 0.0
    boot_seconds: float = 3.0
    heartbeat_seconds: float = 5.0  # the TTL is three of them
    by_command: bool = False
    locks: bool = True
    version: str = "3.10.8"
    safety_seconds: float = 40.0
    solo_queue: bool = False
    classic_queue: bool = False
    loses_majority: bool = False  # at the end, when all is whole again: most disks are wiped at once
    commands_fail: bool = True  # now and then, or without a word
    faults: tuple[Fault, ...] = ()
    stream: bool = False
    measures_links: bool = False  # costly, so only where the schedule is about that
    accepted_links: tuple[tuple[str, str], ...] = ()
    copy_seconds: float = 0.0  # how long a member takes to receive the large queues; 0 if there are none
    without_effect: str = ""  # the call that the fault `no_effect` swallows

    def describe(self) -> str:
        start = ", ".join(f"{s:.1f}" for s in self.start_at)
        how = "rabbitmqctl" if self.by_command else "boot"
        head = (
            f"size {self.size}, starts at {start}, Redis from {self.redis_from:.1f} s, heartbeat "
            f"{self.heartbeat_seconds:g} s, boots up to {self.boot_seconds:.1f} s, RabbitMQ {self.version}, "
            f"join by {how}, copies of {self.copy_seconds:g} s"
        )
        if self.without_effect:
            head += f", {self.without_effect} without effect"
        return "\n  ".join([head, *map(str, self.faults)])


def draw(seed: int) -> Options:
    """The schedule of this seed."""
    options = _draw_common(seed)
    if seed % DISK_SEEDS[0] != DISK_SEEDS[1]:
        return options
    r = random.Random(f"disks {seed}")
    safety = options.safety_seconds + 30.0
    of_disks = (
        Fault(r.uniform(10.0, safety), kind, r.randrange(options.size), r.uniform(1.0, 30.0), 1, False)
        for kind in r.choices(DISK_KINDS, k=r.randrange(1, 4))
    )
    return replace(options, safety_seconds=safety, faults=(*options.faults, *of_disks))


def draw_stalls(seed: int) -> Options:
    """A schedule of short stalls, one after the other, in a cluster that has formed."""
    r = random.Random(f"stalls {seed}")
    size = r.choice((3, 3, 3, 5))
    faults = []
    at = FORMED_SECONDS
    for kind in r.choices(STALL_KINDS, k=r.randrange(2, 6)):
        seconds = r.choice((r.uniform(1.0, STALL_SECONDS_MAX), STALL_SECONDS_MAX))
        faults.append(Fault(at, kind, r.choice((0, r.randrange(size))), seconds, 1, False))
        at += BACK_OFF * seconds + r.uniform(1.0, 10.0)
    return stall_options(tuple(faults), size, r.choice(("3.10.8", "4.3.6")))


def stall_options(faults: tuple[Fault, ...], size: int = 3, version: str = "3.10.8") -> Options:
    """These stalls and no other trouble, at the default heartbeat: a longer one would not notice them."""
    return Options(
        size=size,
        start_at=(0.0,) * size,
        heartbeat_seconds=Policy().heartbeat_seconds,
        version=version,
        safety_seconds=max(fault.at + BACK_OFF * fault.seconds for fault in faults) + 5.0,
        commands_fail=False,
        faults=faults,
        measures_links=True,
    )


def has_shipped_heartbeat(seed: int) -> bool:
    """It is more work than one of 5 s. Seeds that tests may have pinned keep their share of one in five."""
    return seed % 5 == 0 if seed < PINNED_SEEDS_END else seed % 5 in (0, 1)


def _draw_common(seed: int) -> Options:
    r = random.Random(f"options {seed}")
    size = r.choices((3, 1, 2, 4, 5, 6, 7), (80, 6, 3, 3, 5, 1, 2))[0]
    spread = r.choice((0.0, 3.0, 25.0))
    safety = r.uniform(15.0, 60.0)
    count = r.randrange(1, 9)
    times = sorted(r.uniform(0.2, safety) for _ in range(count))
    kinds = r.choices(list(KINDS), list(KINDS.values()), k=count)
    return Options(
        size=size,
        start_at=tuple(r.uniform(0.0, spread) for _ in range(size)),
        redis_from=r.choice((0.0, 0.0, 0.0, r.uniform(0.0, 15.0))),
        boot_seconds=r.uniform(1.5, 6.0),
        heartbeat_seconds=Policy().heartbeat_seconds if has_shipped_heartbeat(seed) else 5.0,
        by_command=r.random() < 0.15,
        locks=r.random() < 0.8,
        version=r.choice(("3.10.8", "4.3.6")),
        safety_seconds=safety,
        solo_queue=r.random() < 0.25,
        classic_queue=r.random() < 0.15,
        loses_majority=r.random() < 0.05,
        faults=tuple(
            Fault(
                at=at,
                kind=kind,
                node=r.randrange(size),
                seconds=r.choice((r.uniform(0.3, 4.0), r.uniform(4.0, 14.0), r.uniform(14.0, 30.0))),
                calls=r.choice((r.randrange(1, 12), r.randrange(1, 60))),
                broker_too=r.random() < 0.5,
            )
            for at, kind in zip(times, kinds, strict=True)
        ),
        stream=r.random() < (0.5 if size > 3 else 0.1),
    )
