"""Runs seeds of the backups' simulation, or replays one with its trace."""

import argparse
import gc
import sys
import time

from tests.backups.sim.ledger import Violation
from tests.backups.sim.seeds import run_seed
from tests.backups.sim.sites import run_sites


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, help="replay this seed")
    parser.add_argument("--seeds", type=int, default=1000)
    parser.add_argument("--from", type=int, default=0, dest="first")
    parser.add_argument("--sites", action="store_true", help="simulate two sites")
    arguments = parser.parse_args()
    is_replay = arguments.seed is not None
    seeds = [arguments.seed] if is_replay else range(arguments.first, arguments.first + arguments.seeds)
    run, failed = run_sites if arguments.sites else run_seed, 0
    gc.freeze()
    gc.set_threshold(100_000)
    for seed in seeds:
        try:
            run(seed, (lambda line: print(line, file=sys.__stdout__)) if is_replay else lambda _: None)
        except Violation as violation:
            failed += 1
            print(f"seed {seed}: {violation if is_replay else str(violation).splitlines()[0][:200]}", flush=True)
        except Exception as error:
            error.add_note(f"in seed {seed}")
            raise
    print(f"{failed} of {len(seeds)} seeds failed, in {time.process_time():.0f} s of CPU")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
