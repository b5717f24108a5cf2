"""Runs the tests that still have to pass, and says where all of them stand."""

import argparse
import json
import math
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from threading import Event
from urllib.parse import quote

from tests.suites import catalog, report, schedule
from tests.suites.catalog import FAST, PROGRAMS, SUITES, Case
from tests.suites.report import Row
from tests.suites.results import DEFAULT_DIRECTORY, VARIABLE, Checkout, Result, Results, Standing
from tests.suites.schedule import Job
from tests.support.inherited_signals import reset_signals

PORTS = "20000-32000"
POLL_SECONDS, PROGRESS_SECONDS = 0.05, 2.0
JOB_SECONDS, CLEAN_UP_SECONDS = 8 * 3600.0, 180.0
# Tests run make themselves, and `make restore` has an ONLY of its own. MAKEFLAGS would bring it back.
NOT_INHERITED = ("ONLY", "MINUTES", "TESTS", "MAKEFLAGS")


@dataclass(frozen=True, slots=True)
class Started:
    job: Job
    process: "subprocess.Popen[bytes]"
    log: Path
    began: float


class Run:
    def __init__(self, root: Path, results: Results, checkout: Checkout, deadline: float) -> None:
        """No test begins after `deadline`, which may be infinite."""
        self._root, self._results, self._checkout = root, results, checkout
        self._deadline = deadline
        self._logs: set[Path] = set()
        self._shown: dict[str, Result | None] = {}
        self.interrupted = Event()
        self.broken_jobs: list[str] = []

    def run(self, rows: Sequence[Row], lanes: int) -> None:
        self._shown = {row.case.id: row.result for row in rows}
        waiting = self._in_order(rows)
        running: dict[int, Started] = {}
        shown_at = time.monotonic()
        try:
            while (waiting or running) and not self.interrupted.wait(POLL_SECONDS):
                running = {lane: started for lane, started in running.items() if not self._has_ended(started)}
                if time.time() >= self._deadline:
                    waiting.clear()
                beside = [started.job for started in running.values()]
                free = [lane for lane in range(lanes) if lane not in running]
                if free and (job := schedule.next_job(waiting, beside)):
                    waiting.remove(job)
                    running[free[0]] = self._start(job, _ports(0, 1) if job.is_alone else _ports(free[0], lanes))
                if time.monotonic() - shown_at > PROGRESS_SECONDS:
                    shown_at = time.monotonic()
                    for job in beside:
                        self._show_progress(job)
        finally:
            _interrupt([started.process for started in running.values()])

    def _in_order(self, rows: Sequence[Row]) -> list[Job]:
        jobs = schedule.jobs([row.case for row in rows])
        if math.isinf(self._deadline):
            return schedule.in_order(jobs, {row.case.id: row.result.seconds for row in rows if row.result})
        return schedule.oldest_first(jobs, {row.case.id: row.result.ended for row in rows if row.result})

    def _start(self, job: Job, ports: str) -> Started:
        stem = self._results.directory / quote(job.name, safe="@")
        log, selection = Path(f"{stem}.log"), Path(f"{stem}.selection")
        log.parent.mkdir(parents=True, exist_ok=True)
        print(f"running {len(job.cases)} of {job.name}; output in {log}", flush=True)
        variables = {name: text for name, text in os.environ.items() if name not in (*NOT_INHERITED, VARIABLE)}
        if job.suite not in PROGRAMS:  # the mutants run pytest on code that they have broken, which is no result
            selection.write_text(json.dumps([case.id for case in job.cases]))
            variables |= {**catalog.PLUGIN, catalog.SELECTION: str(selection), VARIABLE: str(self._results.top)}
            variables[catalog.DEADLINE] = str(self._deadline)
        mode = "ab" if log in self._logs else "wb"  # a job may run in parts
        self._logs.add(log)
        with log.open(mode) as output:
            process = subprocess.Popen(
                job.command,
                cwd=self._root,
                env={**variables, "TEST_PORTS": ports},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,  # it gets one interrupt, from us: a second would end its clean-up
            )
        return Started(job, process, log, time.time())

    def _has_ended(self, started: Started) -> bool:
        job, now = started.job, time.time()
        if now - started.began > JOB_SECONDS:
            _interrupt([started.process])
        if (code := started.process.poll()) is None:
            return False
        if job.suite in PROGRAMS:
            outcome, path = Standing.FAILING if code else Standing.PASSED, PROGRAMS[job.suite]
            fingerprint = self._checkout.fingerprint(path)
            result = Result(outcome, self._checkout.commit, fingerprint, now - started.began, started.began, now)
            self._results.write(path, result, started.log.read_text(errors="replace") if code else "")
        self._show_progress(job)
        print(f"{job.name} ended with {code} after {(now - started.began) / 60:.1f} minutes", flush=True)
        if code:
            self.broken_jobs.append(job.name)
        return True

    def _show_progress(self, job: Job) -> None:
        if job.suite == FAST:  # it has thousands of tests
            return
        for row in report.survey(job.cases, self._results, self._checkout):
            if row.result != self._shown[row.case.id]:
                self._shown[row.case.id] = row.result
                print(report.line(row), flush=True)


