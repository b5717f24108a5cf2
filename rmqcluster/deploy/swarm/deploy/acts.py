"""Removes a stack, or its volumes. The functions report each step; asking for confirmation is left to the caller."""

import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress

from rmqcluster.base.commands import DOWN
from rmqcluster.base.retry import Retry, changes
from rmqcluster.base.text import Say
from rmqcluster.deploy.swarm import host_job
from rmqcluster.deploy.swarm.deploy import database_host, drain
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import (
    MEMBERS,
    ROLE_LABEL,
    STACK_LABEL,
    WORKER_ROLE,
    InUse,
    Missing,
    Service,
    SwarmTask,
)
from rmqcluster.errors import CommandFailed

DOWN_SECONDS = 90.0  # well above the stop grace periods of the servers
IN_USE_SECONDS = 60.0  # containers of a stack that was just removed may still be stopping
VOLUMES_SECONDS = 120.0
POLL_SECONDS = 1.0
MARGIN_SECONDS = 2.0  # a task may be killed and gone between two polls


def is_there(engine: Engine, stack: str) -> bool:
    """Tell whether any service, network, secret or config of the stack exists. Volumes do not count."""
    return any(list_of(stack) for list_of in (engine.services, engine.networks, engine.secrets, engine.configs))


def down(engine: Engine, stack: str, say: Say) -> None:
    """Remove the stack's services, networks, configs and secrets, but keep its volumes.

    The workers stop first, and their running tasks get only a few seconds to finish. Then all other services, including
    the brokers, stop together. A network to which other services or containers are attached is kept. Raises
    CommandFailed if containers or networks do not go away in time.
    """
    services = engine.services(stack)
    kept_networks = {network: names for network in engine.networks(stack) if (names := engine.guests(network, stack))}
    guests = sorted({name for names in kept_networks.values() for name in names})
    if guests:
        say(f"the network stays: {', '.join(guests)} still attached. To remove it, detach them, then type {DOWN} again")
    if services:
        say(f"stopping {', '.join(sorted(services))}")
    worker_ids = [service.id for service in services.values() if service.labels.get(ROLE_LABEL) == WORKER_ROLE]
    _remove(engine, worker_ids)
    drain.cut_short(engine, stack, say)
    other_ids = [service.id for service in services.values() if service.id not in worker_ids]
    limits = StopLimits(engine, services, say)
    _remove(engine, [*other_ids, *containers.one_shots(engine, stack)])
    _say_lost(engine, stack, say)
    _await_gone(lambda: _containers_left(engine, stack, limits), "containers", stack, say, limits.longest_seconds)
    _await_gone(lambda: _remove_networks(engine, stack, kept_networks), "networks", stack, say)
    engine.remove_configs(list(engine.configs(stack).values()))
    engine.remove_secrets(list(engine.secrets(stack).values()))


def _remove(engine: Engine, service_ids: Iterable[str]) -> None:
    for service_id in service_ids:
        with suppress(Missing):
            engine.remove_service(service_id)


def _lost_hosts(engine: Engine) -> dict[str, str]:
    """Return the names of the hosts that are down, by node id. Swarm does not know the state of their containers."""
    return {node.id: node.name for node in engine.nodes() if node.state == "down"}


def _containers_left(engine: Engine, stack: str, limits: "StopLimits") -> int:
    """Count the stack's containers that still run, on hosts that are not down, and report overdue members."""
    lost = _lost_hosts(engine)
    tasks = [task for task in engine.tasks_left(stack) if task.node_id not in lost]
    limits.report_overdue(tasks)
    return len(tasks)


def _say_lost(engine: Engine, stack: str, say: Say) -> None:
    """Name each host that is down, and may still have containers of the stack."""
    lost = _lost_hosts(engine)
    for name in sorted({lost[task.node_id] for task in engine.tasks_left(stack) if task.node_id in lost}):
        say(f"{name} is down and not waited for: its containers are stopped when that host is back")


def _remove_networks(engine: Engine, stack: str, kept: Collection[str]) -> int:
    """Try to remove the stack's networks except those in `kept`, and return how many there were before the attempt.

    A network stays in use until shortly after its last container on any host is gone.
    """
    networks = [network for network in engine.networks(stack) if network not in kept]
    for network in networks:
        with suppress(InUse, Missing):
            engine.remove_network(network)
    return len(networks)


