"""Docker's answers as records: nodes, services, tasks, images; and the errors of the engine."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from rmqcluster.deploy.rollout.model import SIZES as SIZES
from rmqcluster.errors import PlatformUnavailable

STACK_LABEL = "com.docker.stack.namespace"  # by docker stack deploy
SERVICE_LABEL = "com.docker.swarm.service.name"  # by Swarm, on containers
IMAGE_LABEL = "com.docker.stack.image"  # by docker stack deploy
ROLE_LABEL = "rmqcluster.role"  # in compose.yml
ONE_SHOT_LABEL = "rmqcluster.one-shot"
BROKER_ROLE, REDIS_ROLE, POSTGRES_ROLE = "broker", "redis", "postgres"
SCHEDULER_ROLE, WORKER_ROLE = "scheduler", "worker"
PROXY_ROLE = "proxy"
PROXY = "rabbitmq-proxy"  # its service
STREAM_PORT = 5552
DEFAULT_SIZE = 3
MEMBERS = tuple(f"rabbitmq{number}" for number in range(1, max(SIZES) + 1))  # every name that a broker can have
BROKERS = MEMBERS[:DEFAULT_SIZE]  # those of a stack of the default size
SOCKET = "/var/run/docker.sock"  # where an engine usually listens; on a host with two, it may be the other one


def member_number(name: str) -> int:
    """4 for `rabbitmq4`."""
    return MEMBERS.index(name) + 1


class EngineUnavailable(PlatformUnavailable):
    """The engine did not give a usable answer."""


class Missing(EngineUnavailable):
    """The engine knows nothing by that name."""


class InUse(EngineUnavailable):
    """It is still in use."""


@dataclass(frozen=True, slots=True)
class Node:
    id: str
    name: str
    is_manager: bool
    state: str  # Swarm's word: ready, down, unknown, disconnected
    takes_tasks: bool  # neither drained nor paused
    address: str
    labels: Mapping[str, str] = field(default_factory=dict)

    @property
    def reached_at(self) -> str:
        """Its address as seen from this host: a single-node Swarm may not know it."""
        return self.address if self.address not in ("", "0.0.0.0") else "127.0.0.1"  # noqa: S104 - compared, not bound

    @property
    def is_up(self) -> bool:
        return self.state == "ready"

    @property
    def is_ready(self) -> bool:
        return self.is_up and self.takes_tasks


@dataclass(frozen=True, slots=True)
class Service:
    id: str
    name: str  # without the stack's
    image: str
    version: int
    labels: Mapping[str, str]
    update: str  # Swarm's word for the last update: completed, paused, updating, …; "" when there was none
    update_words: str
    template: str  # its tasks' description and ports, placement apart: a task made from a different one is replaced
    constraints: tuple[str, ...] = ()
    ports: Mapping[int, int] = field(default_factory=dict)  # in the container -> on its host
    replicas: int = 1
    previous_labels: Mapping[str, str] = field(default_factory=dict)  # before its last update
    spec: Mapping[str, Any] = field(default_factory=dict, compare=False, repr=False)  # as Docker's API has it

    @property
    def is_proxy(self) -> bool:
        return self.labels.get(ROLE_LABEL) == PROXY_ROLE


@dataclass(frozen=True, slots=True)
class SwarmTask:
    """One container that Swarm wants or wanted; `container` is empty until it exists."""

    id: str
    node_id: str
    wanted: str
    state: str
    words: str
    container: str
    since: str  # when it entered this state
    changed: str = ""  # when Swarm last changed anything about it
    image: str = ""
    drain_seconds: float | None = None  # of a worker that is given time to drain
    secrets: tuple[tuple[str, str], ...] = ()  # the file of each in the container, and its name in Swarm
    exit_code: int | None = None

    @property
    def is_unwanted(self) -> bool:
        return self.wanted in ("shutdown", "remove")

    @property
    def runs(self) -> bool:
        return self.wanted == "running" and self.state == "running"

    @property
    def is_over(self) -> bool:
        return self.state in ("complete", "failed", "rejected", "shutdown", "orphaned", "remove")

    @property
    def has_failed(self) -> bool:
        return self.state in ("failed", "rejected", "orphaned")


@dataclass(frozen=True, slots=True)
class Image:
    """`digests` are the names under which a registry has it: `name@sha256:…`."""

    id: str
    digests: tuple[str, ...] = ()
