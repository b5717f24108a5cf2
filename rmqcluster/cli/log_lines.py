"""The records that `logs` uses for every kind of cluster: which lines are wanted, and one line of a log."""

import re
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime

from rmqcluster.base.text import printable
from rmqcluster.cli.terminal import echo, echo_json
from rmqcluster.cluster.status.format import short_name

LINES = 100  # how many lines are shown by default
LEVELS = ("debug", "info", "notice", "warning", "error", "critical")
# The start of a log entry. Group 1 is its time, and group 2 is its level, if it has one.
HEAD = re.compile(rf"(\d{{4}}-\d\d-\d\d[T ][\d:.]+(?:Z|[+-]\d\d:\d\d)) (?:\[({'|'.join(LEVELS)})\])?")
BEFORE_ALL = datetime.min.replace(tzinfo=UTC)  # the time of a line whose real time is unknown


@dataclass(frozen=True, slots=True)
class Line:
    """One line of a member's or service's log. `level` is RabbitMQ's log level; a supervisor's lines have none."""

    at: datetime
    member: str
    level: str | None
    text: str

    def reaches(self, level: str) -> bool:
        """Tell whether the line is at least as severe as `level`. A line without a level always is."""
        return self.level is None or LEVELS.index(self.level) >= LEVELS.index(level)

    def as_json(self) -> dict[str, object]:
        at = None if self.at == BEFORE_ALL else self.at.isoformat()
        return {"at": at, "member": self.member, "level": self.level, "text": printable(self.text)}


@dataclass(frozen=True, slots=True)
class LogQuery:
    """Which lines `logs` prints, and how. Empty `names` mean all logs, and `lines` is None for all lines."""

    names: tuple[str, ...] = ()
    lines: int | None = LINES
    since: datetime | None = None
    level: str = LEVELS[0]
    follow: bool = False
    as_json: bool = False
    per_service: bool = False  # `lines` applies to each log, and not to the merged one

    def last_lines(self, logs: Iterable[Iterable[Line]]) -> list[Line]:
        """Merge the logs by time, and return as many of the last lines as are wanted."""
        merged = sorted((line for log in logs for line in deque(log, self.lines)), key=lambda line: line.at)
        return merged[-self.lines :] if self.lines and not self.per_service else merged


def print_lines(lines: Iterable[Line], as_json: bool) -> None:
    """Print the lines with their members' names, or as one JSON document each."""
    if as_json:
        for line in lines:
            echo_json(line.as_json(), indent=None)
    elif text := "\n".join(f"{short_name(line.member)} | {printable(line.text)}" for line in lines):
        echo(text)
