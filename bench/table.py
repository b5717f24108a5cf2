"""The report: a section for each RabbitMQ series, in it a table for each group of measurements.

A run replaces the tables of the groups that it measured, and leaves the introduction, all others and all remarks.
The report is for users, so targets and verdicts appear only in what a run prints.
"""

import os
import platform
import statistics
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from rmqcluster.broker.version import find_scripts

HEAD = "# Benchmarks\n"
COLUMNS = ("| what | rmqcluster | peer | ratio |", "|---|---|---|---|")
REMARKS = "\nRemarks: "


@dataclass(frozen=True, slots=True)
class Row:
    """One measurement. `met` is None where there is no target."""

    what: str
    ours: str
    peer: str = "-"
    ratio: str = "-"
    target: str = "-"
    met: bool | None = None
    in_report: bool = True  # False for a check that tells a user nothing new

    def for_report(self) -> str:
        return f"| {self.what} | {self.ours} | {self.peer} | {self.ratio} |"

    def with_verdict(self) -> str:
        verdict = "measured" if self.met is None else ("met" if self.met else "MISSED")
        return f"{self.for_report()} {self.target} | {verdict} |"


@dataclass(slots=True)
class Section:
    """The part of the report for one series."""

    preface: str
    tables: dict[str, str]  # title of the group -> what stands below it


def middle(values: Sequence[float]) -> float:
    return statistics.median(values)


def spread(values: Sequence[float]) -> str:
    """The median and the range, in seconds."""
    least, most = f"{min(values):.2f}", f"{max(values):.2f}"
    return f"{middle(values):.2f} s" + (f" ({least} to {most})" if least != most else "")


def version() -> str:
    """Of the brokers that are measured."""
    return find_scripts(os.environ).version or "unknown"


def machine() -> str:
    """What was measured on."""
    cores, memory = os.cpu_count(), os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    redis = subprocess.run(["redis-server", "--version"], capture_output=True, text=True, check=True).stdout.split()[2]
    return (
        f"{platform.system()} {platform.release()}, {cores} cores, {memory:.0f} GiB, "
        f"Python {platform.python_version()}, RabbitMQ {version()}, Redis {redis[2:]}."
    )


def parse(text: str) -> dict[str, Section]:
    """The sections of a report, by their headings."""
    sections = {}
    for part in ("\n" + text).split("\n## ")[1:]:
        head, *groups = part.split("\n### ")
        series, _, preface = head.partition("\n")
        tables = {title.strip(): body.strip() for title, _, body in (group.partition("\n") for group in groups)}
        sections[series.strip()] = Section(preface.strip(), tables)
    return sections


def report(old: str, titles: Sequence[str], title: str, how: str, rows: Sequence[Row]) -> str:
    """The document with these rows under `title`, in the section of this series.

    `titles` is the order in which the groups stand; `how` is the command and how often it measured. The table names
    its machine unless the section's preface does.
    """
    sections, measured_on = parse(old), machine()
    section = sections.setdefault(f"RabbitMQ {'.'.join(version().split('.')[:2])}", Section("", {}))
    caption = f"{how}, {datetime.now(UTC):%Y-%m-%d}" + ("." if measured_on in section.preface else f": {measured_on}")
    _, has_remarks, remarks = section.tables.get(title, "").partition(REMARKS)
    lines = [caption, "", *COLUMNS, *(row.for_report() for row in rows if row.in_report)]
    section.tables[title] = "\n".join([*lines, REMARKS + remarks] if has_remarks else lines)
    text = old.partition("\n## ")[0] or HEAD
    for series, section in sections.items():
        text += f"\n## {series}\n" + (f"\n{section.preface}\n" if section.preface else "")
        for group in sorted(section.tables, key=lambda t: titles.index(t) if t in titles else len(titles)):
            text += f"\n### {group}\n\n{section.tables[group]}\n"
    return text
