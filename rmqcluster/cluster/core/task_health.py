"""Records that say whether tasks can run: a scheduler's own report, and what a member concludes for the status."""

from dataclasses import dataclass
from enum import StrEnum

HEALTHY = "healthy"
NOT_CONFIGURED = "not configured"


class TaskState(StrEnum):
    """Whether tasks run, or the first reason why not. Causes are listed before their effects.

    The values are sent over HTTP, so they must not change.
    """

    NO_SCHEDULER = "no_scheduler"
    NO_DATABASE = "no_database"
    NO_BROKER = "no_broker"
    NO_LEADER = "no_leader"
    NO_WORKER = "no_worker"
    NO_SUITABLE_WORKER = "no_suitable_worker"  # for some of the tasks that wait
    HELD = "held"  # since a restore, some tasks wait for the operator
    WORKERS_STOPPED = "workers_stopped"
    WORKING = "working"
    UNKNOWN = "unknown"

    @property
    def is_fault(self) -> bool:
        """Whether some or all tasks are known to be unable to run. Workers that were stopped are no fault."""
        return self not in (TaskState.WORKERS_STOPPED, TaskState.WORKING, TaskState.UNKNOWN)


@dataclass(frozen=True, slots=True)
class SchedulerReport:
    """What a scheduler answers at its HTTP path `/health`."""

    state: TaskState
    detail: str = ""
    leads: bool = False  # this scheduler is the one that dispatches tasks
    has_lasted: bool = True  # the state has lasted longer than a start or a handover takes


@dataclass(frozen=True, slots=True)
class TaskHealth:
    """What a member knows about the schedulers and their database."""

    report: SchedulerReport | None = None  # None if nothing suggests that this cluster has tasks
    postgres: str = NOT_CONFIGURED  # NOT_CONFIGURED, HEALTHY, or a description of what is wrong
    lost_at: str = ""  # when PostgreSQL started empty although it had a task database before; "" if never

    @property
    def is_postgres_down(self) -> bool:
        return self.postgres not in (HEALTHY, NOT_CONFIGURED)

    @property
    def has_fault(self) -> bool:
        """Whether PostgreSQL is down or the scheduler reports a fault, even one that has not lasted yet."""
        return self.is_postgres_down or (self.report is not None and self.report.state.is_fault)
