"""Finds out, on a manager, whether the stack's overlay network carries packets between its hosts.

A quick check runs in a container on this host. Only if that raises a doubt, a job measures from every host. Its results
return through Swarm's own port, so they arrive across a broken overlay, and prove that each host is alive.
"""

import math
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from rmqcluster.base.commands import UP, Here
from rmqcluster.base.config import table
from rmqcluster.base.retry import Retry
from rmqcluster.base.steps import split_steps, step_lines
from rmqcluster.cluster.core.links import REDIS as REDIS_NODE
from rmqcluster.cluster.core.overlay import DATA_PORT, FailedProbe, Overlay, OverlayEnd, Underlay, concluded
from rmqcluster.cluster.status.overlay import described
from rmqcluster.cluster.store.overlay_reports import decode_failures
from rmqcluster.deploy.swarm import overlay_probe
from rmqcluster.deploy.swarm.deploy.inside import REDIS, Inside
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import MEMBERS, EngineUnavailable, Service, SwarmTask
from rmqcluster.deploy.swarm.project.ports import REDIS_PORTS
from rmqcluster.errors import ExitCode, NotRunning

CHECK_SECONDS = 20.0
JOB_SECONDS = 40.0
RETURN_SECONDS = 25.0
ATTEMPTS = 3
FIRST_START_SECONDS = 15.0
GUARD_SECONDS = 10.0  # between two examinations during a rollout


@dataclass(frozen=True, slots=True)
class Waiting:
    """How long the caller of an examination can wait, and how it is told what takes the time."""

    ends_at: float = math.inf  # in monotonic seconds
    say: Callable[[str], object] = lambda _: None

    def seconds_left(self, at_most: float = math.inf) -> float:
        return max(0.0, min(at_most, self.ends_at - time.monotonic()))


PATIENTLY = Waiting()


def examine(inside: Inside, waiting: Waiting = PATIENTLY) -> Overlay | None:
    """Return the state of the overlay, or None if the stack runs on one host or the state is unknown.

    It is unknown if Swarm or a host does not answer, a container is replaced meanwhile, or the time is up.
    """
    engine = inside.engine
    with suppress(EngineUnavailable):
        if sum(node.is_up for node in engine.nodes()) < 2:
            return None
        services = engine.services(inside.stack)
        members = [services[name] for name in MEMBERS if name in services]
        # A new member that cannot reach Redis exits every two minutes, and its host cannot be probed until it is back.
        for _ in range(ATTEMPTS):
            Retry(waiting.seconds_left(RETURN_SECONDS), containers.POLL_SECONDS).until_gone(
                lambda: _is_any_returning(engine, members),
                lambda _: waiting.say("a member has given up on Redis or its peers; waiting for its next container"),
            )
            ends = _running_ends(engine, services)
            state = _examine_ends(inside, ends, services, waiting)
            exited = {task.id for member in members for task in engine.tasks(member.id) if _has_given_up(task)}
            if exited.isdisjoint(end.task_id for end in ends):
                return state
    return None


def _has_given_up(task: SwarmTask) -> bool:
    return task.exit_code == ExitCode.UNREACHABLE


def _is_any_returning(engine: Engine, members: Sequence[Service]) -> bool:
    """Tell whether Swarm is replacing a member that has given up waiting for Redis or its peers."""
    last_tasks = (engine.tasks(member.id)[:2] for member in members)
    return any(any(map(_has_given_up, tasks)) and not tasks[0].runs for tasks in last_tasks)


def _examine_ends(
    inside: Inside, ends: Sequence[OverlayEnd], services: Mapping[str, Service], waiting: Waiting
) -> Overlay | None:
    seconds = waiting.seconds_left(CHECK_SECONDS)
    if not seconds or len({end.host_id for end in ends}) < 2:
        return None
    with suppress(EngineUnavailable):
        check = inside.member(*_command(overlay_probe.CHECK, ends, services), seconds=seconds)
        if check.code == overlay_probe.DOUBTFUL:
            waiting.say("a probe across the overlay network has failed; measuring from every host")
            return _measure(inside, ends, services, waiting.seconds_left(JOB_SECONDS))
        return None if check.code else Overlay(_members(ends))
    return None


def _running_ends(engine: Engine, services: Mapping[str, Service]) -> list[OverlayEnd]:
    """Return the members, and then Redis, as far as they run on hosts that are up."""
    hosts = {node.id: node.name for node in engine.nodes() if node.is_up}
    return [
        OverlayEnd(name, REDIS_NODE if name == REDIS else f"rabbit@{name}", task.node_id, hosts[task.node_id], task.id)
        for name in (*MEMBERS, REDIS)
        if name in services
        for task in engine.tasks(services[name].id)[:1]
        if task.runs and task.node_id in hosts
    ]


