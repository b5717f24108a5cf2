"""Where every test stands, and the text that says so."""

import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from tests.suites import schedule
from tests.suites.catalog import SUITES, Case
from tests.suites.results import Checkout, Result, Results, Standing, standing, wall_seconds

COMMITS_SHOWN = 4
FULL_LIST = "report.txt"  # beside the records


@dataclass(frozen=True, slots=True)
class Row:
    case: Case
    standing: Standing
    result: Result | None
    last_pass: Result | None


def survey(cases: Sequence[Case], results: Results, checkout: Checkout) -> list[Row]:
    paths = {case.path for case in cases}
    records = {path: results.read(path) for path in paths}
    passes = {path: results.last_passes(path) for path in paths}
    rows = []
    for case in cases:
        result = records[case.path].get(case.id)
        state = standing(result, checkout.fingerprint(case.path))
        rows.append(Row(case, state, result, passes[case.path].get(case.id)))
    return rows


def line(row: Row) -> str:
    text = f"{row.standing:<10} {row.case.suite:<10} {row.case.id}"
    if row.result and row.result != row.last_pass:
        text += f"  {_when(row.result)};"
    text += f"  last passed {_when(row.last_pass)}, in {row.last_pass.seconds:.0f} s" if row.last_pass else "  no pass"
    return f"{text}: {row.result.reason}" if row.result and row.result.reason else text


def write_full_list(rows: Sequence[Row], results: Results) -> str:
    """Write a line for each test, and say where."""
    path = results.directory / FULL_LIST
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(f"{line(row)}\n" for row in rows))
    return f"When and on which commit each test last passed: {path}"


def troubles(rows: Sequence[Row], results: Results) -> list[str]:
    """The tests that were skipped or have failed. The others can be thousands."""
    lines = [line(row) for row in rows if row.standing is Standing.SKIPPED]
    return lines + [
        f"{line(row)}\n  why: {results.failure(row.case.id)}" for row in rows if row.standing is Standing.FAILING
    ]


def table(rows: Sequence[Row]) -> list[str]:
    """A row for each job, with the number of its tests in each standing."""
    by_id = {row.case.id: row for row in rows}
    jobs = sorted(schedule.jobs([row.case for row in rows]), key=lambda job: (SUITES.index(job.suite), job.name))
    width = max(len(name) for name in ("job", *(job.name for job in jobs)))
    lines = [f"{'job':<{width}}{''.join(f'{name:>10}' for name in Standing)}{'minutes':>9}  last passed"]
    for job in jobs:
        own = [by_id[case.id] for case in job.cases]
        counts = Counter(row.standing for row in own)
        cells = "".join(f"{counts[name]:>10}" for name in Standing)
        lines.append(f"{job.name:<{width}}{cells}{_minutes(own):>9.1f}  {_passes(own)}")
    return lines


def release_failure(due: Sequence[Row], total: int, commit: str) -> str:
    counts = Counter(row.standing for row in due)
    missing = ", ".join(f"{counts[name]} {name}" for name in Standing if counts[name])
    return f"The release suite has NOT passed on {commit}: of {total} tests, {missing}.\n  still to pass: {_jobs(due)}"


def release_verdict(rows: Sequence[Row], commit: str, subjects: Sequence[str]) -> str:
    """Name the time that the tests took, and each commit with the jobs that last passed on it."""
    of_ci = [row for row in rows if row.case.is_ci]
    added_up = sum(row.result.seconds for row in rows if row.result) / 60
    lines = [
        f"The release suite has passed on {commit}: {len(rows)} tests in {_minutes(rows):.1f} minutes.",
        f"Those of CI took {_minutes(of_ci):.1f} minutes. The times of all tests add up to {added_up:.1f} minutes.",
        f"The tests of {' and of '.join(['CI', *subjects])} have passed on the code of that commit.",
    ]
    by_commit = defaultdict(list)
    for row in sorted(rows, key=lambda row: row.result.ended, reverse=True):
        by_commit[row.result.commit].append(row)
    lines += [f"  last passed on {ran_on}: {_jobs(own)}" for ran_on, own in by_commit.items()]
    return "\n".join(lines)


def _jobs(rows: Iterable[Row]) -> str:
    return ", ".join(f"{job} ({count})" for job, count in sorted(Counter(row.case.job for row in rows).items()))


def _minutes(rows: Iterable[Row]) -> float:
    return wall_seconds(row.result for row in rows if row.result) / 60


def _when(result: Result) -> str:
    return f"{_date(result)} on {result.commit}"


def _date(result: Result) -> str:
    return time.strftime("%Y-%m-%d", time.gmtime(result.ended))


def _passes(rows: Iterable[Row]) -> str:
    """The days and commits of their last passes, oldest first."""
    passes = sorted((row.last_pass for row in rows if row.last_pass), key=lambda result: result.ended)
    if not passes:
        return "never"
    days = " to ".join(dict.fromkeys([_date(passes[0]), _date(passes[-1])]))
    commits = list(dict.fromkeys(result.commit for result in passes))
    return f"{days} on {' '.join(commits[:COMMITS_SHOWN])}{' …' if commits[COMMITS_SHOWN:] else ''}"
