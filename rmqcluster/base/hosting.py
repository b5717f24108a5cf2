"""What runs a cluster's members, and the commands with which that starts one, stops one or shows its log. Pure."""

from enum import Enum, auto

RELEASES = "/opt/rmqcluster-releases"  # where `up` installs rmqcluster on the hosts that it deploys


class Hosting(Enum):
    """What runs the members, as far as the reader of some advice is concerned."""

    UNKNOWN = auto()  # a member writes for readers that it does not know
    DEMO = auto()
    SWARM = auto()  # a stack that `up` has deployed
    SSH = auto()  # hosts that `up` has deployed, seen from their directory
    HOSTS = auto()
    COMPOSE = auto()
    STACK_FILE = auto()
    CONTAINERS = auto()  # Compose or a stack file, but it is unknown which

    @property
    def has_up(self) -> bool:
        """Whether `up`, `scale` and `logs` work."""
        return self in (Hosting.DEMO, Hosting.SWARM, Hosting.SSH)

    @property
    def is_docker(self) -> bool:
        return self in (Hosting.SWARM, Hosting.COMPOSE, Hosting.STACK_FILE, Hosting.CONTAINERS)


_JOURNAL = "sudo journalctl -u rmqcluster --lines 200"
_SYSTEMD = {action: f"ssh -t {{login}} sudo systemctl {action} rmqcluster" for action in ("start", "stop")}
_SCALE = "docker service scale {project}_{host}"
# Templates by action. In Docker, a member's service has the name of its host. `logs` is listed only where our own
# command does not work, and `start` only where nothing else starts a member.
SERVICE_COMMANDS: dict[Hosting, dict[str, str]] = {
    Hosting.UNKNOWN: {},
    Hosting.DEMO: {"stop": "{rmqcluster} kill {node}"},
    Hosting.SWARM: {"stop": f"{_SCALE}=0"},
    Hosting.SSH: {**_SYSTEMD, "start": "{rmqcluster} up"},  # the host may have been reinstalled
    Hosting.HOSTS: {**_SYSTEMD, "logs": f"ssh -t {{login}} {_JOURNAL}", "all logs": _JOURNAL},
    Hosting.COMPOSE: {
        "start": "docker compose -p {project} start {host}",
        "stop": "docker compose -p {project} stop {host}",
        "logs": "docker compose -p {project} logs --tail 200 {host}",
        "all logs": "docker compose -p {project} logs --tail 200",
    },
    Hosting.STACK_FILE: {
        "stop": f"{_SCALE}=0",
        "logs": "docker service logs --tail 200 {project}_{host}",
        "all logs": "docker stack services --quiet {project} | xargs -n 1 docker service logs --tail 200",
    },
    Hosting.CONTAINERS: {
        "logs": "docker logs --tail 200 $(docker ps --latest --quiet --filter name={host})",
        "all logs": "docker ps --quiet --filter name=rabbitmq | xargs -n 1 docker logs --tail 200",
    },
}
