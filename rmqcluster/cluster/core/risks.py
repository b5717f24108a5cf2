"""What harms nobody today, and becomes an outage or a loss if nobody acts."""

from dataclasses import dataclass
from enum import StrEnum, auto

DAY_SECONDS = 86400


class RiskKind(StrEnum):
    """The values are announced, stored and sent."""

    CERTIFICATE = auto()
    CA = auto()
    PUBLIC_CERTIFICATE = auto()
    BACKUP = auto()


@dataclass(frozen=True, slots=True)
class Risk:
    text: str
    do: str  # an `Advice` if it names a command
    reminder_days: int


@dataclass(frozen=True, slots=True)
class LastBackup:
    """As the lease holder announces it: with its setting, so that all readers judge alike."""

    at: float  # Unix seconds
    overdue_hours: int  # 0 is never
