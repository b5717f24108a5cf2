"""Records for risks: things that do no harm yet, but lead to an outage or a loss if nobody acts.

Those are certificates that will expire, and overdue backups. `cluster/status/risks.py` finds them.
"""

from dataclasses import dataclass
from enum import StrEnum, auto

DAY_SECONDS = 86400


class RiskKind(StrEnum):
    """What is at risk. The values are announced, stored and sent in notifications, so they must not change."""

    CERTIFICATE = auto()
    CA = auto()
    PUBLIC_CERTIFICATE = auto()
    BACKUP = auto()


@dataclass(frozen=True, slots=True)
class Risk:
    """One risk as the operator is told of it."""

    text: str
    do: str  # what to do about it; an `Advice` if it names a command
    reminder_days: int  # after how many days its notification is repeated


@dataclass(frozen=True, slots=True)
class LastBackup:
    """The time of the last backup, as the lease holder announces it.

    It includes the lease holder's own limit, so that all readers agree on whether a backup is overdue.
    """

    at: float  # Unix seconds
    overdue_hours: int  # the age at which a backup is overdue; 0 means never
