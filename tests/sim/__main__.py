"""`python -m tests.sim --seed N` replays one seed with its trace; `--seeds N` runs the first N on all processors.

`--scene NAME` and `--scenes` do the same for the small scenes.
"""

import argparse
import hashlib
import multiprocessing
import os
import re
import sys
import time
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass

from tests.sim.link_faults import LIMPING_SEEDS
from tests.sim.run import run_seed
from tests.sim.scenes import Scene, all_scenes, run_scene

PROGRESS_SECONDS = 30.0
AT_ONCE = 10  # seeds that a process takes


@dataclass(frozen=True, slots=True)
class Outcome:
    """What is told of one seed or scene by the process that ran it."""

    case: int | str  # a seed, or the name of a scene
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
    parser.add_argument("--scene", help="replay this scene with its trace, such as kept,blank,old/none/emptied")
    parser.add_argument("--scenes", nargs="?", const="", metavar="PATTERN", help="run the scenes, or those that match")
    asked = parser.parse_args()
    if asked.scene is not None:
        result = run_scene(Scene.named(asked.scene), tracing=True)
        print(result)
        print(f"scene {asked.scene}: {result.failure or 'fine'}")
        return 1 if result.failure else 0
    if asked.scenes is not None:
        return run_all([name for name in map(str, all_scenes()) if re.search(asked.scenes, name)], "scene")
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
    return run_all(range(first, first + count * step, step), "seed")


def run_all(cases: Sequence[int | str], noun: str) -> int:
    """Run the seeds or scenes, and name those that failed."""
    count = len(cases)
    began = told_at = time.monotonic()
    done, events, slowest, failed = 0, 0, 0.0, []
    with multiprocessing.Pool(len(os.sched_getaffinity(0))) as pool:
        for outcome in pool.imap_unordered(run_one, cases, AT_ONCE):
            done, events = done + 1, events + outcome.events
            slowest = max(slowest, outcome.converged_after)
            if outcome.failure:
                failed.append(outcome.case)
                print(f"{noun} {outcome.case}: {outcome.failure}", flush=True)
            if time.monotonic() - told_at > PROGRESS_SECONDS:
                told_at = time.monotonic()
                print(f"{done} of {count} {noun}s, {len(failed)} failed", flush=True)
    listed = ", ".join(map(str, sorted(failed)))
    named = f" ({listed}; make sim {noun.upper()}={min(failed)} replays one)" if failed else ""
    took = time.monotonic() - began
    print(f"{count} {noun}s, {len(failed)} failed{named}, {events} events in {took:.0f} s; slowest end {slowest:.0f} s")
    return 1 if failed else 0


def run_one(case: int | str) -> Outcome:
    """A bug of the code under test fails its seed, not the run."""
    try:
        result = run_seed(case) if isinstance(case, int) else run_scene(Scene.named(case))
    except Exception as bug:
        return Outcome(case, f"{type(bug).__name__}: {bug}")
    return Outcome(case, str(result.failure or ""), result.events, result.converged_after or 0.0)


if __name__ == "__main__":
    sys.exit(main())
