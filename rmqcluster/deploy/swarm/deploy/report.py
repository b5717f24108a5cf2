"""Formats Swarm's view of the stack for the operator.

It shows where each service runs and since when, or why it does not; which hosts are not ready; and the addresses that
the stack publishes. Here, a *task* is one container of a Swarm service.
"""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime

from rmqcluster.base.commands import BUILD_UP, UP
from rmqcluster.base.text import printable
from rmqcluster.broker.conf.plugin_listeners import address_line
from rmqcluster.deploy.swarm.compose.stack_label import RENDERED_LABEL
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.engine.service_progress import has_ended_unasked, on_ready_hosts
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, PROXY, ROLE_LABEL, EngineUnavailable, Node, Service, SwarmTask
from rmqcluster.deploy.swarm.project import preflight
from rmqcluster.deploy.swarm.project.backup_wiring import STANDBY
from rmqcluster.deploy.swarm.project.ports import CONSOLE_PORTS
from rmqcluster.deploy.swarm.project.protocol_wiring import HOST_PORTS
from rmqcluster.deploy.swarm.project.proxy_wiring import LISTENER_LABEL
from rmqcluster.deploy.swarm.project.tls_stages import STAGE_LABEL

TASKS_SHOWN = 5
CONSOLE = CONSOLE_PORTS.plain  # the port of RabbitMQ's management UI
PAGE = 15681  # the port of the supervisor's status page
EXITS_MIN = 2
RECENT_SECONDS = 600.0  # an older exit does not count
STEADY_SECONDS = 60.0  # a service whose tasks have all run for this long has recovered
LOG_LINES = 8


def services_text(engine: Engine, stack: str) -> str:
    """Return the state of each service, and a line for each host that is not ready. Raises EngineUnavailable.

    A service is described by its newest task alone, however many replicas it has. Our global ones get a line for each
    host. The last lines are about the services that keep exiting.
    """
    nodes = engine.nodes()
    services = engine.services(stack)
    if not services:
        return f"stack {stack} is not deployed. Type:  {UP}"
    lines = []
    exits = []
    for name, service in sorted(services.items()):
        tasks = engine.tasks(service.id)
        exits += _exit_lines(engine, service, tasks)
        state = task_words(tasks[0], nodes) if tasks else "no task: Swarm has not placed it yet"
        global_tasks = on_ready_hosts(tasks, nodes) if service.is_on_each_host else []
        lines += [f"{name:<10} {task_words(task, nodes)}" for task in global_tasks]
        if not global_tasks:
            lines.append(f"{name:<10} {state if service.replicas else 'scaled to 0 replicas'}")
        if service.update == "paused":
            lines.append(f"{'':<10} its update is paused: {service.update_words}")
    lines += [
        f"host {node.name} is {node.state}: Swarm does not know what runs there" for node in nodes if not node.is_up
    ]
    lines += [
        f"host {node.name} accepts no tasks. Type:  docker node update --availability active {node.name}"
        for node in nodes
        if node.is_up and not node.takes_tasks
    ]
    return "\n".join([*lines, *_about_lost_hosts(services, nodes), *exits])


def _about_lost_hosts(services: Mapping[str, Service], nodes: Sequence[Node]) -> list[str]:
    """Return a line on how to place the services of `up` again for which no host that is up fulfils the placement."""
    stranded = [
        name
        for name, service in services.items()
        if service.replicas
        and name != STANDBY  # it follows its member
        and service.labels.keys() >= {ROLE_LABEL, RENDERED_LABEL}
        and not any(node.is_up and preflight.fulfils(node, service.constraints) for node in nodes)
    ]
    if not stranded:
        return []
    advice = (
        f"no host is up for {', '.join(sorted(stranded))}. If the old one is gone for good (docs/dead-host.md), set "
        f"{preflight.placement_variables(stranded)} in .env to node.hostname == NEW, then type:  {UP}"
    )
    return [advice]


def schedulers_and_workers(engine: Engine, stack: str) -> list[str]:
    """Return the health report's lines on schedulers and workers. The members write the rest, but do not know these."""
    try:
        return [
            f"{name}: {sum(task.runs for task in engine.tasks(service.id))} of {service.replicas} running"
            for name, service in sorted(engine.services(stack).items())
            if service.labels.get(ROLE_LABEL) in ("scheduler", "worker")
        ]
    except EngineUnavailable:
        return ["schedulers and workers: unknown, as Swarm does not answer"]


def proxy_count(engine: Engine, stack: str) -> tuple[int, int] | None:
    """Count the proxies that run, and those that should; None if the stack has none. Raises EngineUnavailable."""
    service = engine.services(stack).get(PROXY)
    if service is None or not service.is_proxy:
        return None
    tasks = on_ready_hosts(engine.tasks(service.id), engine.nodes())
    return sum(task.runs for task in tasks), max(len(tasks), 1)


def published_by_proxy(engine: Engine, stack: str) -> dict[str, list[str]]:
    """Return the `host:port` of each running proxy, by the name of the published listener."""
    service = engine.services(stack).get(PROXY)
    if service is None:
        return {}
    running = {task.node_id for task in engine.tasks(service.id) if task.runs}
    hosts = [node.reached_at for node in engine.nodes() if node.is_up and node.id in running]
    return {
        label.removeprefix(LISTENER_LABEL): [f"{host}:{port}" for host in hosts]
        for label, port in sorted(service.labels.items())
        if label.startswith(LISTENER_LABEL)
    }


