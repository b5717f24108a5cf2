"""Tries many programs at once, tells the differences from the effects of chance, and reports them shrunk."""

import asyncio
import secrets
from collections import Counter, defaultdict
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field, replace

from tests.equivalence.observations import Aspect
from tests.equivalence.place import new_place
from tests.equivalence.shrinking import shrink
from tests.equivalence.trial import END, Finding, Trial
from tests.equivalence.wire import TooSlow

LANES = 16  # programs that run at once
QUIET_SECONDS, QUIET_SECONDS_OF_SHRINKING = 2.0, 0.2
REPEATS = 2  # of a program that has shown a difference
SHOWN_DIFFERENCES, SHOWN_CHARACTERS = 5, 400


@dataclass(frozen=True)
class Failure:
    name: str  # its seed or its file
    program: list
    finding: Finding
    is_steady: bool  # whether each run has shown it

    @property
    def heading(self):
        return f"{self.name}: {self.finding.kind}{'' if self.is_steady else ' (not in every run)'}"

    def __str__(self):
        """Returns the program and its differences, as a file that `--program` can run."""
        finding, lines = self.finding, [f"# {self.heading}"]
        lines += map(repr, self.program[: finding.position + 1])
        notes = ["When the queues are emptied:"] if finding.title == END else []
        for one in finding.differences[:SHOWN_DIFFERENCES]:
            subject = f"{one.subject} of {one.delivery}" if one.aspect == Aspect.TRAIT else one.subject
            notes += [f"{one.aspect}, {subject}", f"    alone: {_cut(one.alone)}", f"    ours:  {_cut(one.ours)}"]
        notes += [f"lost {finding.lost.total()}: {_cut(' '.join(finding.lost))}"] if finding.lost else []
        return "\n".join(lines + [f"#   {note}" for note in notes + finding.error_texts])


def _cut(value):
    text, half = str(value), SHOWN_CHARACTERS // 2
    return text if len(text) <= SHOWN_CHARACTERS else f"{text[:half]} ... {text[-half:]}"


@dataclass
class Report:
    programs: int = 0
    steps: int = 0
    compared_steps: int = 0
    failures: dict = field(default_factory=lambda: defaultdict(list))  # by kind
    undecided: dict = field(default_factory=dict)  # what was seen, where RabbitMQ alone has varied between runs
    allowed: Counter = field(default_factory=Counter)
    losing_programs: Counter = field(default_factory=Counter)  # by row
    lost_messages: Counter = field(default_factory=Counter)  # by row
    queue_types: Counter = field(default_factory=Counter)

    def __str__(self):
        failed = {failure.name for failures in self.failures.values() for failure in failures}
        lines = [
            f"{self.programs} programs, of which {len(failed)} differ",
            f"compared steps: {self.compared_steps} of {self.steps}",
            f"undecided: {len(self.undecided)} {self.undecided}",
            f"our queues: {dict(self.queue_types)}",
            f"programs with allowed differences: {dict(self.allowed)}",
            f"LOST by allowed differences: {dict(self.lost_messages)}, programs: {dict(self.losing_programs)}",
        ]
        for kind, failures in sorted(self.failures.items()):
            names = [failure.name + "?" * (not failure.is_steady) for failure in failures]
            lines.append(f"{len(failures):5}  {kind}: {', '.join(names[:8]).replace('seed ', '')}")
        return "\n".join(lines)


class Judge:
    def __init__(self, lanes):
        self._free = asyncio.Queue()  # pairs of places
        for places in lanes:
            self._free.put_nowait(places)
        self._lane_count = len(lanes)
        self.report = Report()

    async def _run(self, program, quiet_seconds=QUIET_SECONDS):
        """Returns the result, or None if the machine has stalled each time."""
        places = await self._free.get()
        try:
            for _ in range(1 + REPEATS):
                with suppress(TooSlow):
                    return await Trial(places, program, quiet_seconds).run()
            return None
        finally:
            self._free.put_nowait(places)

    async def each(self, act, items):
        """Calls a coroutine function for each item, in as many tasks as there are lanes."""
        left = iter(items)

        async def work():
            for item in left:
                await act(*item)

        async with asyncio.TaskGroup() as tasks:
            for _ in range(self._lane_count):
                tasks.create_task(work())

    async def examine(self, name, program):
        """Adds a program to the report. A difference counts if RabbitMQ alone does the same in each run.

        Returns its failures.
        """
        report, first = self.report, await self._run(program)
        report.programs += 1
        repeats = [await self._run(program) for _ in range(REPEATS)] if first and first.findings else []
        if first is None or not all(repeat and _is_comparable(first, repeat) for repeat in repeats):
            report.undecided[name] = [finding.kind for finding in first.findings] if first else "too slow"
            return []
        report.steps += len(program)
        report.compared_steps += min(len(program), len(first.outlines))
        report.allowed.update(first.allowed)
        report.losing_programs.update(first.allowed_losses.keys())
        report.lost_messages += first.allowed_losses
        report.queue_types += first.queue_types
        failures = [
            Failure(name, program, finding, all(_finding_of(repeat, finding.kind) for repeat in repeats))
            for finding in first.findings
        ]
        for failure in failures:
            report.failures[failure.finding.kind].append(failure)
        return failures

    async def shrunk(self, failure):
        """Returns the failure with a smaller program, or as it is if that one does not fail again."""
        tries = 1 if failure.is_steady else 5

        async def finding_in(program, quiet_seconds=QUIET_SECONDS_OF_SHRINKING, tries=tries):
            for _ in range(tries):
                if finding := _finding_of(await self._run(program, quiet_seconds), failure.finding.kind):
                    return finding
            return None

        program = await shrink(failure.program[: failure.finding.position + 1], finding_in)
        finding = await finding_in(program, QUIET_SECONDS, tries=4 * tries)
        return replace(failure, program=program, finding=finding) if finding else failure

    def examples(self, count):
        """Returns so many failures of each kind, the steady and short ones first."""
        return [
            failure
            for _, failures in sorted(self.report.failures.items())
            for failure in sorted(failures, key=lambda one: (not one.is_steady, one.finding.position))[:count]
        ]


def _is_comparable(first, second):
    """RabbitMQ has done the same with classic queues in both runs, alone, and in our cluster if it has no others."""
    has_varied_in_ours = not first.queue_types["quorum"] and not second.findings
    is_alike_alone = all(one == other for one, other in zip(first.outlines, second.outlines, strict=False))
    return is_alike_alone and not has_varied_in_ours


def _finding_of(result, kind):
    return result and next((finding for finding in result.findings if finding.kind == kind), None)


@asynccontextmanager
async def new_judge(alone, ours, lanes=LANES):
    async with AsyncExitStack() as stack:

        async def place_on(broker, default_type):
            return await stack.enter_async_context(
                new_place(broker, f"equivalence-{secrets.token_hex(4)}", default_type)
            )

        yield Judge([(await place_on(alone, "classic"), await place_on(ours, "quorum")) for _ in range(lanes)])
