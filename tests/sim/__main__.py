"""`python -m tests.sim --seed N` replays one seed with its trace; `--seeds N` runs the first N on all processors."""

import argparse
import hashlib
import multiprocessing
import os
import sys
import time
from bisect import bisect_left
from dataclasses import dataclass

from tests.sim.link_faults import LIMPING_SEEDS
from tests.sim.run import run_seed

PROGRESS_SECONDS = 30.0
AT_ONCE = 10  # seeds that a process takes


@dataclass(frozen=True, slots=True)
class Outcome:
    """What is told of one seed by the process that ran it."""

    seed: int
    failure: str
    events: int = 0
    converged_after: float = 0.0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim", description=__doc__)
    parser.add_argument("--seed", type=int, help="replay this seed with its trace")
    parser.add_argument("--seeds", type=int, default=1000, help="run so many seeds")
    parser.add_argument("--from", type=int, default=0, dest="first", help="the first of them")
    parser.add_argument("--digest", type=int, help="print one digest of the traces of so many seeds")
    parser.add_argument("--limping", action="store_true", help="run only seeds in which members limp")
    asked = parser.parse_args()
    if asked.digest is not None:
        traces = "".join(run_seed(seed, tracing=True).digest for seed in range(asked.digest))
        print(hashlib.sha256(traces.encode()).hexdigest())
        return 0
    if asked.seed is not None:
        result = run_seed(asked.seed, tracing=True)
        print(result)
        print(f"seed {asked.seed}: {result.failure or 'fine'}")
        return 1 if result.failure else 0
    if asked.limping:
        return run_many(LIMPING_SEEDS[bisect_left(LIMPING_SEEDS, asked.first)], asked.seeds, LIMPING_SEEDS.step)
    return run_many(asked.first, asked.seeds)


def run_many(first: int, count: int, step: int = 1) -> int:
    """Run the seeds and name those that failed."""
    began = told_at = time.monotonic()
    done, events, slowest, failed = 0, 0, 0.0, []
    with multiprocessing.Pool(len(os.sched_getaffinity(0))) as pool:
        for outcome in pool.imap_unordered(run_one, range(first, first + count * step, step), AT_ONCE):
            done, events = done + 1, events + outcome.events
            slowest = max(slowest, outcome.converged_after)
            if outcome.failure:
                failed.append(outcome.seed)
                print(f"seed {outcome.seed}: {outcome.failure}", flush=True)
            if time.monotonic() - told_at > PROGRESS_SECONDS:
                told_at = time.monotonic()
                print(f"{done} of {count} seeds, {len(failed)} failed", flush=True)
    named = f" ({', '.join(map(str, sorted(failed)))}; make sim SEED={min(failed)} replays one)" if failed else ""
    took = time.monotonic() - began
    print(f"{count} seeds, {len(failed)} failed{named}, {events} events in {took:.0f} s; slowest end {slowest:.0f} s")
    return 1 if failed else 0


def run_one(seed: int) -> Outcome:
    """A bug of the code under test fails its seed, not the run."""
    try:
        result = run_seed(seed)
    except Exception as bug:
        return Outcome(seed, f"{type(bug).__name__}: {bug}")
    return Outcome(seed, str(result.failure or ""), result.events, result.converged_after or 0.0)


if __name__ == "__main__":
    sys.exit(main())
