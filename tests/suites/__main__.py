"""Runs the files of every suite that are failing, stale or never run, and says where all of them stand."""

import argparse
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from threading import Event

from tests.inherited_signals import reset_signals

from . import catalog, report
from .catalog import PROGRAMS, SUITES, SuiteFile
from .results import DEFAULT_DIRECTORY, VARIABLE, Checkout, Result, Results, Standing, standing

# The port of a killed member looks free, so jobs that run at once must not draw from the same range.
PORT_RANGES = ("20000-25999", "26000-32000")
POLL_SECONDS = 0.5
JOB_SECONDS, CLEAN_UP_SECONDS = 8 * 3600.0, 180.0
# Tests run make themselves, and `make restore` has an ONLY of its own. MAKEFLAGS would bring it back.
NOT_INHERITED = ("ONLY", "MAKEFLAGS")


@dataclass(frozen=True, slots=True)
class Job:
    files: Sequence[SuiteFile]
    process: "subprocess.Popen[bytes]"
    log: Path
    began: float


class Run:
    def __init__(self, root: Path, results: Results) -> None:
        self._root, self._results, self._checkout = root, results, Checkout(root)
        self.interrupted = Event()
        self.has_broken_job = False

    def survey(self, files: Sequence[SuiteFile]) -> report.Survey:
        last = {file: self._results.read(file) for file in files}
        return {file: (standing(last[file], self._checkout.fingerprint(file)), last[file]) for file in files}

    def run(self, files: Sequence[SuiteFile], port_ranges: Sequence[str]) -> None:
        """One job at a time for each range of ports. Each result is printed as it comes."""
        waiting, shown = catalog.jobs(files), dict(self.survey(files))
        running: dict[str, Job] = {}
        try:
            while (waiting or running) and not self.interrupted.wait(POLL_SECONDS):
                for ports in port_ranges:
                    if ports in running and self._has_ended(running[ports]):
                        del running[ports]
                    if ports not in running and waiting:
                        running[ports] = self._start(waiting.pop(0), ports)
                for file, row in self.survey(files).items():
                    if row != shown[file]:
                        shown[file] = row
                        print(report.line(file, *row), flush=True)
        finally:
            _interrupt([job.process for job in running.values()])

    def _start(self, files: Sequence[SuiteFile], ports: str) -> Job:
        log = self._results.directory / f"{files[0].suite}-{Path(files[0].path).stem}.log"
        log.parent.mkdir(parents=True, exist_ok=True)
        print(f"running {len(files)} of {files[0].suite}; output in {log}", flush=True)
        # The mutants run pytest on code that they have broken, which is no result.
        recording = "" if files[0].suite in PROGRAMS else str(self._results.top)
        inherited = {name: text for name, text in os.environ.items() if name not in NOT_INHERITED}
        with log.open("wb") as output:
            process = subprocess.Popen(
                catalog.command(files),
                cwd=self._root,
                env={**inherited, "TEST_PORTS": ports, VARIABLE: recording},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,  # it gets one interrupt, from us: a second would end its clean-up
            )
        return Job(files, process, log, time.monotonic())

    def _has_ended(self, job: Job) -> bool:
        seconds, first = time.monotonic() - job.began, job.files[0]
        if seconds > JOB_SECONDS:
            _interrupt([job.process])
        if (code := job.process.poll()) is None:
            return False
        if first.suite in PROGRAMS:
            counts = (0, 1, 0) if code else (1, 0, 0)
            result = Result(self._checkout.commit, self._checkout.fingerprint(first), seconds, *counts)
            self._results.write(first, result, job.log.read_text(errors="replace") if code else "")
        elif code:
            self.has_broken_job = True
            print(f"pytest ended with {code}; see {job.log}", flush=True)
        return True


def _interrupt(processes: "Sequence[subprocess.Popen[bytes]]") -> None:
    """As by Ctrl-C, so that the tests end what they began."""
    for process in processes:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGINT)
    for process in processes:
        try:
            process.wait(CLEAN_UP_SECONDS)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def _chosen(root: Path, names: Sequence[str]) -> list[SuiteFile]:
    """The files of the suites among `names`, and those at or below its paths; all when there are none."""
    paths = [name for name in names if name not in SUITES]
    suites = [suite for suite in SUITES if suite in names or paths or not names]
    below = [path for path in paths if (root / path).exists()]
    files = [file for suite in suites for file in catalog.files_of(root, suite, () if suite in names else below)]
    for path in paths:
        if not any(Path(file.path).is_relative_to(path) for file in files):
            raise SystemExit(f'"{path}" is no suite and holds no tests: give {", ".join(SUITES)}, or a path in tests/')
    return [
        file for file in files if not paths or file.suite in names or any(map(Path(file.path).is_relative_to, paths))
    ]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.suites", description=__doc__)
    parser.add_argument("only", nargs="*", help=f"suites ({', '.join(SUITES)}), directories or files")
    parser.add_argument("--list", action="store_true", help="run nothing")
    parser.add_argument("--skip-stale", action="store_true", help="leave out what has passed on other code")
    parser.add_argument("--jobs", type=int, choices=(1, 2), default=1, help="so many clusters at a time")
    asked, root = parser.parse_args(), Path.cwd()
    reset_signals(pass_on_nohup=True)
    results = Results(root / (os.environ.get(VARIABLE) or DEFAULT_DIRECTORY), os.environ)
    print("collecting the tests", flush=True)
    files, run = _chosen(root, asked.only), Run(root, results)
    if not asked.list:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # under nohup it goes on
                signal.signal(number, lambda *_: run.interrupted.set())
        done = (Standing.PASSED, Standing.STALE) if asked.skip_stale else (Standing.PASSED,)
        run.run(
            [file for file, (state, _) in run.survey(files).items() if state not in done], PORT_RANGES[: asked.jobs]
        )
    survey = run.survey(files)
    print(report.summary(survey))
    for file, (state, _) in survey.items():
        if state is Standing.FAILING:
            print(f"why {file.path} fails: {results.failures(file)}")
    if run.interrupted.is_set():
        return 128 + signal.SIGINT
    is_open = any(state in (Standing.FAILING, Standing.NEVER_RUN) for state, _ in survey.values())
    return 1 if is_open or run.has_broken_job else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:  # while the tests are collected; later an interrupt ends the jobs in order
        sys.exit(128 + signal.SIGINT)
