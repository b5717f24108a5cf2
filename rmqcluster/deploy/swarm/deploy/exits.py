"""Names a service that keeps exiting, with the last lines of its log. Here, a *task* is one of its containers.

Swarm's newest task does not show that: it is always about to start, or has only just started.
"""

from collections.abc import Sequence

from rmqcluster.base.text import printable
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.engine.service_progress import has_ended_unasked
from rmqcluster.deploy.swarm.facts import EngineUnavailable, Service, SwarmTask

EXITS_MIN = 2
RECENT_SECONDS = 600.0  # an older exit does not count
STEADY_SECONDS = 60.0  # a service whose tasks have all run for this long has recovered
LOG_LINES = 8


def exit_lines(engine: Engine, service: Service, tasks: Sequence[SwarmTask]) -> list[str]:
    """Return the report on a service with these tasks, or no line if it does not keep exiting."""

    def is_younger(task: SwarmTask, seconds: float) -> bool:
        age_seconds = engine.age_seconds(task)
        return age_seconds is not None and age_seconds < seconds

    # An orphaned task has lost its host, and a rejected one has never run.
    exited = [task for task in tasks if has_ended_unasked(task) and task.state not in ("orphaned", "rejected")]
    if not service.replicas or len(exited) < EXITS_MIN:
        return []
    recent = [task for task in exited if is_younger(task, RECENT_SECONDS)]
    wanted = [task for task in tasks if not task.is_unwanted]
    has_recovered = bool(wanted) and all(task.runs and not is_younger(task, STEADY_SECONDS) for task in wanted)
    if len(recent) < EXITS_MIN or has_recovered:
        return []
    reason = printable(recent[0].words, 200) if recent[0].has_failed else "its command has ended with exit code 0"
    heading = f"{service.name} KEEPS EXITING ({reason}). Its last words:"
    return [heading, *(f"  | {printable(line, 400)}" for line in _last_lines(engine, service))]


def _last_lines(engine: Engine, service: Service) -> list[str]:
    try:
        return engine.logs(service.id, LOG_LINES)[-LOG_LINES:] or ["(its log is empty)"]
    except EngineUnavailable as error:
        return [f"(its log cannot be read: {error})"]
