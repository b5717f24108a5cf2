"""A pytest plugin that records each test as soon as it has ended, so that an interrupted run keeps what it did."""

import os
import re
import time
from collections import defaultdict
from pathlib import Path

import pytest

from tests.suites.catalog import path_of
from tests.suites.results import Checkout, Result, Results, Standing


class Recorder:
    """It reads only reports, so under pytest-xdist it belongs in the controller, which also learns of crashes."""

    def __init__(self, root: Path, directory: Path) -> None:
        self._began = time.time()
        self._checkout, self._results = Checkout(root), Results(directory, os.environ)
        self._reports: dict[str, list[pytest.TestReport]] = defaultdict(list)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """A failure counts at once, and a pass only after the teardown."""
        reports = self._reports[report.nodeid]
        reports.append(report)
        if report.when == "teardown":
            del self._reports[report.nodeid]
        elif not report.failed:
            return
        if failed := [phase for phase in reports if phase.failed]:
            self._record(reports, Standing.FAILING, failure="".join(map(_failure, failed)))
        elif skipped := [phase for phase in reports if phase.skipped]:
            self._record(reports, Standing.SKIPPED, reason=_why_skipped(skipped[0]))
        elif any(phase.when == "call" for phase in reports):  # --setup-only calls no test
            self._record(reports, Standing.PASSED)

    def _record(self, reports: list[pytest.TestReport], outcome: Standing, reason: str = "", failure: str = "") -> None:
        test_id, seconds = _test_id(reports[0]), sum(report.duration for report in reports)
        fingerprint = self._checkout.fingerprint(path_of(test_id))
        result = Result(outcome, self._checkout.commit, fingerprint, seconds, self._began, time.time(), reason)
        self._results.write(test_id, result, failure)


def _test_id(report: pytest.TestReport) -> str:
    """pytest-xdist appends `@group` to the id of a test whose worker has crashed."""
    return re.sub(r"@[^@\]]*$", "", report.nodeid)


def _failure(report: pytest.TestReport) -> str:
    sections = "".join(f"--- {title}\n{text}\n" for title, text in report.sections)
    return f"=== {report.nodeid} ({report.when})\n{report.longreprtext}\n{sections}"


def _why_skipped(report: pytest.TestReport) -> str:
    if hasattr(report, "wasxfail"):
        return f"expected to fail: {report.wasxfail}"
    return report.longrepr[2].removeprefix("Skipped: ")
