"""Puts each past fault back into a temporary copy of the checkout, and runs the one test that has to catch it."""

import argparse
import os
import sys
import time

from tests.past_faults.faults import LOGS, PATCHES, ROOT, Fault, Verdict, run, why_not_applicable
from tests.suites.catalog import NotCollected, collect, path_of
from tests.suites.results import DEFAULT_DIRECTORY, VARIABLE


def check(faults: list[Fault]) -> int:
    stale = 0
    for fault in faults:
        if complaint := why_not_applicable(fault, ROOT):
            stale += 1
            print(f"{fault.patch.stem}: {Verdict.DOES_NOT_APPLY}: {complaint}")
    print(f"{len(faults) - stale} of {len(faults)} patches apply")
    return 1 if stale else 0


def hunt(faults: list[Fault]) -> int:
    records = ROOT / (os.environ.get(VARIABLE) or DEFAULT_DIRECTORY)
    try:
        cases = collect(ROOT, sorted({path_of(fault.test) for fault in faults}))
    except NotCollected as error:
        raise SystemExit(str(error)) from error
    caught = 0
    for fault in faults:
        began = time.monotonic()
        verdict, reason = run(fault, fault.catchers(cases), ROOT, records)
        caught += verdict is Verdict.CAUGHT
        print(f"{fault.patch.stem}: {verdict} in {time.monotonic() - began:.0f} s\n  {reason:.200}", flush=True)
    print(f"{caught} of {len(faults)} faults caught; pytest's output is in {records / LOGS}")
    return 0 if caught == len(faults) else 1


def main() -> int:
    patches = {patch.stem: patch for patch in sorted(PATCHES.glob("*.patch"))}
    parser = argparse.ArgumentParser(prog="python -m tests.past_faults", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="a patch's name without .patch; all by default")
    parser.add_argument("--check", action="store_true", help="only see whether the patches apply")
    asked = parser.parse_args()
    if unknown := [name for name in asked.names if name not in patches]:
        parser.error(f"no fault is named {', '.join(unknown)}. Choose from: {', '.join(patches)}")
    try:
        faults = [Fault.read(patches[name]) for name in asked.names or patches]
    except ValueError as error:
        parser.error(str(error))
    return check(faults) if asked.check else hunt(faults)


if __name__ == "__main__":
    sys.exit(main())
