"""The health of a stack's services, as a member sees it."""

from rmqcluster.errors import ExitCode
from rmqcluster.retry import Retry
from rmqcluster.swarm.deploy import report
from rmqcluster.swarm.deploy.inside import POSTGRES, REDIS, Inside
from rmqcluster.swarm.facts import BROKERS, PROXY, EngineUnavailable

POLL_SECONDS = 2.0


def health_report(here: Inside, has_tasks: bool) -> tuple[int, str]:
    """The exit code, and a line for each service."""
    try:
        said = here.rmqcluster("health")
    except EngineUnavailable as error:
        return unreachable_report(error)
    of_tasks = report.schedulers_and_workers(here.engine, here.stack) if has_tasks else []
    return said.code, "\n".join([(said.out or said.err).rstrip(), *_of_proxy(here), *of_tasks])


def _of_proxy(here: Inside) -> list[str]:
    try:
        count = report.proxy_count(here.engine, here.stack)
    except EngineUnavailable:  # as on a worker node; it is not even known whether there is one
        return []
    return [f"{PROXY}: {count[0]} of {count[1]} running"] if count else []


def unreachable_report(error: EngineUnavailable) -> tuple[int, str]:
    lines = [f"{name}: unreachable" for name in (*BROKERS, REDIS, POSTGRES)]
    return int(ExitCode.UNAVAILABLE), "\n".join(["Service Health", *lines, f"why: {error}"])


def settled_health(here: Inside, has_tasks: bool, seconds: float) -> tuple[int, str]:
    """The first report that is not degraded, or the one after `seconds`."""
    retry = Retry(seconds, POLL_SECONDS)
    return retry.until(lambda: health_report(here, has_tasks), lambda outcome: outcome[0] != ExitCode.DEGRADED)
