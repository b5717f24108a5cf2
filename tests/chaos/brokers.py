"""Faults of the one list, drawn from a seed, each followed by the validator."""

import time
from collections import Counter
from collections.abc import Callable
from random import Random

from tests.robustness.faults import FAULTS
from tests.robustness.scene import Fault, Scene, Unfit
from tests.support.drivers.driver import Driver
from tests.support.drivers.traffic import Traffic
from tests.support.drivers.validator import validated

QUEUES = 6
AWAY_SECONDS_MAX = 40.0  # so that some faults end before the TTL and some long after
REDIS_TOO = 1 / 3  # of the rounds
Say = Callable[[str], None]


def run(driver: Driver, random: Random, seconds: float, say: Say) -> int:
    """The exit code. Each fault comes once before any comes again, and the first failure ends the run."""
    faults = [fault for fault in FAULTS if fault.in_chaos]
    traffic, ends_at = Traffic(driver.servers(), QUEUES, "chaos"), time.monotonic() + seconds
    remaining: list[Fault] = []
    struck: Counter[str] = Counter()
    try:
        while time.monotonic() < ends_at:
            remaining = remaining or random.sample(faults, len(faults))
            fault = remaining.pop()
            say(f"round {struck.total() + 1}: {fault.name}")
            if reason := _strike(driver, traffic, fault, random):
                say(f"left out: {reason}")
            else:
                struck[fault.name] += 1
    except AssertionError as failure:
        say(f"MISSED {failure}\nFAILED")
        return 1
    finally:
        traffic.delete()
    say("\n".join([*(f"{name:<50} {times} times" for name, times in sorted(struck.items())), "passed"]))
    return 0


def _strike(driver: Driver, traffic: Traffic, fault: Fault, random: Random) -> str:
    """What the fault has left broken stays so for a while, and Redis may go in the meantime. Says why it is unfit."""
    with validated(driver, traffic) as allowance:
        try:
            fault.strike(Scene(driver, allowance, random))
        except Unfit as reason:
            return str(reason)
        if random.random() < REDIS_TOO:
            driver.kill_redis()
            driver.start_redis()
        time.sleep(random.uniform(0, AWAY_SECONDS_MAX))  # the fault itself
    return ""
