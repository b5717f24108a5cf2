"""Which suites there are, which files they hold, and the command that runs some of them."""

import re
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

PYTEST = (sys.executable, "-m", "pytest")
NO_TESTS = 5  # an exit code of pytest
COLLECT_SECONDS = 300.0
BY_DIRECTORY = ("swarm", "robustness", "matrix", "kinds", "hosts", "versions", "page")
BY_MARKER = {"slow": "slow", "fast": "not slow"}
PROGRAMS = {"sim": "tests/sim/__main__.py", "mutants": "tests/mutants.py"}
SUITES = (*BY_DIRECTORY, *BY_MARKER, *PROGRAMS)  # the longest begin, so that jobs side by side end together


@dataclass(frozen=True, slots=True)
class SuiteFile:
    """The tests of one file that belong to one suite. A file can have both fast and slow ones."""

    suite: str
    path: str


def suite_file(path: str, is_slow: bool) -> SuiteFile:
    """Where a test of this file belongs."""
    directory = Path(path).parts[1]
    return SuiteFile(directory if directory in BY_DIRECTORY else "slow" if is_slow else "fast", path)


def files_of(root: Path, suite: str, below: Sequence[str] = ()) -> list[SuiteFile]:
    """With `below`, it may leave out those that are elsewhere: collecting the whole tree takes long."""
    if suite in PROGRAMS:
        return [SuiteFile(suite, PROGRAMS[suite])]
    if suite in BY_DIRECTORY:
        paths = sorted((root / "tests" / suite).glob("test_*.py"))
        return [SuiteFile(suite, str(path.relative_to(root))) for path in paths]
    collecting = [*PYTEST, "--collect-only", "-qq", "-m", BY_MARKER[suite], *below]
    done = subprocess.run(collecting, cwd=root, capture_output=True, text=True, timeout=COLLECT_SECONDS, check=False)
    if done.returncode not in (0, NO_TESTS):
        raise SystemExit(f"the {suite} tests could not be collected:\n{done.stdout}{done.stderr}")
    files = [suite_file(path, suite == "slow") for path in re.findall(r"^(\S+\.py): \d+$", done.stdout, re.M)]
    return [file for file in files if file.suite == suite]


def jobs(files: Sequence[SuiteFile]) -> list[list[SuiteFile]]:
    """The files of a suite that share a directory run in one process, since they may share a cluster."""
    grouped: dict[tuple[str, str], list[SuiteFile]] = {}
    for file in files:
        grouped.setdefault((file.suite, Path(file.path).parent.parts[:2][-1]), []).append(file)
    return list(grouped.values())


def command(job: Sequence[SuiteFile]) -> list[str]:
    suite = job[0].suite
    if suite in PROGRAMS:
        return [sys.executable, "-m", f"tests.{suite}"]
    marker = ["-m", BY_MARKER[suite]] if suite in BY_MARKER else []
    return [*PYTEST, "--durations=15", *marker, *(file.path for file in job)]