def _members(ends: Sequence[OverlayEnd]) -> frozenset[str]:
    return frozenset(end.node for end in ends if end.service != REDIS)


def _command(mode: str, ends: Sequence[OverlayEnd], services: Mapping[str, Service]) -> list[str]:
    addresses = [f"{end.service}:{_port(services[end.service])}" for end in ends]
    return ["python3", "-m", overlay_probe.__name__, mode, *addresses]


def _port(service: Service) -> str:
    """Return the port that takes the service's large probes: that of Redis, or of a member's supervisor."""
    container = service.spec.get("TaskTemplate", {}).get("ContainerSpec", {})
    if service.name == REDIS:
        return str(REDIS_PORTS.tls if "--tls-port" in (container.get("Args") or ()) else REDIS_PORTS.plain)
    variables = dict(line.partition("=")[::2] for line in container.get("Env") or ())
    return str(variables.get(table.HTTP_PORT.name) or table.HTTP_PORT.default)


def _measure(
    inside: Inside, ends: Sequence[OverlayEnd], services: Mapping[str, Service], seconds: float
) -> Overlay | None:
    """Probe one end on each host from all these hosts. Raises EngineUnavailable."""
    engine = inside.engine
    by_host: dict[str, OverlayEnd] = {}
    for end in ends:
        by_host.setdefault(end.host_id, end)
    targets = list(by_host.values())
    member = services[ends[0].service]
    networks = [network["Target"] for network in member.spec["TaskTemplate"].get("Networks") or ()]
    argv = _command(overlay_probe.MEASURE, targets, services)
    lines = containers.lines_from_networks(engine, inside.stack, member.image, argv, set(by_host), networks, seconds)
    failures: dict[str, Sequence[FailedProbe]] = {}
    for line in lines:
        with suppress(ValueError):  # the error of a host that could not probe
            host_id, failed_probes = decode_failures(line)
            failures[host_id] = failed_probes
    if not failures or not set(targets) <= set(_running_ends(engine, services)):
        return None
    # A container that its own host does not reach either is stopping, which Swarm may not show yet.
    alive = [end for end in targets if all(probe.service != end.service for probe in failures.get(end.host_id, ()))]
    return concluded(_members(ends), alive, failures, _underlay(engine, networks))


def _underlay(engine: Engine, networks: Sequence[str]) -> Underlay:
    with docker_errors():
        data_port = int(engine.api.inspect_swarm().get("DataPathPort") or DATA_PORT)
        options = [engine.api.inspect_network(network).get("Options") or {} for network in networks]
    is_encrypted = any("encrypted" in network_options for network_options in options)
    return Underlay(data_port, is_encrypted, any(":" in node.address for node in engine.nodes()))


class OverlayGuard:
    """Ends a rollout that waits in vain because the overlay is broken."""

    def __init__(self, inside: Inside, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._inside = inside
        self._monotonic = monotonic
        self._examined_at = -math.inf
        self._is_first_check = True

    def check(self) -> None:
        """Examine the overlay if that is due. Raises NotRunning if it is broken."""
        if self._is_first_check:
            self._is_first_check = False
            _await_first_containers(self._inside)
        if self._monotonic() - self._examined_at < GUARD_SECONDS or _is_any_starting(self._inside):
            return
        # A one-shot container must not outlive this, because it holds secrets that the rollout may remove.
        with Inside(self._inside.engine, self._inside.stack) as inside:
            overlay = examine(inside)
        self._examined_at = self._monotonic()
        if overlay is not None and overlay.faults:
            notes = list(described(overlay, Here.shell))
            advice = step_lines("DO   ", split_steps(note.do for note in notes))
            ending = f"The services stay deployed. Once the network is repaired, `{UP}` continues"
            raise NotRunning("\n".join([*(note.reason for note in notes), *advice, ending]))


def _await_first_containers(inside: Inside) -> None:
    """Wait briefly for the containers of new members, because a rollout's next turns are slow while brokers boot."""
    engine = inside.engine

    def is_first_start(member: Service) -> bool:
        tasks = engine.tasks(member.id)
        return len(tasks) == 1 and tasks[0].state == "starting"

    with suppress(EngineUnavailable):
        if len(engine.nodes()) > 1:
            members = [service for name, service in engine.services(inside.stack).items() if name in MEMBERS]
            Retry(FIRST_START_SECONDS, containers.POLL_SECONDS).until_gone(lambda: any(map(is_first_start, members)))


def _is_any_starting(inside: Inside) -> bool:
    """Tell whether a member's container is about to run. Without its host, the wrong hosts might be blamed."""
    with suppress(EngineUnavailable):
        members = [service for name, service in inside.engine.services(inside.stack).items() if name in MEMBERS]
        return any(not task.runs for service in members for task in inside.engine.tasks(service.id)[:1])
    return False
