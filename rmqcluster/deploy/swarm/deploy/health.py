"""The health of a stack's services, as a member sees it."""

from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.deploy.swarm.deploy import report
from rmqcluster.deploy.swarm.deploy.inside import POSTGRES, REDIS, Inside
from rmqcluster.deploy.swarm.facts import BROKERS, PROXY, ROLE_LABEL, SCHEDULER_ROLE, WORKER_ROLE, EngineUnavailable
from rmqcluster.errors import ExitCode

POLL_SECONDS = 2.0


def health_report(here: Inside, has_tasks: bool, *options: str) -> tuple[int, str]:
    """The exit code, and a line for each service."""
    told = [*options, *next(iter(service_options(here, has_tasks)), [])]
    try:
        said = here.rmqcluster("health", *told)
        if told and said.code == ExitCode.USAGE:  # an earlier release
            said = here.rmqcluster("health")
    except EngineUnavailable as error:
        return unreachable_report(error)
    of_tasks = report.schedulers_and_workers(here.engine, here.stack) if has_tasks else []
    return said.code, "\n".join([(said.out or said.err).rstrip(), *_of_proxy(here), *of_tasks])


def service_options(here: Inside, has_tasks: bool) -> list[list[str]]:
    """The ways to tell a member of proxies, schedulers and workers, that of the newest release first."""
    try:
        stopped = _stopped_services(here)
        proxies = report.proxy_count(here.engine, here.stack)
    except EngineUnavailable as error:
        if not _covers_workers(here, has_tasks):
            return []
        why = printable(str(error), 200)
        return [[f"--swarm-error={why}"], [f"--stopped=possibly the workers, as Swarm did not answer: {why}"]]
    options = [f"--stopped={words}" for words in stopped]
    if proxies is None:
        return [options] if options else []
    running, wanted = proxies
    earlier = [*options, f"--stopped={PROXY} ({wanted - running} of {wanted})"] if running < wanted else options
    return [[*options, "--proxies", str(running), str(wanted)], *([earlier] if earlier else [])]


def _covers_workers(here: Inside, has_tasks: bool) -> bool:
    """Swarm never answers on a worker node, so `status` covers only the members there."""
    try:
        return has_tasks and not here.engine.is_on_worker_node()
    except EngineUnavailable:
        return True


def _stopped_services(here: Inside) -> list[str]:
    """Schedulers and workers, which the members do not know. Raises EngineUnavailable."""
    stopped, engine = [], here.engine
    for name, service in sorted(engine.services(here.stack).items()):
        if service.labels.get(ROLE_LABEL) in (SCHEDULER_ROLE, WORKER_ROLE):
            missing = service.replicas - sum(task.runs for task in engine.tasks(service.id))
            stopped += [f"{name} ({missing} of {service.replicas})"] if missing > 0 else []
    return stopped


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
    options = ["--without-grace"] if seconds else []  # or a scheduler that has just started would pass for working
    retry = Retry(seconds, POLL_SECONDS)
    return retry.until(
        lambda: health_report(here, has_tasks, *options), lambda outcome: outcome[0] != ExitCode.DEGRADED
    )
