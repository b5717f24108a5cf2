"""`python -m tests.chaos --target demo --minutes 10`: random faults under load; exit 1 on a loss or missed deadline."""

import argparse
import random
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable
from types import FrameType

from tests.failover.targets import Target

from rmqcluster.cli.applications.drill import account_lines
from rmqcluster.client.ledger import Ledger, Summary
from rmqcluster.errors import RmqclusterError
from tests.chaos.swarm import on_swarm
from tests.chaos.tasks import on_demo
from tests.failover.__main__ import TARGETS
from tests.failover.scenario import Missed, await_whole
from tests.inherited_signals import reset_signals

QUEUES = 6
AWAY_SECONDS_MAX = 40.0  # so that some faults end before the TTL and some long after
FORGED = '{"v":2,"node":"a@a","instance":"x","epoch":999999999999,"until":99999999999,"mac":"x"}'
CALM_SECONDS_MAX = 5.0
WHOLE_SECONDS = 180.0
Say = Callable[[str], None]


class Chaos:
    """Faults drawn from a seed, one member at a time: a majority is always left, so nothing confirmed may be lost."""

    def __init__(self, target: Target, ledger: Ledger, drawn: random.Random, say: Say) -> None:
        self._target, self._ledger, self._drawn, self._say = target, ledger, drawn, say
        self._down = ""
        self.faults: Counter[str] = Counter()
        self.whole_seconds: list[float] = []  # of each round: from the end of its fault until all was as before

    def run(self, seconds: float) -> None:
        """Raises Missed when the cluster does not get whole after a fault."""
        ends_at = time.monotonic() + seconds
        self._await_whole()
        on_members = (self._kill, self._kill_and_return_at_once, self._wipe, self._hang)
        faults = (*on_members, self._lose_redis, self._flush_redis, self._forge_redis)
        left: list[Callable[[], None]] = []  # each comes once before any comes again
        while time.monotonic() < ends_at:
            left = left or self._drawn.sample(faults, len(faults))
            left.pop()()
            over_at = time.monotonic()
            self._await_whole()
            self.whole_seconds.append(time.monotonic() - over_at)
            self._say(f"round {len(self.whole_seconds)}: whole again after {self.whole_seconds[-1]:.0f} s")
            time.sleep(self._drawn.uniform(0, CALM_SECONDS_MAX))

    def heal(self) -> None:
        if self._down:
            self._target.start(self._down)
            self._down = ""

    def _kill(self) -> None:
        """Dead for a while; Redis may go in the meantime."""
        self._strike()
        if self._drawn.random() < 1 / 3:
            self._lose_redis()
        time.sleep(self._drawn.uniform(0, AWAY_SECONDS_MAX))
        self.heal()

    def _kill_and_return_at_once(self) -> None:
        self._strike()
        self.heal()

    def _wipe(self) -> None:
        """It comes back with an empty disk, and has to be replaced."""
        self._strike()
        self._tell("wipe", self._down)
        self._target.wipe(self._down)
        self.heal()

    def _hang(self) -> None:
        subject = self._drawn.choice(self._target.nodes())
        self._tell("hang", subject)
        self._target.hang(subject, self._drawn.uniform(1, AWAY_SECONDS_MAX))

    def _flush_redis(self) -> None:
        self._tell("flush", "Redis")
        self._target.redis("FLUSHALL")

    def _forge_redis(self) -> None:
        """Somebody without the cookie writes over whatever gives a right; then a member dies."""
        self._tell("forge", "Redis")
        for key in ("cluster:master", "cluster:record", "cluster:operation", "cluster:epoch", "monitor:lease"):
            self._target.redis("SET", f"rabbitmq:{key}", FORGED)
        self._target.redis("SADD", "rabbitmq:cluster:members", "a@a", "x")
        self._kill_and_return_at_once()

    def _strike(self) -> None:
        self._down = self._drawn.choice(self._target.nodes())
        self._tell("kill", self._down)
        self._target.kill(self._down)

    def _lose_redis(self) -> None:
        self._tell("kill", "Redis")
        self._target.renew_redis()

    def _tell(self, act: str, subject: str) -> None:
        self.faults[f"{act} {subject}"] += 1
        self._say(f"{self._ledger.confirmed():>8} confirmed  {act} {subject}")

    def _await_whole(self) -> None:
        await_whole(self._target, self._ledger.queues, WHOLE_SECONDS + self._target.settle_seconds)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos", description=__doc__)
    parser.add_argument("--target", choices=sorted(TARGETS), default="demo")
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--seed", type=int, default=None)
    parser.add_argument("--tasks", action="store_true", help="under a load of tasks; strikes their services, too")
    asked = parser.parse_args()
    reset_signals()
    signal.signal(signal.SIGTERM, _interrupt)
    seed = asked.seed if asked.seed is not None else random.SystemRandom().randrange(10**6)
    try:
        if asked.tasks:
            return _run_tasks(asked.target, seed, asked.minutes)
        target = TARGETS[asked.target](_say)
        try:
            return _run(target, seed, asked.minutes)
        finally:
            target.close()
    except RmqclusterError as error:
        print(f"chaos: {error}", file=sys.stderr)
        return int(error.exit_code)


def _run_tasks(target: str, seed: int, minutes: float) -> int:
    _say(f"seed {seed}, {minutes:g} minutes")
    with {"demo": on_demo, "swarm": on_swarm}[target](random.Random(seed), _say) as load:
        return load.run(60 * minutes)


def _run(target: Target, seed: int, minutes: float) -> int:
    _say(f"seed {seed}, {minutes:g} minutes")
    ledger = Ledger(target.servers(), queues=QUEUES, prefix="chaos")
    chaos, missed = Chaos(target, ledger, random.Random(seed), _say), ""
    try:
        ledger.declare()
        ledger.start()
        try:
            chaos.run(60 * minutes)
        except Missed as error:
            missed = str(error)
        finally:
            ledger.stop()
            chaos.heal()
        summary = ledger.drain()
    finally:
        ledger.delete()
    return _told(chaos, summary, missed)


def _told(chaos: Chaos, summary: Summary, missed: str) -> int:
    took = sorted(chaos.whole_seconds)
    if took:
        _say(
            f"{len(took)} rounds, whole again within {took[len(took) // 2]:.0f} s (median), {took[-1]:.0f} s (longest)"
        )
    for fault, times in sorted(chaos.faults.items()):
        _say(f"{fault:<24} {times} times")
    _say("\n".join(account_lines(summary)))
    if missed:
        _say(f"MISSED {missed}")
    passed = summary.is_clean and not missed
    _say("passed" if passed else "FAILED")
    return 0 if passed else 1


def _say(words: str) -> None:
    print(words, flush=True)


def _interrupt(_number: int, _frame: FrameType | None) -> None:
    """SIGTERM ends like Ctrl-C: what was started is ended."""
    raise KeyboardInterrupt


if __name__ == "__main__":
    sys.exit(main())
