"""Ties the stack's PostgreSQL to the host that has its data, because on any other it would start empty.

A member on a blank disk is held by its peers, but the database has none. So its service gets one more constraint, the
*tie*, which names that host's id and binds Swarm too. The host gets a label, which outlasts `down`.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.commands import UP, Command, DeployCommand, shell_word
from rmqcluster.deploy.relocation import copies
from rmqcluster.deploy.relocation.copies import DataCopy, Role
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import ON_NODE, Node, Service

HOST_LABEL = "rmqcluster.data-host"  # on the service: the host's name, which Swarm forgets with the node
ABANDON = DeployCommand("up --abandon-database")
RESTORE = Command("restore BACKUP --only tasks")


def label(stack: str) -> str:
    """Return the name of the label on the host that has this stack's database."""
    return f"rmqcluster.{stack}.postgres"


def labelled(stack: str, nodes: Sequence[Node]) -> set[str]:
    """Return the ids of the hosts with the label. There are two only if `record` was interrupted."""
    return {node.id for node in nodes if label(stack) in node.labels}


def record(engine: Engine, stack: str, host: Node) -> None:
    """Give the label to this host, and then take it from any other."""
    before = labelled(stack, engine.nodes())
    if host.id not in before:
        engine.label_node(host.id, {label(stack): "true"})
    for node_id in before - {host.id}:
        engine.label_node(node_id, {label(stack): None})


def tied_to(service: Service) -> set[str]:
    """Return the id of the host to which the service is tied, if there is one."""
    return {constraint.removeprefix(ON_NODE) for constraint in service.constraints if constraint.startswith(ON_NODE)}


def tied(service: Mapping[str, Any], host: Node) -> dict[str, Any]:
    """Return a service of a stack file with the tie to this host."""
    placement = service["deploy"].get("placement", {})
    constraints = list(dict.fromkeys([*placement.get("constraints", ()), ON_NODE + host.id]))
    tie = {
        "placement": {**placement, "constraints": constraints},
        "labels": {**service["deploy"]["labels"], HOST_LABEL: host.name},
    }
    return {**service, "deploy": {**service["deploy"], **tie}}


@dataclass(frozen=True, slots=True)
class Loss:
    """A host that had the database, and that is down or has left the Swarm. Its `name` is empty if unknown."""

    name: str

    @classmethod
    def among(cls, hosts: Collection[str], nodes: Sequence[Node], service: Service | None) -> "Loss | None":
        """Return the loss of one of the hosts with these ids, or None if all are up."""
        lost = set(hosts) - {node.id for node in nodes if node.is_up}
        recorded_name = service.labels.get(HOST_LABEL, "") if service else ""
        return cls(next((node.name for node in nodes if node.id in lost), recorded_name)) if lost else None

    def __str__(self) -> str:
        return f"its data is on {self.name or 'another host'}, which is down or has left the Swarm"

    def refusal(self, target: Node) -> str:
        return (
            f"{self}, so it would start on {target.name} without it. Bring that host back. "
            f"If its disk is lost, type:  {ABANDON}  and then:  {RESTORE}"
        )

    def warning(self, target: Node) -> str:
        return f"{self}, and is abandoned. Once it runs on {target.name}, type:  {RESTORE}"


def holder(inspected: Mapping[str, DataCopy], preferred: Sequence[str]) -> str | None:
    """Return the host with the valid copy, or None. Of several databases, the first in `preferred` counts."""
    usable = [host for host, copy in inspected.items() if copy.role is Role.UNMARKED]
    if not usable:
        return copies.holder(inspected, "")
    return next((host for host in preferred if host in usable), usable[0])


def start_there_first(host: Node) -> str:
    """Return the refusal of a placement that leaves out the host with the data, while the service does not run."""
    return (
        f"its data is on {host.name}, and moves only once it has run there. Set "
        f"POSTGRES_PLACEMENT=node.hostname == {host.name} in .env, and type:  {UP}  "
        "Then change that line, and type it again"
    )


def takes_no_tasks(host: Node) -> str:
    """Return the refusal for data on a host that lives, but runs no job."""
    return (
        f"its data is on {host.name}, which takes no tasks. Until it has moved, type:  "
        f"docker node update --availability active {shell_word(host.name)}"
    )
