"""A pytest plugin that records each file as soon as it has ended, so that an interrupted run keeps what it did."""

import os
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from .catalog import SuiteFile, suite_file
from .results import Checkout, Result, Results


@dataclass
class Progress:
    remaining: set[str] = field(default_factory=set)
    outcomes: Counter[str] = field(default_factory=Counter)
    seconds: float = 0.0
    failures: str = ""


class Recorder:
    """Only a file that was selected whole is recorded: a part of it says nothing about the rest."""

    def __init__(self, root: Path, directory: Path) -> None:
        self._checkout, self._results = Checkout(root), Results(directory, os.environ)
        self._files: dict[str, SuiteFile] = {}
        self._progress: dict[SuiteFile, Progress] = defaultdict(Progress)

    def pytest_itemcollected(self, item: pytest.Item) -> None:
        file = suite_file(item.nodeid.partition("::")[0], item.get_closest_marker("slow") is not None)
        self._files[item.nodeid] = file
        self._progress[file].remaining.add(item.nodeid)

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        config, selected = session.config, {item.nodeid for item in session.items}
        picks_tests = any("::" in argument for argument in config.args) or config.getoption("lf", False)
        self._progress = {
            file: progress
            for file, progress in self._progress.items()
            if progress.remaining <= selected and not picks_tests
        }

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = self._files[report.nodeid]
        if (progress := self._progress.get(file)) is None:
            return
        progress.seconds += report.duration
        if report.when == "call" or not report.passed:
            progress.outcomes[report.outcome] += 1
        if report.failed:
            sections = "".join(f"--- {title}\n{text}\n" for title, text in report.sections)
            progress.failures += f"=== {report.nodeid} ({report.when})\n{report.longreprtext}\n{sections}"
        if report.when == "teardown":
            progress.remaining.remove(report.nodeid)
        if progress.failures or not progress.remaining:
            counts = (progress.outcomes[outcome] for outcome in ("passed", "failed", "skipped"))
            result = Result(self._checkout.commit, self._checkout.fingerprint(file), progress.seconds, *counts)
            self._results.write(file, result, progress.failures)
