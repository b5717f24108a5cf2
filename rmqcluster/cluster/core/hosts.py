"""Hosts of members. The stack gives RMQCLUSTER_HOST_ID as `NAME:ID`, since a name may change or be reused."""

import re
from enum import Enum, auto

_SWARM_ID = re.compile(r"[a-z0-9]{25}")
_NAMED = re.compile(rf"(?P<name>.+):(?P<id>{_SWARM_ID.pattern})")
_OF_DEMO = re.compile(r"demo-host[0-9]+")
_NODE_OF_STACK = re.compile(r"rabbit@rabbitmq[0-9]")
_NODE_OF_DEMO = re.compile(r"rmq[0-9]@localhost")
# Names the members in a one-shot container, which has no disk to learn them from. Without our prefix, since earlier
# releases refuse settings that they do not know.
MEMBERS_VARIABLE = "STACK_MEMBERS"
STACK_VARIABLE = "STACK_OPERATED"  # tells a command in a container the name of its stack, for its questions
COMMAND_VARIABLE = "STACK_COMMAND"  # and how the operator spells rmqcluster for that stack, for its advice
DEMO_DIRECTORY_VARIABLE, DEFAULT_DEMO_DIRECTORY = "DEMO_DIR", ".demo"


class ClusterKind(Enum):
    """What starts the members. Only advice depends on it."""

    DEMO = auto()
    SWARM = auto()
    HOSTS = auto()


def cluster_kind_of(*members: tuple[str, str | None], is_plain_container: bool = False) -> ClusterKind:
    """By each member's node name and host id, which the demo and the stack give a form of their own.

    A plain host's id is its name, which may look like the id in the demo or in a stack of an earlier release.
    A plain stack file gives the same ids as `up`, and its members are operated like those on plain hosts.
    """
    if is_plain_container:
        return ClusterKind.HOSTS
    for node, host_id in members:
        if not host_id:
            continue
        if _NAMED.fullmatch(host_id) or (_SWARM_ID.fullmatch(host_id) and _NODE_OF_STACK.fullmatch(node)):
            return ClusterKind.SWARM
        if _OF_DEMO.fullmatch(host_id) and _NODE_OF_DEMO.fullmatch(node):
            return ClusterKind.DEMO
    return ClusterKind.HOSTS


def is_same_host(one: str, other: str) -> bool:
    """Disks that an earlier release wrote have the id alone."""
    return _part(one, "id") == _part(other, "id")


def host_name(host_id: str) -> str:
    return _part(host_id, "name")


def _part(host_id: str, part: str) -> str:
    return found[part] if (found := _NAMED.fullmatch(host_id)) else host_id


def own_address(node: str, announced: str | None) -> str | None:
    """The announced port, if any, always at the host in the node's name: no password may go elsewhere."""
    port = (announced or "").rpartition(":")[2]
    return f"{node.partition('@')[2]}:{port}" if port.isascii() and port.isdecimal() else None
