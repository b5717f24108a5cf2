"""Records for what Docker reports (nodes, services, tasks and images), its errors, and the stack's fixed names.

In this file, a *node* is a host of the Swarm, and a *task* is one container of a Swarm service.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from rmqcluster.deploy.rollout.model import SIZES as SIZES
from rmqcluster.errors import PlatformUnavailable

STACK_LABEL = "com.docker.stack.namespace"  # set by docker stack deploy
SERVICE_LABEL = "com.docker.swarm.service.name"  # set by Swarm, on containers
IMAGE_LABEL = "com.docker.stack.image"  # set by docker stack deploy
ROLE_LABEL = "rmqcluster.role"  # set in compose.yml; its value is one of the roles below
ONE_SHOT_LABEL = "rmqcluster.one-shot"  # marks a temporary service that a command has started
BROKER_ROLE = "broker"
REDIS_ROLE = "redis"
POSTGRES_ROLE = "postgres"
SCHEDULER_ROLE = "scheduler"
WORKER_ROLE = "worker"
PROXY_ROLE = "proxy"
BACKUP_ROLE = "backup"
GLOBAL_ROLES = (PROXY_ROLE, BACKUP_ROLE)
PROXY = "rabbitmq-proxy"  # the name of the proxy's service
BACKUP = "rabbitmq-backup"  # the name of the backup service
ON_NODE = "node.id == "  # begins the constraint that ties a service to one host
STREAM_PORT = 5552
DEFAULT_SIZE = 3
MEMBERS = tuple(f"rabbitmq{number}" for number in range(1, max(SIZES) + 1))  # every name that a broker can have
BROKERS = MEMBERS[:DEFAULT_SIZE]  # the members of a stack of the default size
# This is where an engine usually listens. On a host with two engines, it may not be the one in the Swarm.
SOCKET = "/var/run/docker.sock"


def member_number(name: str) -> int:
    """Return the number of a member, such as 4 for `rabbitmq4`."""
    return MEMBERS.index(name) + 1


class EngineUnavailable(PlatformUnavailable):
    """The engine did not give a usable answer."""


class Missing(EngineUnavailable):
    """The engine knows nothing by that name."""


class InUse(EngineUnavailable):
    """The engine refuses to remove something, because it is still in use."""


@dataclass(frozen=True, slots=True)
class Node:
    """A host of the Swarm."""

    id: str
    name: str
    is_manager: bool
    state: str  # as Swarm reports it: ready, down, unknown or disconnected
    takes_tasks: bool  # neither drained nor paused
    address: str
    labels: Mapping[str, str] = field(default_factory=dict)
    memory_bytes: int | None = None
    system: str | None = None  # linux or windows

    @property
    def reached_at(self) -> str:
        """The address at which this host reaches the node.

        A Swarm of a single node may not know that node's address; the loopback address is used then.
        """
        return self.address if self.address not in ("", "0.0.0.0") else "127.0.0.1"  # noqa: S104 - compared, not bound

    @property
    def is_up(self) -> bool:
        return self.state == "ready"

    @property
    def is_ready(self) -> bool:
        """Whether the node is up, and Swarm may start tasks on it."""
        return self.is_up and self.takes_tasks


@dataclass(frozen=True, slots=True)
class Service:
    """A service of the stack, as Swarm has it now."""

    id: str
    name: str  # without the stack's name as a prefix
    image: str
    version: int
    labels: Mapping[str, str]
    update: str  # the state of its last update, such as completed, paused or updating; "" if there was none
    update_words: str  # Swarm's message about that update
    # A JSON pair: the task template (without its placement), and the ports. When this changes, Swarm replaces the
    # tasks.
    template: str
    constraints: tuple[str, ...] = ()
    ports: Mapping[int, int] = field(default_factory=dict)  # port in the container -> published port
    replicas: int = 1  # also 1 for a global service or a job, which has no such number
    previous_labels: Mapping[str, str] = field(default_factory=dict)  # its labels before its last update
    spec: Mapping[str, Any] = field(default_factory=dict, compare=False, repr=False)  # as Docker's API has it

    @property
    def is_proxy(self) -> bool:
        return self.labels.get(ROLE_LABEL) == PROXY_ROLE

    @property
    def is_on_each_host(self) -> bool:
        """Whether it is one of our global services, which run on every host that fulfils their placement."""
        return self.labels.get(ROLE_LABEL) in GLOBAL_ROLES


@dataclass(frozen=True, slots=True)
class NetworkGuest:
    """A service or a container that is attached to one of the stack's networks, but is not part of the stack."""

    name: str  # for a container on another host, its id
    host: str = ""  # where a container runs; "" for a service
    aliases: tuple[str, ...] = ()  # of a service; Swarm does not record those of a container

    def __str__(self) -> str:
        return f"{self.name} on {self.host}" if self.host else self.name


@dataclass(frozen=True, slots=True)
class SwarmTask:
    """One container that Swarm wants to run, or once wanted to."""

    id: str
    node_id: str
    wanted: str  # Swarm's desired state, such as running or shutdown
    state: str
    words: str  # Swarm's error or status message
    container: str  # the container's id; empty until it exists
    since: str  # when it entered this state
    changed: str = ""  # when Swarm last changed anything about it
    image: str = ""
    drain_seconds: float | None = None  # how long a worker may drain; None if it is given no time for that
    secrets: tuple[tuple[str, str], ...] = ()  # for each secret: its file in the container, its name in Swarm
    exit_code: int | None = None

    @property
    def is_unwanted(self) -> bool:
        """Whether Swarm has told the task to stop. It may still be running."""
        return self.wanted in ("shutdown", "remove")

    @property
    def runs(self) -> bool:
        """Whether the task is running, and Swarm has not told it to stop."""
        return self.wanted == "running" and self.state == "running"

    @property
    def is_over(self) -> bool:
        return self.state in ("complete", "failed", "rejected", "shutdown", "orphaned", "remove")

    @property
    def has_failed(self) -> bool:
        return self.state in ("failed", "rejected", "orphaned")


@dataclass(frozen=True, slots=True)
class Image:
    """An image on this host. `digests` are the names under which registries have it, such as `name@sha256:…`."""

    id: str
    digests: tuple[str, ...] = ()