def _ports(lane: int, lanes: int) -> str:
    """The port of a killed member looks free, so jobs that run at once must not draw from the same range."""
    first, last = map(int, (os.environ.get("TEST_PORTS") or PORTS).split("-"))
    share = (last + 1 - first) // lanes
    return f"{first + lane * share}-{first + (lane + 1) * share - 1}"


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


def _collect(root: Path, only: Sequence[str], is_release: bool) -> list[Case]:
    """The release suite is judged whole, whichever part of it is run."""
    print("collecting the tests", flush=True)
    if is_release:
        cases = [case for case in catalog.cases_within(root, SUITES) if case.is_release]
    else:
        cases = catalog.cases_within(root, only or SUITES)
    for name in only:
        if name not in SUITES and not any(case.is_within(name) for case in cases):
            tests = "tests of the release suite" if is_release else "tests"
            raise SystemExit(
                f'"{name}" is no suite and holds no {tests}: give {", ".join(SUITES)}, a job, or a path in tests/'
            )
    return cases


def _is_named(row: Row, names: Sequence[str]) -> bool:
    return any(map(row.case.is_within, names))


def _subjects(asked: argparse.Namespace) -> Sequence[str]:
    """What has to pass on the code of now, besides the tests of CI."""
    return () if asked.skip_stale and not asked.fix else asked.only


def _due_for_release(rows: Sequence[Row], checkout: Checkout, subjects: Sequence[str]) -> list[Row]:
    """The tests that still have to pass. Except for CI's and the subjects', an earlier pass of this release counts."""

    def counts_still(row: Row) -> bool:
        if row.standing is not Standing.STALE or row.case.is_ci or _is_named(row, subjects):
            return False
        return checkout.is_of_this_release(row.result.commit)

    return [row for row in rows if row.standing is not Standing.PASSED and not counts_still(row)]


def _to_run(rows: Sequence[Row], checkout: Checkout, asked: argparse.Namespace) -> list[Row]:
    if asked.release:
        rows = _due_for_release(rows, checkout, _subjects(asked))
    else:
        done = (Standing.PASSED, Standing.STALE) if asked.skip_stale else (Standing.PASSED,)
        rows = [row for row in rows if row.standing not in done]
    if asked.only and not asked.fix:
        rows = [row for row in rows if _is_named(row, asked.only)]
    return [row for row in rows if not (asked.skip_ci and row.case.is_ci)]


def _has_open_tests(rows: Sequence[Row], is_timed: bool) -> bool:
    """Some tests are meant for another platform, so a skip counts only where all of a file's tests were skipped."""
    open_states = (Standing.FAILING,) if is_timed else (Standing.FAILING, Standing.NEVER_RUN)
    not_skipped = {(row.case.suite, row.case.path) for row in rows if row.standing is not Standing.SKIPPED}
    return any(row.standing in open_states or (row.case.suite, row.case.path) not in not_skipped for row in rows)


