"""Can tasks run? What a scheduler reports of that, and what a member concludes."""

from dataclasses import dataclass
from enum import StrEnum

HEALTHY = "healthy"
NOT_CONFIGURED = "not configured"


class TaskState(StrEnum):
    """Causes come before their effects. The values are sent over HTTP."""

    NO_SCHEDULER = "no_scheduler"
    NO_DATABASE = "no_database"
    NO_BROKER = "no_broker"
    NO_LEADER = "no_leader"
    NO_WORKER = "no_worker"
    WORKERS_STOPPED = "workers_stopped"
    WORKING = "working"
    UNKNOWN = "unknown"

    @property
    def is_fault(self) -> bool:
        return self not in (TaskState.WORKERS_STOPPED, TaskState.WORKING, TaskState.UNKNOWN)


@dataclass(frozen=True, slots=True)
class SchedulerReport:
    """The document of a scheduler's `/health`."""

    state: TaskState
    detail: str = ""
    leads: bool = False
    has_lasted: bool = True  # for longer than a start or a handover takes


@dataclass(frozen=True, slots=True)
class TaskHealth:
    report: SchedulerReport | None = None  # None if nothing suggests that this cluster has tasks
    postgres: str = NOT_CONFIGURED  # or HEALTHY, or what is wrong
    lost_at: str = ""  # when PostgreSQL started empty in place of a task database

    @property
    def is_postgres_down(self) -> bool:
        return self.postgres not in (HEALTHY, NOT_CONFIGURED)

    @property
    def has_fault(self) -> bool:
        return self.is_postgres_down or (self.report is not None and self.report.state.is_fault)
