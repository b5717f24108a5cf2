"""`python -m tests.sim --seed N` replays one seed with its trace; `--seeds N` runs the first N on all processors.

`--scene NAME` and `--scenes` do the same for the small scenes.
"""

import argparse
import hashlib
import re
import sys
from bisect import bisect_left

from tests.sim.batches import run_all, run_many
from tests.sim.link_faults import LIMPING_SEEDS
from tests.sim.run import run_seed
from tests.sim.scenes import Scene, all_scenes, run_scene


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


if __name__ == "__main__":
    sys.exit(main())
