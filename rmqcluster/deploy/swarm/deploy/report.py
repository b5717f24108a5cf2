"""Swarm's view of the stack: where each service runs, since when, or why not; and hosts that are not ready."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime

from rmqcluster.base.commands import BUILD_UP, UP
from rmqcluster.broker.conf.plugin_listeners import address_line
from rmqcluster.deploy.swarm.compose.stack_label import RENDERED_LABEL
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.engine.service_progress import on_ready_hosts
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, PROXY, ROLE_LABEL, EngineUnavailable, Node, Service, SwarmTask
from rmqcluster.deploy.swarm.project.ports import CONSOLE_PORTS
from rmqcluster.deploy.swarm.project.protocol_wiring import HOST_PORTS
from rmqcluster.deploy.swarm.project.proxy_wiring import LISTENER_LABEL
from rmqcluster.deploy.swarm.project.tls_stages import STAGE_LABEL

TASKS_SHOWN = 5
CONSOLE, PAGE = CONSOLE_PORTS.plain, 15681


def services_text(engine: Engine, stack: str) -> str:
    """A line for each service, and one for each host that is not ready. Raises EngineUnavailable."""
    nodes = engine.nodes()
    services = engine.services(stack)
    if not services:
        return f"stack {stack} is not deployed. Type:  {UP}"
    lines = []
    for name, service in sorted(services.items()):
        tasks = engine.tasks(service.id)
        words = task_words(tasks[0], nodes) if tasks else "no task: Swarm has not placed it yet"
        everywhere = on_ready_hosts(tasks, nodes) if service.is_proxy else []
        lines += [f"{name:<10} {task_words(task, nodes)}" for task in everywhere]
        if not everywhere:
            lines.append(f"{name:<10} {words if service.replicas else 'scaled to 0 replicas'}")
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
    return "\n".join(lines)


def schedulers_and_workers(engine: Engine, stack: str) -> list[str]:
    """Their lines of the health report: the brokers, which write the rest, do not know them."""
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
    """List `host:port` of each proxy that runs, by the name of the listener."""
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
    """As `services_text`, also while Swarm has no leader."""
    try:
        return services_text(engine, stack)
    except EngineUnavailable as error:
        return f"Swarm's view is unreachable: {error}"


def why_absent(stack: str, part: str, services: Mapping[str, Service]) -> str:
    """For a running stack without its `redis`, `postgres` or `scheduler`: what it has instead, and what to do."""
    described = "".join(one.labels.get(RENDERED_LABEL, "") for one in services.values())
    if part == "scheduler":
        return f"stack {stack} runs no schedulers. Set TASKS=1 in .env, remove any POSTGRES=no, then type:  {BUILD_UP}"
    if part == "redis" and '"REDIS_HOST":"redis"' not in described:
        return f"stack {stack} uses an external Redis (REDIS_URL or REDIS_HOST in .env). Use redis-cli with that"
    if part == "redis" or '"POSTGRES_HOST":"postgres"' in described:
        return f"{part} of stack {stack} is not deployed. Type:  {UP}"
    if '"POSTGRES_HOST":' in described or '"RMQCLUSTER_DATABASE_URL_FILE":' in described:
        settings = "POSTGRES_HOST or RMQCLUSTER_DATABASE_URL in .env"
        return f"stack {stack} uses an external PostgreSQL ({settings}). Use psql with that"
    return f"stack {stack} runs no PostgreSQL. For one, set POSTGRES=yes in .env, then type:  {UP}"


def history_text(engine: Engine, stack: str, name: str) -> str:
    """The last tasks of one service with their errors."""
    services, nodes = engine.services(stack), engine.nodes()
    if name not in services:
        return f"{name}: not deployed"
    tasks = engine.tasks(services[name].id)[:TASKS_SHOWN]
    return "\n".join([f"{name}  {services[name].image}", *(f"  {task_words(task, nodes)}" for task in tasks)])


def task_words(task: SwarmTask, nodes: Sequence[Node]) -> str:
    """`running on manager1 since 03:11:20Z`, `failed on manager1 at 03:11:17Z: …`."""
    node = next((one for one in nodes if one.id == task.node_id), None)
    host = node.name if node is not None else "no host"
    if node is not None and not node.is_up and task.state == "running":
        return f"unreachable: {host}, where it ran, is {node.state}"
    words = f": {task.words}" if task.state not in ("running", "complete") and task.words else ""
    return f"{task.state} on {host} {'at' if task.is_over else 'since'} {_utc(task.since)}{words}"


def _utc(text: str) -> str:
    """Docker's time with nanoseconds, made readable."""
    try:
        at = datetime.fromisoformat(f"{text[:19]}+00:00")
    except ValueError:
        return text
    day = "" if at.date() == datetime.now(UTC).date() else f"{at:%Y-%m-%d} "
    return f"{day}{at:%H:%M:%S}Z"


def consoles(engine: Engine, stack: str) -> list[str]:
    """`rabbitmq1  http://10.0.0.11:15672/` for each broker: on the host where it runs."""
    found = {name: f"http://{place}/" for name, place in published(engine, stack, CONSOLE)}
    found |= {name: f"https://{place}/" for name, place in published(engine, stack, CONSOLE_PORTS.tls)}
    return [f"{name}  {url}" for name, url in sorted(found.items())]


def pages(engine: Engine, stack: str) -> list[str]:
    """`page of rabbitmq1  http://10.0.0.11:15680/` for each broker whose status page is published."""
    schemes = {name: "https" for name, one in engine.services(stack).items() if STAGE_LABEL in one.labels}
    return [f"page of {name}  {schemes.get(name, 'http')}://{place}/" for name, place in published(engine, stack, PAGE)]


def protocols(engine: Engine, stack: str) -> list[str]:
    """`MQTT:  10.0.0.11:1883  10.0.0.12:1884` for each published listener of a protocol's plugin."""
    targets = {port for service in engine.services(stack).values() for port in service.ports}
    lines = []
    for plugin in HOST_PORTS:
        for port in (plugin.tls_port, plugin.plain_port):
            if port in targets and (places := dict(published(engine, stack, port))):
                lines.append(address_line(plugin, places.values(), is_tls=port == plugin.tls_port))
    return lines


def published(engine: Engine, stack: str, port: int) -> list[tuple[str, str]]:
    """Each broker that publishes this port of its own, with `host:port` where it runs."""
    addresses, lines = {node.id: node.reached_at for node in engine.nodes()}, []
    for name, service in sorted(engine.services(stack).items()):
        running = [task for task in engine.tasks(service.id) if task.runs]
        if service.labels.get(ROLE_LABEL) == BROKER_ROLE and port in service.ports and running:
            host = addresses.get(running[0].node_id, "127.0.0.1")
            lines.append((name, f"{host}:{service.ports[port]}"))
    return lines
