"""Runs many seeds or scenes on all processors. The pool's processes import this module, which `__main__` cannot be."""

import multiprocessing
import os
import time
from collections.abc import Sequence
from dataclasses import dataclass

from tests.sim.run import run_seed
from tests.sim.scenes import Scene, run_scene

PROGRESS_SECONDS = 30.0
AT_ONCE = 10  # seeds that a process takes


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one seed or scene, as the process that ran it returns it."""

    case: int | str  # a seed, or the name of a scene
    failure: str
    events: int = 0
    converged_after: float = 0.0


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