def _obstacle(collected: Checkout, current: Checkout, broken_jobs: Sequence[str]) -> str:
    if broken_jobs:
        return f"every test has passed, but {', '.join(broken_jobs)} ended with an error; see the log"
    if current.commit.endswith("+"):
        return "every test has passed, but on changes that are not committed. Commit them, and run this again"
    if current.commit != collected.commit:
        return "every test has passed, but the checkout has changed since they were collected. Run this again"
    return ""


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.suites", description=__doc__)
    parser.add_argument("only", nargs="*", help=f"suites ({', '.join(SUITES)}), jobs, directories, files or tests")
    parser.add_argument("--release", action="store_true", help="the tests of CI, and what is marked release")
    parser.add_argument("--list", action="store_true", help="run nothing")
    parser.add_argument("--skip-stale", action="store_true", help="leave out what has passed on other code")
    parser.add_argument("--jobs", type=int, choices=(1, 2), default=1, help="so many clusters at a time")
    parser.add_argument("--fix", action="store_true", help="besides those named, all that the release still needs")
    parser.add_argument("--skip-ci", action="store_true", help="leave the tests of .ci/run for later")
    parser.add_argument("--opt-in", action="store_true", help="also the tests marked opt_in")
    parser.add_argument("--minutes", type=float, default=math.inf, help="oldest result first; begin no test after that")
    asked = parser.parse_args()
    if asked.fix and not (asked.release and asked.only):
        parser.error('name the suites or paths of the fix\'s subject: make test-release FIX=1 ONLY="robustness"')
    if not asked.minutes > 0:
        parser.error("give a number of minutes above 0: make test-all MINUTES=60")
    return asked


def _judge_release(rows: Sequence[Row], current: Checkout, obstacle: str, subjects: Sequence[str]) -> tuple[bool, str]:
    """Whether it has passed, and the verdict. `obstacle` speaks against it although every test has."""
    if due := _due_for_release(rows, current, subjects):
        return False, report.release_failure(due, len(rows), current.commit)
    if obstacle:
        return False, f"The release suite has NOT passed: {obstacle}."
    return True, report.release_verdict(rows, current.commit, subjects)


def main() -> int:
    asked, root = _arguments(), Path.cwd()
    deadline = time.time() + 60 * asked.minutes
    reset_signals(pass_on_nohup=True)
    results, checkout = Results(root / (os.environ.get(VARIABLE) or DEFAULT_DIRECTORY), os.environ), Checkout(root)
    cases = _collect(root, asked.only, asked.release)
    cases = [case for case in cases if asked.opt_in or not case.is_left_out(asked.only)]
    if not cases:
        raise SystemExit(f"all tests of {', '.join(asked.only)} are opt-in. To run them, add OPT_IN=1")
    run = Run(root, results, checkout, deadline)
    if not asked.list:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # under nohup it goes on
                signal.signal(number, lambda *_: run.interrupted.set())
        run.run(_to_run(report.survey(cases, results, checkout), checkout, asked), asked.jobs)
    current = Checkout(root)  # an edit during the run may have reached its tests
    rows = report.survey(cases, results, current)
    print(*report.troubles(rows, results), "", *report.table(rows), "", report.write_full_list(rows, results), sep="\n")
    if time.time() >= deadline:
        print("The time is up. Run this again to go on with the oldest results.")
    if asked.release:
        obstacle = _obstacle(checkout, current, run.broken_jobs)
        has_passed, verdict = _judge_release(rows, current, obstacle, _subjects(asked))
        print(f"\n{verdict}")
    else:
        has_passed = not _has_open_tests(rows, math.isfinite(deadline)) and not run.broken_jobs
    if run.interrupted.is_set():
        return 128 + signal.SIGINT
    return 0 if has_passed else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except catalog.NotCollected as error:
        sys.exit(str(error))
    except KeyboardInterrupt:  # while the tests are collected; later an interrupt ends the jobs in order
        sys.exit(128 + signal.SIGINT)
