"""The report: a section for each subject, and in it the groups of measurements, with a table for each series.

A run replaces the tables of the groups that it measured, and leaves the introduction, all others and all remarks.
The report is for users, so targets and verdicts appear only in what a run prints.
"""

import os
import platform
import re
import statistics
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from rmqcluster.broker.version import find_scripts

HEAD = "# Benchmarks\n"
COLUMNS = ("| what | rmqcluster | peer | ratio |", "|---|---|---|---|")
REMARKS = "\nRemarks: "
SERIES_LABEL = re.compile(r"\n\*\*RabbitMQ (\S+):\*\* ")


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


def _sections(text: str, marker: str) -> tuple[str, dict[str, str]]:
    """Split at the headings with this marker. Return what precedes them, and the text below each by its title."""
    preface, *parts = text.split(f"\n{marker} ")
    return preface, {title: f"\n{body}" for title, _, body in (part.partition("\n") for part in parts)}


def _joined(preface: str, marker: str, sections: Mapping[str, str]) -> str:
    return preface + "".join(f"\n{marker} {title}{body}" for title, body in sections.items())


def _with_table(group: str, series: str, table: str) -> str:
    """Return a group's text with `table` as the one for this series. The newest series comes first."""
    measured, separator, remarks = group.partition(REMARKS)
    _, *parts = SERIES_LABEL.split(measured)
    tables = dict(zip(parts[::2], parts[1::2], strict=True)) | {series: table}
    ordered = sorted(tables, key=lambda name: [int(number) for number in re.findall(r"\d+", name)], reverse=True)
    return "\n" + "".join(f"\n**RabbitMQ {name}:** {tables[name]}" for name in ordered) + separator + remarks


def report(old: str, subject: str, title: str, how: str, rows: Sequence[Row], hosts_version: str = "") -> str:
    """Return the document with these rows as this series' table of the group `title`.

    `how` is the command and how often it measured. The table names its machine unless the introduction does.
    A new group goes to the end of its subject. `hosts_version` is that of RabbitMQ on test hosts, if they were used.
    """
    introduction, subjects = _sections(old or HEAD, "##")
    preface, groups = _sections(subjects.get(subject, "\n"), "###")
    measured_on = machine()
    caption = f"{how}, {datetime.now(UTC):%Y-%m-%d}" + ("." if measured_on in introduction else f": {measured_on}")
    if hosts_version:
        caption += f" The hosts are containers with Debian's RabbitMQ {hosts_version}, Redis and Python."
    lines = [caption, "", *COLUMNS, *(row.for_report() for row in rows if row.in_report), ""]
    series = ".".join((hosts_version or version()).split(".")[:2])
    groups[title] = _with_table(groups.get(title, ""), series, "\n".join(lines))
    subjects[subject] = _joined(preface, "###", groups)
    return _joined(introduction, "##", subjects)
