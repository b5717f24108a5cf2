"""`python -m tests.chaos --target demo --minutes 10`: random faults under load; exit 1 on a loss or missed deadline."""

import argparse
import random
import signal
import sys
from contextlib import closing
from types import FrameType

from rmqcluster.errors import RmqclusterError
from tests.chaos import brokers
from tests.chaos.swarm import on_swarm
from tests.chaos.tasks import on_demo
from tests.failover.__main__ import TARGETS
from tests.support.inherited_signals import reset_signals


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
        _say(f"seed {seed}, {asked.minutes:g} minutes")
        if asked.tasks:
            with {"demo": on_demo, "swarm": on_swarm}[asked.target](random.Random(seed), _say) as load:
                return load.run(60 * asked.minutes)
        with closing(TARGETS[asked.target](_say)) as driver:
            return brokers.run(driver, random.Random(seed), 60 * asked.minutes, _say)
    except RmqclusterError as error:
        print(f"chaos: {error}", file=sys.stderr)
        return int(error.exit_code)


def _say(words: str) -> None:
    print(words, flush=True)


def _interrupt(_number: int, _frame: FrameType | None) -> None:
    """SIGTERM ends like Ctrl-C: what was started is ended."""
    raise KeyboardInterrupt


if __name__ == "__main__":
    sys.exit(main())
