"""The text that says where every suite stands."""

from collections import Counter
from collections.abc import Mapping

from .catalog import SUITES, SuiteFile
from .results import Result, Standing

Survey = Mapping[SuiteFile, tuple[Standing, Result | None]]
COLUMNS = (Standing.PASSED, Standing.STALE, Standing.FAILING, Standing.NEVER_RUN)
COMMITS_SHOWN = 4


def line(file: SuiteFile, standing: Standing, result: Result | None) -> str:
    last = f"  {result.commit}, {result.seconds:.0f} s" if result else ""
    skipped = f", {result.skipped} skipped" if result and result.skipped else ""
    return f"{standing:<10} {file.suite:<9} {file.path}{last}{skipped}"


def summary(survey: Survey) -> str:
    """Each file that has not passed on this code, or has skipped tests, and then a row for each suite."""
    lines = [
        line(file, standing, result)
        for wanted in COLUMNS
        for file, (standing, result) in survey.items()
        if standing is wanted and (standing is not Standing.PASSED or (result and result.skipped))
    ]
    lines += ["", f"{'suite':<9}{''.join(f'{name:>10}' for name in COLUMNS)}{'minutes':>9}  commits"]
    for suite in SUITES:
        if rows := [row for file, row in survey.items() if file.suite == suite]:
            counts = Counter(standing for standing, _ in rows)
            results = [result for _, result in rows if result]
            commits = [commit for commit, _ in Counter(result.commit for result in results).most_common()]
            shown = " ".join(commits[:COMMITS_SHOWN]) + (" …" if commits[COMMITS_SHOWN:] else "")
            minutes = sum(result.seconds for result in results) / 60
            lines.append(f"{suite:<9}{''.join(f'{counts[name]:>10}' for name in COLUMNS)}{minutes:>9.1f}  {shown}")
    return "\n".join(lines)
