"""Runs generated programs on RabbitMQ alone and on our cluster, and prints how they differ."""

import argparse
import asyncio
import gc
import signal
import sys
import time
from contextlib import nullcontext
from itertools import count, takewhile
from pathlib import Path

from tests.equivalence import brokers
from tests.equivalence.generator import PARTS, generate
from tests.equivalence.judge import LANES, new_judge
from tests.equivalence.steps import parse

PROGRESS_PROGRAMS = 500


def seeds(text):
    ranges = [[int(number) for number in part.split("-")] for part in text.split(",")]
    return [seed for ends in ranges for seed in range(ends[0], ends[-1] + 1)]


def parts(text):
    if unknown := set(text.split(",")) - set(PARTS):
        raise argparse.ArgumentTypeError(f"there is no part {', '.join(unknown)}; choose from {', '.join(PARTS)}")
    return set(text.split(","))


def arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.equivalence", description=__doc__)
    parser.add_argument("--seeds", type=seeds, default="1-100", help="such as 17, or 1-100,250")
    parser.add_argument("--program", type=Path, nargs="+", help="files with printed programs, in place of seeds")
    parser.add_argument("--without", type=parts, default=set(), help=f"leave out some of: {', '.join(PARTS)}")
    parser.add_argument("--members", type=int, default=1)
    parser.add_argument("--brokers", type=Path, help="the file of a running `python -m tests.equivalence.brokers`")
    parser.add_argument("--shrink", type=int, default=1, help="how many programs to shrink for each kind of difference")
    parser.add_argument("--lanes", type=int, default=LANES, help="how many programs run at once")
    parser.add_argument("--minutes", type=float, default=float("inf"), help="begin no further seed after this time")
    parser.add_argument("--verbose", action="store_true", help="print each program that differs as soon as it does")
    return parser.parse_args()


async def main(asked, alone, ours):
    if asked.program:
        programs = [(str(file), parse(file.read_text())) for file in asked.program]
    else:
        programs = ((f"seed {seed}", generate(seed, PARTS.keys() - asked.without)) for seed in asked.seeds)
    gc.freeze()
    began, finished = time.monotonic(), count(1)
    async with new_judge(alone, ours, asked.lanes) as judge:

        async def examine(name, program):
            for failure in await judge.examine(name, program):
                print(f"{failure}\n" if asked.verbose else failure.heading, flush=True)
            if name in judge.report.undecided:
                print(f"{name}: undecided, {judge.report.undecided[name]}", flush=True)
            if next(finished) % PROGRESS_PROGRAMS == 0:
                print(f"\nSo far, at {name} after {time.monotonic() - began:.0f} s: {judge.report}\n", flush=True)

        async def print_shrunk(failure):
            print(f"\n{await judge.shrunk(failure)}", flush=True)

        await judge.each(examine, takewhile(lambda _: time.monotonic() - began < 60 * asked.minutes, programs))
        print(f"{judge.report}\nin {time.monotonic() - began:.0f} s", flush=True)
        await judge.each(print_shrunk, zip(judge.examples(asked.shrink)))
        for failure in [] if asked.shrink else judge.examples(1):
            print(f"\n{failure}")
    return 1 if judge.report.failures else 0


if __name__ == "__main__":
    asked = arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if not asked.brokers:
        brokers.prepare_program()
    with (
        nullcontext(brokers.read_addresses(asked.brokers)) if asked.brokers else brokers.started(asked.members) as both
    ):
        sys.exit(asyncio.run(main(asked, *both)))
