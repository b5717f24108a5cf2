"""What `logs` asks for and what it prints, on every kind of cluster."""

import re
from dataclasses import dataclass
from datetime import UTC, datetime

from rmqcluster.base.text import printable

LINES = 100
LEVELS = ("debug", "info", "notice", "warning", "error", "critical")
HEAD = re.compile(rf"(\d{{4}}-\d\d-\d\d[T ][\d:.]+(?:Z|[+-]\d\d:\d\d)) (?:\[({'|'.join(LEVELS)})\])?")
BEFORE_ALL = datetime.min.replace(tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class Line:
    """`level` is RabbitMQ's; a supervisor's lines have none."""

    at: datetime
    member: str
    level: str | None
    text: str

    def reaches(self, level: str) -> bool:
        return self.level is None or LEVELS.index(self.level) >= LEVELS.index(level)

    def as_json(self) -> dict[str, object]:
        at = None if self.at == BEFORE_ALL else self.at.isoformat()
        return {"at": at, "member": self.member, "level": self.level, "text": printable(self.text)}


@dataclass(frozen=True, slots=True)
class LogQuery:
    """No `names` mean all logs, and `lines` is None for all lines."""

    names: tuple[str, ...] = ()
    lines: int | None = LINES
    since: datetime | None = None
    level: str = LEVELS[0]
    follow: bool = False
    as_json: bool = False
