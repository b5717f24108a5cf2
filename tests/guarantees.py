"""The numbered guarantees of the manual, and the tests that are marked `proves`.

`python -m tests.guarantees` prints the release suite's tests of each guarantee.
"""

import re
from collections.abc import Iterable, Sequence
from functools import cache
from pathlib import Path

from tests.past_faults.faults import all_faults
from tests.suites.catalog import BY_DIRECTORY, Case, collect, path_of

TOP = Path(__file__).parent.parent
PAGES = ("promises.md", "tasks.md")
OF_TASKS = "T"
ROW = re.compile(r"^\| ([A-Z]\d+) \|", re.MULTILINE)
# Their tests run real brokers without saying so. Elsewhere such a test is marked `broker`.
REAL_DIRECTORIES = ("integration", *BY_DIRECTORY)


def numbered() -> list[str]:
    """In the order of the manual."""
    return [number for page in PAGES for number in ROW.findall((TOP / "docs" / page).read_text())]


@cache
def checked_cases() -> list[Case]:
    """The tests of the files that can prove a guarantee or catch a past fault. Collecting all would take long."""
    paths = {path for fault in all_faults() if (path := TOP / path_of(fault.test)).exists()}
    paths |= {path for path in (TOP / "tests").rglob("test_*.py") if "mark.proves" in path.read_text()}
    paths |= set((TOP / "tests" / "robustness").glob("test_*.py"))  # they get their marks from other modules
    return collect(TOP, sorted(str(path.relative_to(TOP)) for path in paths))


def problems(known: Sequence[str], cases: Iterable[Case]) -> list[str]:
    proofs = [case for case in cases if case.proves]
    proved = {number for proof in proofs if proof.is_release for number in proof.proves}
    messages = [
        f'{number} has no test in the release suite: mark one with proves("{number}") and release'
        for number in known
        if number not in proved
    ]
    for proof in proofs:
        unknown = [number for number in proof.proves if number not in known]
        messages += [f"{proof.id} names {number}, which is not in the manual" for number in unknown]
        if not _is_real(proof):
            messages.append(f"{proof.id} proves nothing on real servers: it is not marked broker")
        if {"skip", "xfail"} & set(proof.markers):
            messages.append(f"{proof.id} proves nothing while it is marked skip or xfail")
    return messages


def _is_real(proof: Case) -> bool:
    """For a guarantee of tasks, PostgreSQL or a worker's processes can be all that takes part."""
    if proof.directory in REAL_DIRECTORIES or "broker" in proof.markers:
        return True
    is_of_tasks = all(number.startswith(OF_TASKS) for number in proof.proves)
    return is_of_tasks and ("postgres" in proof.markers or proof.directory == "tasks/worker")


def listing(known: Sequence[str], cases: Iterable[Case]) -> list[str]:
    """The lines that name each guarantee, and below it the ids of its tests in the release suite."""
    release = sorted((case for case in cases if case.is_release), key=lambda case: case.id)
    lines = []
    for number in known:
        ids = [case.id for case in release if number in case.proves]
        lines += [number, *(f"  {test_id}" for test_id in ids or ["none"])]
    return lines


if __name__ == "__main__":
    print("\n".join(listing(numbered(), checked_cases())))
