"""Which tests run in one process, in which order these jobs begin, and which of them may run side by side."""

import sys
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from tests.suites.catalog import FAST, PROGRAMS, PYTEST, Case

SWARM_SUITES = ("swarm", "kinds")
UNKNOWN_SECONDS = 60.0  # the guess for a test that has never run
FEW_FILES = 5  # so many of the fast suite's files end sooner in one process than parallel workers collect all of it


@dataclass(frozen=True, slots=True)
class Job:
    name: str
    cases: Sequence[Case]

    @property
    def suite(self) -> str:
        return self.cases[0].suite

    @property
    def is_alone(self) -> bool:
        return self.suite == FAST or any("alone" in case.markers for case in self.cases)

    @property
    def has_swarm(self) -> bool:
        return self.suite in SWARM_SUITES or (self.suite == "robustness" and "swarm" in self.cases[0].group)

    @property
    def command(self) -> list[str]:
        """It finds at least this job's tests. The plugin leaves out the others."""
        paths = dict.fromkeys(case.path for case in self.cases)
        if self.suite == FAST:
            return ["make", "test", "FULL=1" if len(paths) > FEW_FILES else f"TESTS={' '.join(paths)}"]
        if self.suite in PROGRAMS:
            return [sys.executable, "-m", f"tests.{self.suite}"]
        return [*PYTEST, "--durations=15", *paths]


def jobs(cases: Sequence[Case]) -> list[Job]:
    grouped = defaultdict(list)
    for case in cases:
        grouped[case.job].append(case)
    return [Job(name, members) for name, members in grouped.items()]


def oldest_first(waiting: Sequence[Job], last_ended: Mapping[str, float]) -> list[Job]:
    """Order the jobs by their oldest result. A test without one is the oldest.

    Tests that share a cluster keep their order, so a job is cut before its oldest test, and the tests before the cut
    wait for their own turn. Otherwise the end of a job that is longer than a run would never be reached.
    """

    def ended(case: Case) -> float:
        return last_ended.get(case.id, 0.0)

    parts = []
    for job in waiting:
        cases = job.cases
        while cases:
            cut = 0 if job.suite == FAST else cases.index(min(cases, key=ended))
            parts.append(Job(job.name, cases[cut:]))
            cases = cases[:cut]
    return sorted(parts, key=lambda part: min(map(ended, part.cases)))


def in_order(waiting: Sequence[Job], recorded_seconds: Mapping[str, float]) -> list[Job]:
    """The fast suite, since a mistake shows there first; what runs alone; then the longest, so the lanes end together.

    The Swarms run one after the other, so they count as one long job.
    """
    seconds = {job.name: sum(recorded_seconds.get(case.id, UNKNOWN_SECONDS) for case in job.cases) for job in waiting}
    swarm_seconds = sum(seconds[job.name] for job in waiting if job.has_swarm and not job.is_alone)
    return sorted(
        waiting,
        key=lambda job: (job.suite == FAST, job.is_alone, swarm_seconds if job.has_swarm else seconds[job.name]),
        reverse=True,
    )


def next_job(waiting: Sequence[Job], running: Sequence[Job]) -> Job | None:
    """The first that may begin in a free lane."""
    return next((job for job in waiting if all(_may_run_together(job, other) for other in running)), None)


def _may_run_together(job: Job, other: Job) -> bool:
    if job.name == other.name:  # two parts of one job have the same log
        return False
    return not (job.is_alone or other.is_alone or (job.has_swarm and other.has_swarm))
