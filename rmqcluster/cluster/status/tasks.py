"""The status check for whether tasks can run, and the words for that in `health`.

No note here holds up a restart or `wait`, because a rollout may be the cure.

A *check* takes a `Picture` of the cluster and yields `Note`s (both in `picture.py`). A note has a fact, what happens
next by itself, and what the operator should do. `summary.py` runs the checks.
"""

from collections.abc import Iterator

from rmqcluster.base.commands import UP, Advice, Command
from rmqcluster.cluster.core.hosts import ClusterKind
from rmqcluster.cluster.core.task_health import TaskHealth, TaskState
from rmqcluster.cluster.status.format import shown
from rmqcluster.cluster.status.picture import Note, Picture

WORDS = {
    TaskState.NO_SCHEDULER: "no scheduler answers",
    TaskState.NO_DATABASE: "the scheduler cannot use its database",
    TaskState.NO_BROKER: "the scheduler cannot use the brokers",
    TaskState.NO_LEADER: "no scheduler leads",
    TaskState.NO_WORKER: "no worker takes tasks",
    TaskState.NO_SUITABLE_WORKER: "some wait that no worker can run",
    TaskState.HELD: "a restore has held some that may run only once",
    TaskState.WORKERS_STOPPED: "the workers are stopped",
    TaskState.WORKING: "healthy",
    TaskState.UNKNOWN: "unknown, as the schedulers do not report it",
}
_TO_CHECK = {
    TaskState.NO_DATABASE: "check that PostgreSQL runs, accepts the scheduler's password, and can write",
    TaskState.NO_BROKER: "check the scheduler's account and password",
    TaskState.NO_WORKER: "check that the workers run, can log in, and have disk room",
}
# The faults that concern only some tasks, each with what to do and the command for that.
_FOR_SOME = {
    TaskState.NO_SUITABLE_WORKER: (
        "give the workers what is missing, or end those tasks: ",
        Command("task cancel --state waiting --name NAME"),
    ),
    TaskState.HELD: ("cancel those that ran after the backup, and release the others: ", Command("task list --held")),
}


def notes(picture: Picture) -> Iterator[Note]:
    """Report a lasting fault that keeps tasks from running, and workers that are stopped.

    A fault is left out if another check reports its likely cause.
    """
    health = picture.sources.tasks
    report = health.report
    if report is None or picture.closed_phase:
        return
    if report.state is TaskState.WORKERS_STOPPED and report.has_lasted:
        yield Note(f"tasks: {tasks_word(health)}", harmless=True)
    if not (report.state.is_fault and report.has_lasted) or _has_known_cause(picture, report.state):
        return
    if report.state in _FOR_SOME:
        advice = Advice(*_FOR_SOME[report.state])
        yield Note(f"tasks: {tasks_word(health)}", "other tasks run", advice, restarts_fix=True, essential=True)
        return
    what_to_check = _TO_CHECK.get(report.state, "check the schedulers")
    advice_by_kind = {
        ClusterKind.SWARM: Advice(f"{what_to_check}: ", Command("logs")),
        ClusterKind.DEMO: Advice(f"{what_to_check}; this starts what is missing: ", UP),
    }
    yield Note(
        f"tasks: {tasks_word(health)}",
        "the brokers serve; submitted tasks wait",
        advice_by_kind.get(picture.cluster_kind, what_to_check),
        restarts_fix=True,
        essential=True,
    )


def _has_known_cause(picture: Picture, state: TaskState) -> bool:
    """Tell whether another check reports the cause of this state, with better advice."""
    if state is TaskState.NO_DATABASE and picture.sources.tasks.is_postgres_down:
        return True
    return picture.serving < picture.needed or bool(picture.alarms)


def tasks_word(health: TaskHealth) -> str:
    """Describe the state of the tasks in a few words, or return "" for a cluster without tasks."""
    report = health.report
    if report is None:
        return ""
    description = WORDS[report.state] + (f": {shown(report.detail, 300)}" if report.detail else "")
    return f"settling ({description})" if report.state.is_fault and not report.has_lasted else description


def database_word(health: TaskHealth) -> str:
    """Describe the state of PostgreSQL in a few words, including whether the scheduler can use it."""
    report = health.report
    if health.is_postgres_down:
        return health.postgres
    if report is not None and report.state is TaskState.NO_DATABASE:
        return f"{'unhealthy' if report.has_lasted else 'settling'} (the scheduler cannot use it)"
    return f"started EMPTY at {shown(health.lost_at)}" if health.lost_at else health.postgres