def services_or_why(engine: Engine, stack: str) -> str:
    """Return `services_text`, or the reason why Swarm does not answer, as when it has no leader."""
    try:
        return services_text(engine, stack)
    except EngineUnavailable as error:
        return f"Swarm's view is unreachable: {error}"


def why_absent(stack: str, part: str, services: Mapping[str, Service]) -> str:
    """Explain why a running stack has no `redis`, `postgres` or `scheduler` (`part`), and what to do instead."""
    # Each service's label has the JSON that it was deployed from, which shows the servers that it was pointed to.
    descriptions = "".join(service.labels.get(RENDERED_LABEL, "") for service in services.values())
    if part == "scheduler":
        return f"stack {stack} runs no schedulers. Set TASKS=1 in .env, remove any POSTGRES=no, then type:  {BUILD_UP}"
    if part == "redis" and '"REDIS_HOST":"redis"' not in descriptions:
        return f"stack {stack} uses an external Redis (REDIS_URL or REDIS_HOST in .env). Use redis-cli with that"
    if part == "redis" or '"POSTGRES_HOST":"postgres"' in descriptions:
        return f"{part} of stack {stack} is not deployed. Type:  {UP}"
    if '"POSTGRES_HOST":' in descriptions or '"RMQCLUSTER_DATABASE_URL_FILE":' in descriptions:
        settings = "POSTGRES_HOST or RMQCLUSTER_DATABASE_URL in .env"
        return f"stack {stack} uses an external PostgreSQL ({settings}). Use psql with that"
    return f"stack {stack} runs no PostgreSQL. For one, set POSTGRES=yes in .env, then type:  {UP}"


def history_text(engine: Engine, stack: str, name: str) -> str:
    """Return a service's image, and a line for each of its last tasks, with any error."""
    services = engine.services(stack)
    nodes = engine.nodes()
    if name not in services:
        return f"{name}: not deployed"
    tasks = engine.tasks(services[name].id)[:TASKS_SHOWN]
    return "\n".join([f"{name}  {services[name].image}", *(f"  {task_words(task, nodes)}" for task in tasks)])


def task_words(task: SwarmTask, nodes: Sequence[Node]) -> str:
    """Describe a task, as in `running on manager1 since 03:11:20Z` or `failed on manager1 at 03:11:17Z: …`."""
    node = next((candidate for candidate in nodes if candidate.id == task.node_id), None)
    host = node.name if node is not None else "no host"
    if node is not None and not node.is_up and task.state == "running":
        return f"unreachable: {host}, where it ran, is {node.state}"
    detail = f": {task.words}" if task.state not in ("running", "complete") and task.words else ""
    return f"{task.state} on {host} {'at' if task.is_over else 'since'} {_utc(task.since)}{detail}"


def _utc(text: str) -> str:
    """Shorten one of Docker's timestamps to whole seconds, and leave out the date if it is today."""
    try:
        moment = datetime.fromisoformat(f"{text[:19]}+00:00")
    except ValueError:
        return text
    day = "" if moment.date() == datetime.now(UTC).date() else f"{moment:%Y-%m-%d} "
    return f"{day}{moment:%H:%M:%S}Z"


def consoles(engine: Engine, stack: str) -> list[str]:
    """Return the URL of each running broker's management UI, as in `rabbitmq1  http://10.0.0.11:15672/`."""
    urls = {name: f"http://{address}/" for name, address in published(engine, stack, CONSOLE)}
    urls |= {name: f"https://{address}/" for name, address in published(engine, stack, CONSOLE_PORTS.tls)}
    return [f"{name}  {url}" for name, url in sorted(urls.items())]


def pages(engine: Engine, stack: str) -> list[str]:
    """Return the URL of each published status page, as in `page of rabbitmq1  http://10.0.0.11:15680/`."""
    schemes = {name: "https" for name, service in engine.services(stack).items() if STAGE_LABEL in service.labels}
    return [f"page of {name}  {schemes.get(name, 'http')}://{place}/" for name, place in published(engine, stack, PAGE)]


def protocols(engine: Engine, stack: str) -> list[str]:
    """Return a line for each published listener of a plugin, as in `MQTT:  10.0.0.11:1883  10.0.0.12:1884`."""
    container_ports = {port for service in engine.services(stack).values() for port in service.ports}
    lines = []
    for plugin in HOST_PORTS:
        for port in (plugin.tls_port, plugin.plain_port):
            if port in container_ports and (addresses := dict(published(engine, stack, port))):
                lines.append(address_line(plugin, addresses.values(), is_tls=port == plugin.tls_port))
    return lines


def published(engine: Engine, stack: str, port: int) -> list[tuple[str, str]]:
    """Return the name and the `host:port` of each running broker that publishes this port of its container."""
    addresses = {node.id: node.reached_at for node in engine.nodes()}
    endpoints = []
    for name, service in sorted(engine.services(stack).items()):
        running = [task for task in engine.tasks(service.id) if task.runs]
        if service.labels.get(ROLE_LABEL) == BROKER_ROLE and port in service.ports and running:
            host = addresses.get(running[0].node_id, "127.0.0.1")
            endpoints.append((name, f"{host}:{service.ports[port]}"))
    return endpoints


def _exit_lines(engine: Engine, service: Service, tasks: Sequence[SwarmTask]) -> list[str]:
    """Return the report on a service with these tasks, or no line if it does not keep exiting.

    Its newest task does not show that: it is always about to start, or has only just started.
    """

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
