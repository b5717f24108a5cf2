"""Builds the health report of a stack.

A member writes most of it, through `rmqcluster health`. Members cannot see Swarm, so the state of the proxies,
schedulers and workers is found out here, and passed to the member as options.
"""

from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.overlay import Overlay
from rmqcluster.cluster.store import overlay_reports
from rmqcluster.deploy.swarm.deploy import overlay, report
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES, REDIS, Inside
from rmqcluster.deploy.swarm.facts import BROKERS, PROXY, ROLE_LABEL, SCHEDULER_ROLE, WORKER_ROLE, EngineUnavailable
from rmqcluster.errors import ExitCode

POLL_SECONDS = 2.0
SWARM_ERROR = "--swarm-error"


def health_report(here: Inside, has_tasks: bool, *options: str) -> tuple[int, str]:
    """Return the exit code of the health check, and its report, which has a line for each service."""
    try:
        result = here.rmqcluster("health", *options, *member_options(here, has_tasks))
    except EngineUnavailable as error:
        return unreachable_report(error)
    task_lines = report.schedulers_and_workers(here.engine, here.stack) if has_tasks else []
    return result.code, "\n".join([(result.out or result.err).rstrip(), *_of_proxy(here), *task_lines])


def member_options(here: Inside, has_tasks: bool) -> list[str]:
    """Return `service_options`, together with the state of the overlay."""
    options = service_options(here, has_tasks)
    is_swarm_silent = any(option.startswith(SWARM_ERROR) for option in options)
    return with_overlay(options, None if is_swarm_silent else overlay.examine(here))


def with_overlay(options: list[str], state: Overlay | None) -> list[str]:
    """Add the option that tells the state of the overlay, if that is known."""
    return options if state is None else [*options, f"--overlay={overlay_reports.encode(state)}"]


def service_options(here: Inside, has_tasks: bool) -> list[str]:
    """Return the options that tell a member about the state of proxies, schedulers and workers."""
    try:
        options = [f"--stopped={service}" for service in _stopped_services(here)]
        proxies = report.proxy_count(here.engine, here.stack)
    except EngineUnavailable as error:
        return [f"{SWARM_ERROR}={printable(str(error), 200)}"] if _covers_workers(here, has_tasks) else []
    return options if proxies is None else [*options, "--proxies", *map(str, proxies)]


def _covers_workers(here: Inside, has_tasks: bool) -> bool:
    """Tell whether the status is expected to cover the workers, so that Swarm's silence is worth reporting.

    On a host that is not a Swarm manager, Swarm never answers, so `status` covers only the members there.
    """
    try:
        return has_tasks and not here.engine.is_on_worker_node()
    except EngineUnavailable:
        return True


def _stopped_services(here: Inside) -> list[str]:
    """Describe each scheduler or worker service that lacks containers, as `NAME (MISSING of WANTED)`.

    Raises EngineUnavailable.
    """
    stopped = []
    engine = here.engine
    for name, service in sorted(engine.services(here.stack).items()):
        if service.labels.get(ROLE_LABEL) in (SCHEDULER_ROLE, WORKER_ROLE):
            missing = service.replicas - sum(task.runs for task in engine.tasks(service.id))
            stopped += [f"{name} ({missing} of {service.replicas})"] if missing > 0 else []
    return stopped


def _of_proxy(here: Inside) -> list[str]:
    """Return the report's line on the proxy, or no line if there is no proxy."""
    try:
        count = report.proxy_count(here.engine, here.stack)
    except EngineUnavailable:  # as on a host that is no manager; it is not even known whether there is a proxy
        return []
    return [f"{PROXY}: {count[0]} of {count[1]} running"] if count else []


def unreachable_report(error: EngineUnavailable) -> tuple[int, str]:
    """Return the exit code and the report for a stack that cannot be reached.

    It lists the servers of a default stack (three members, Redis and PostgreSQL), whichever this one has.
    """
    lines = [f"{name}: unreachable" for name in (*BROKERS, REDIS, POSTGRES)]
    return int(ExitCode.UNAVAILABLE), "\n".join(["Service Health", *lines, f"why: {error}"])


def settled_health(
    here: Inside, has_tasks: bool, seconds: float, *, ignore_full_queues: bool = False
) -> tuple[int, str]:
    """Repeat the health check until it is no longer degraded, for at most `seconds`, and return the last result."""
    # Without this option, a scheduler that has only just started would pass for a working one.
    options = ["--without-grace"] if seconds else []
    options += ["--ignore-full-queues"] if ignore_full_queues else []
    retry = Retry(seconds, POLL_SECONDS)
    return retry.until(
        lambda: health_report(here, has_tasks, *options), lambda outcome: outcome[0] != ExitCode.DEGRADED
    )
