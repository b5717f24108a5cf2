"""Where every test stands, and the text that says so."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from tests.suites import schedule
from tests.suites.catalog import SUITES, Case
from tests.suites.results import Checkout, Result, Results, Standing, standing, wall_seconds

COMMITS_SHOWN = 4


@dataclass(frozen=True, slots=True)
class Row:
    case: Case
    standing: Standing
    result: Result | None


def survey(cases: Sequence[Case], results: Results, checkout: Checkout) -> list[Row]:
    records = {path: results.read(path) for path in {case.path for case in cases}}
    last = [(case, records[case.path].get(case.id)) for case in cases]
    return [Row(case, standing(result, checkout.fingerprint(case.path)), result) for case, result in last]


def line(row: Row) -> str:
    last = f"  {row.result.commit}, {row.result.seconds:.0f} s" if row.result else ""
    reason = f": {row.result.reason}" if row.result and row.result.reason else ""
    return f"{row.standing:<10} {row.case.suite:<10} {row.case.id}{last}{reason}"


def open_tests(rows: Sequence[Row], results: Results) -> list[str]:
    """Those that are stale or have never run by file, since they can be thousands."""
    lines = []
    for wanted in (Standing.STALE, Standing.NEVER_RUN):
        files = Counter((row.case.suite, row.case.path) for row in rows if row.standing is wanted)
        lines += [f"{wanted:<10} {suite:<10} {path}  ({count})" for (suite, path), count in files.items()]
    lines += [line(row) for row in rows if row.standing is Standing.SKIPPED]
    return lines + [
        f"{line(row)}\n  why: {results.failure(row.case.id)}" for row in rows if row.standing is Standing.FAILING
    ]


def table(rows: Sequence[Row]) -> list[str]:
    """A row for each job, with the number of its tests in each standing."""
    by_id = {row.case.id: row for row in rows}
    jobs = sorted(schedule.jobs([row.case for row in rows]), key=lambda job: (SUITES.index(job.suite), job.name))
    width = max(len(name) for name in ("job", *(job.name for job in jobs)))
    lines = [f"{'job':<{width}}{''.join(f'{name:>10}' for name in Standing)}{'minutes':>9}  commits"]
    for job in jobs:
        own = [by_id[case.id] for case in job.cases]
        counts = Counter(row.standing for row in own)
        cells = "".join(f"{counts[name]:>10}" for name in Standing)
        lines.append(f"{job.name:<{width}}{cells}{_minutes(own):>9.1f}  {_commits(own)}")
    return lines


def due_after_fix(rows: Sequence[Row], subjects: Sequence[str]) -> list[Row]:
    """The tests that have to pass on a fix: those of CI, those of its subjects, and any without an earlier pass."""
    return [
        row
        for row in rows
        if row.case.is_ci or any(map(row.case.is_within, subjects)) or row.standing is not Standing.STALE
    ]


def release_failure(rows: Sequence[Row], commit: str, obstacle: str) -> str:
    """Why the release suite has not passed, or nothing. `obstacle` speaks against it although every test has."""
    counts = Counter(row.standing for row in rows)
    if missing := [f"{counts[name]} {name}" for name in Standing if counts[name] and name is not Standing.PASSED]:
        return f"The release suite has NOT passed on {commit}: of {len(rows)} tests, {', '.join(missing)}."
    return f"The release suite has NOT passed on one commit: {obstacle}." if obstacle else ""


def fix_verdict(rows: Sequence[Row], commit: str, whole_pass: str, subjects: Sequence[str]) -> str:
    """Names both commits, and the jobs whose tests last ran on each."""
    lines = [
        f"The release suite has passed whole on {whole_pass}.",
        f"The fix {commit} has passed the tests of CI and of {', '.join(subjects)}.",
    ]
    by_commit = defaultdict(list)
    for row in rows:
        by_commit[row.result.commit].append(row.case)
    for ran_on, cases in by_commit.items():
        jobs = ", ".join(f"{job.name} ({len(job.cases)})" for job in schedule.jobs(cases))
        lines.append(f"  last run on {ran_on}: {jobs}")
    return "\n".join(lines)


def whole_verdict(rows: Sequence[Row], commit: str) -> str:
    verdict = f"The release suite has passed whole on {commit}: {len(rows)} tests in {_minutes(rows):.1f} minutes."
    if earlier := [row for row in rows if row.result and row.result.commit != commit]:
        verdict += f" {len(earlier)} of them ran on {_commits(earlier)}, which differs in nothing that they depend on."
    return verdict


def _minutes(rows: Iterable[Row]) -> float:
    return wall_seconds(row.result for row in rows if row.result) / 60


def _commits(rows: Iterable[Row]) -> str:
    commits = [commit for commit, _ in Counter(row.result.commit for row in rows if row.result).most_common()]
    return " ".join(commits[:COMMITS_SHOWN]) + (" …" if commits[COMMITS_SHOWN:] else "")
