"""The numbered guarantees of the manual, and the tests that are marked `proves`."""

import re
from collections.abc import Iterable, Sequence
from functools import cache
from pathlib import Path

from tests.past_faults.faults import all_faults
from tests.suites.catalog import BY_DIRECTORY, Case, collect, path_of

TOP = Path(__file__).parent.parent
ROW = re.compile(r"^\| ([A-Z]\d+) \|", re.MULTILINE)
# Their tests run real brokers without saying so. Elsewhere such a test is marked `broker`.
REAL_DIRECTORIES = ("integration", *BY_DIRECTORY)


def numbered() -> list[str]:
    """In the order of the manual."""
    return ROW.findall((TOP / "docs" / "promises.md").read_text())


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
        messages += [f"{proof.id} names {number}, which is not in docs/promises.md" for number in unknown]
        if proof.directory not in REAL_DIRECTORIES and "broker" not in proof.markers:
            messages.append(f"{proof.id} proves nothing on real servers: it is not marked broker")
        if {"skip", "xfail"} & set(proof.markers):
            messages.append(f"{proof.id} proves nothing while it is marked skip or xfail")
    return messages


def table(known: Sequence[str], cases: Iterable[Case]) -> str:
    """The release suite's tests of each guarantee, a line for each directory."""
    release = sorted((case for case in cases if case.is_release), key=lambda case: case.id)
    lines = ["| | tests |", "|---|---|"]
    for number in known:
        proofs = [case for case in release if number in case.proves]
        cells = [
            f"{directory}: {_names([proof for proof in proofs if proof.directory == directory])}"
            for directory in dict.fromkeys(proof.directory for proof in proofs)
        ]
        lines.append(f"| {number} | {'<br>'.join(cells) or '**none**'} |")
    return "\n".join(lines)


def _names(proofs: Sequence[Case]) -> str:
    return ", ".join(f"`{name}`" for name in dict.fromkeys(map(_name, proofs)))


def _name(proof: Case) -> str:
    """The function's. In tests/robustness the parameter is the scenario, named once for all of its clusters."""
    function, _, parameter = proof.id.removesuffix("]").partition("[")
    if parameter and proof.directory == "robustness":
        return parameter.removeprefix(f"{proof.group}_")
    return function.rpartition("::")[2]
