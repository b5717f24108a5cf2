"""Which suites there are, and which tests they hold."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import NamedTemporaryFile

PYTEST = (sys.executable, "-m", "pytest")
NO_TESTS = 5  # an exit code of pytest
EVERY_LEVEL = "slow or not slow"  # without a choice, pytest takes only the quick tests
COLLECT_SECONDS = 300.0
PLUGIN = {"PYTEST_PLUGINS": "tests.suites.plugin"}
LISTING, SELECTION = "TEST_LISTING", "TEST_SELECTION"  # the plugin's variables; each names a file
DEADLINE = "TEST_DEADLINE"  # its third: no test begins after this time, in seconds since the epoch
SMOKE_FILE = "tests/robustness/test_smoke.py"  # of `make test-smoke`
FAST, SLOW = "fast", "slow"
BY_DIRECTORY = ("swarm", "robustness", "matrix", "kinds", "hosts", "versions", "page")
DIVIDED = ("base", "cluster", "deploy", "operate", "supervisor", "tasks")  # their parts share no servers
PROGRAMS = {"sim": "tests/sim/__main__.py", "mutants": "tests/mutants.py"}
SUITES = (*BY_DIRECTORY, SLOW, FAST, *PROGRAMS)


class NotCollected(Exception):
    """With what pytest said."""


@dataclass(frozen=True, slots=True)
class Case:
    """A test as pytest has collected it. A program, or a directory that could not be collected, has its path as id."""

    id: str
    markers: Sequence[str] = ()
    group: str = ""  # its xdist_group: the tests of one share a cluster
    proves: Sequence[str] = ()

    @property
    def path(self) -> str:
        return path_of(self.id)

    @property
    def directory(self) -> str:
        """The one directly below tests/, or a part of it such as `operate/transfer`, or nothing."""
        names = [name for name in self.path.split("/")[1:] if not name.endswith(".py")]
        return "/".join(names[: 2 if names and names[0] in DIVIDED else 1])

    @property
    def suite(self) -> str:
        if self.directory in BY_DIRECTORY:
            return self.directory
        by_marker = SLOW if "slow" in self.markers or "release" in self.markers else FAST
        return next((name for name, path in PROGRAMS.items() if path == self.id), by_marker)

    @property
    def job(self) -> str:
        """An xdist_group is never split. Other tests of a directory stay together too: they may share a cluster."""
        if self.suite in (FAST, *PROGRAMS):
            return self.suite
        if self.group:
            return f"{self.suite}@{self.group}"
        name = self.suite if self.directory in (self.suite, "") else f"{self.suite}-{self.directory.replace('/', '-')}"
        return f"{name}-alone" if "alone" in self.markers else name

    @property
    def is_ci(self) -> bool:
        """Whether `.ci/run` runs it."""
        return self.suite == FAST or "smoke" in self.markers or self.path == SMOKE_FILE

    @property
    def is_release(self) -> bool:
        return self.is_ci or "release" in self.markers

    def is_within(self, name: str) -> bool:
        """`name` is a suite, a job, a directory, a file, a class, a function or this very test."""
        if name in SUITES:
            return name == self.suite
        name = name if "::" in name else os.path.normpath(name)
        return name in (self.id, self.job) or self.id.startswith((f"{name}/", f"{name}::", f"{name}["))

    def is_left_out(self, names: Sequence[str]) -> bool:
        """Whether it is opt-in, and not named by its id or its job. Its suite or its file does not ask for it."""
        is_named = self.id in names or (self.job in names and self.job not in SUITES)
        return "opt_in" in self.markers and not (self.is_release or is_named)


def path_of(test_id: str) -> str:
    return test_id.partition("::")[0]


def collect(root: Path, paths: Sequence[str]) -> list[Case]:
    """In the order in which pytest runs them. Without paths, all that are outside the suites with a directory."""
    with NamedTemporaryFile("r") as listing:
        done = subprocess.run(
            [*PYTEST, "--collect-only", "-qq", "--assert=plain", "-m", EVERY_LEVEL, *paths],
            cwd=root,
            env={**os.environ, **PLUGIN, LISTING: listing.name, "TEST_RESULTS": ""},
            capture_output=True,
            text=True,
            timeout=COLLECT_SECONDS,
            check=False,
        )
        if done.returncode not in (0, NO_TESTS):
            raise NotCollected(f"{' '.join(paths) or 'the tests'} could not be collected:\n{done.stdout}{done.stderr}")
        return [Case(**fields) for fields in json.load(listing)]


def cases_within(root: Path, names: Sequence[str]) -> list[Case]:
    """The tests of these suites, jobs and paths. Each suite with a directory is collected apart, as it is run."""
    paths = [name for name in names if (root / path_of(name)).exists() and name not in SUITES]
    suites = {re.split("[@-]", name)[0] for name in names}  # the name of a job begins with that of its suite
    cases = [Case(path) for path in PROGRAMS.values()]
    for suite in BY_DIRECTORY:
        directory = Path("tests", suite)
        is_named = any(directory.is_relative_to(path) or Path(path).is_relative_to(directory) for path in paths)
        if (suite in suites or is_named) and (root / directory).is_dir():
            cases += _cases_of_directory(root, str(directory))
    ordinary = [path_of(path) for path in paths if Case(os.path.normpath(path)).suite in (FAST, SLOW)]
    if (is_whole := FAST in suites or SLOW in suites) or ordinary:
        cases += [case for case in collect(root, () if is_whole else ordinary) if case.suite in (FAST, SLOW)]
    return [case for case in cases if any(map(case.is_within, names))]


def _cases_of_directory(root: Path, directory: str) -> list[Case]:
    """One that cannot be collected, such as the page's before its browser is installed, holds up no other."""
    try:
        return collect(root, [directory])
    except NotCollected as error:
        print(error)
        return [Case(directory, ["release"])]