def _await_gone(count_remaining: Callable[[], int], kind: str, stack: str, say: Say, grace_seconds: float = 0) -> None:
    """Poll until `count_remaining` returns 0. Raises CommandFailed after DOWN_SECONDS plus `grace_seconds`."""
    seconds = DOWN_SECONDS + grace_seconds
    say_once = changes(say)
    remaining = Retry(seconds, POLL_SECONDS).until_gone(
        count_remaining, lambda _: say_once(f"waiting until the {kind} are gone")
    )
    if remaining:
        raise CommandFailed(
            f"{kind} of {stack} that remain after {seconds:g} s: {remaining}. A host that is down? "
            "(docker node ls) Something attached to the network? (docker network inspect) Then try again",
            timed_out=True,
        )


def hosts_with_volumes(engine: Engine, stack: str, image: str) -> list[str]:
    """Return the hosts on which a job in `image` finds a volume of the stack. One that cannot run it is left out."""
    argv = host_job.command(host_job.find_labelled_volume, f"{STACK_LABEL}={stack}")
    outcomes = containers.on_hosts(engine, stack, image, argv, containers.START_SECONDS)
    return sorted(node.name for node in engine.nodes() if node.id in outcomes and outcomes[node.id].code == 0)


def remove_volumes(engine: Engine, stack: str, image: str, say: Say) -> bool:
    """Remove the stack's volumes on all hosts, by a job that runs in `image`, and return True if none is left.

    For each host that could not be reached or failed, it prints the command for removing them by hand.
    """
    argv = host_job.command(host_job.remove_volumes, f"{STACK_LABEL}={stack}")
    outcomes = Retry(IN_USE_SECONDS, POLL_SECONDS).until(
        lambda: containers.on_hosts(engine, stack, image, argv, VOLUMES_SECONDS),
        lambda by_node: all(outcome.code != host_job.IN_USE for outcome in by_node.values()),
    )
    remove_command = f"docker volume ls -q --filter label={STACK_LABEL}={stack} | xargs -r docker volume rm"
    all_removed = True
    for node in engine.nodes():
        outcome = outcomes.get(node.id)
        if outcome is not None and outcome.code == 0:
            say(f"  {node.name}: no volume of {stack} is left")
            if database_host.label(stack) in node.labels:
                engine.label_node(node.id, {database_host.label(stack): None})
            continue
        all_removed = False
        trouble = "unreachable" if outcome is None else f"not all could be removed ({outcome.err})"
        engine_check = f"docker info | grep 'NodeID: {node.id}'"
        say(f"  {node.name}: {trouble}. Type there:  {engine_check} && {remove_command}")
    if not all_removed:
        say("  If that prints nothing, it has reached another engine: set DOCKER_HOST to that of the Swarm node")
    return all_removed


class StopLimits:
    """Notices the members that Swarm kills. Create it just before their services are removed.

    Swarm forgets a removed task together with its exit code, so the evidence is a task that uses up its grace period.
    """

    def __init__(self, engine: Engine, services: Mapping[str, Service], say: Say) -> None:
        self._say = say
        self._limits = {
            task.id: (name, seconds)
            for name, service in services.items()
            if name in MEMBERS and (seconds := _grace_seconds(service))
            for task in engine.tasks(service.id)
        }
        self._began_at = time.monotonic()
        self.longest_seconds = max((seconds for _, seconds in self._limits.values()), default=0.0)

    def report_overdue(self, running_tasks: Iterable[SwarmTask]) -> None:
        """Name each member once that has come to the end of its time."""
        for task_id in sorted(self._limits.keys() & {task.id for task in running_tasks}):
            name, seconds = self._limits[task_id]
            if time.monotonic() - self._began_at >= seconds - MARGIN_SECONDS:
                del self._limits[task_id]
                self._say(
                    f"{name} has not shut down yet, and Swarm kills it after {seconds:g} s, which makes its next boot "
                    "slower. To give it more time, raise stop_grace_period in compose.yml"
                )


def _grace_seconds(service: Service) -> float:
    """Return the time between SIGTERM and SIGKILL that the service asks for, or 0 if it names none."""
    container = service.spec.get("TaskTemplate", {}).get("ContainerSpec", {})
    return float(container.get("StopGracePeriod", 0)) / 1e9
