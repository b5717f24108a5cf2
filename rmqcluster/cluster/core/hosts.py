"""Interprets host ids, which identify the machine that a member runs on (RMQCLUSTER_HOST_ID).

A stack sets the id to `NAME:ID`, the Swarm node's host name and its id, because a name alone may change or be reused.
This module also names the environment variables that tell a command which cluster it acts on.
"""

import re
from collections.abc import Iterable
from enum import Enum, auto

_SWARM_ID = re.compile(r"[a-z0-9]{25}")
_NAMED = re.compile(rf"(?P<name>.+):(?P<id>{_SWARM_ID.pattern})")
_OF_DEMO = re.compile(r"demo-host[0-9]+")
_NODE_OF_STACK = re.compile(r"rabbit@rabbitmq[0-9]")
_NODE_OF_DEMO = re.compile(r"rmq([0-9])@localhost")
# This variable lists the members for a one-shot container, which has no disk to learn them from. It lacks the
# prefix RMQCLUSTER_, because earlier releases refuse settings that they do not know.
MEMBERS_VARIABLE = "STACK_MEMBERS"
STACK_VARIABLE = "STACK_OPERATED"  # tells a command in a container the name of its stack, for its questions
COMMAND_VARIABLE = "STACK_COMMAND"  # tells it how the operator calls rmqcluster for that stack, for its advice
DESTINATIONS_VARIABLE = "STACK_DESTINATIONS"  # tells it how the operator's ssh reaches each host: NAME=DESTINATION …
HOSTS_VARIABLE = "MEMBER_HOSTS"  # in a directory's `.env`: the hosts to which `up` deploys over ssh
DEMO_DIRECTORY_VARIABLE = "DEMO_DIR"
DEFAULT_DEMO_DIRECTORY = ".demo"


class ClusterKind(Enum):
    """The platform that starts the members. Only the advice for the operator depends on it."""

    DEMO = auto()
    SWARM = auto()
    HOSTS = auto()


def cluster_kind_of(*members: tuple[str, str | None], is_plain_container: bool = False) -> ClusterKind:
    """Infer the platform from pairs of node name and host id, which have a typical form in the demo and in a stack.

    The node name is checked too, because a plain host's id is its name, which may look like an id of the demo or of an
    earlier release's stack. A hand-deployed stack file gives the same ids as `up`, but its members are operated like
    those on plain hosts; the caller says so with `is_plain_container`.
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


def demo_number(node: str) -> str:
    """Return the number by which the demo's commands know this member, or "" if it has no name of the demo."""
    return match[1] if (match := _NODE_OF_DEMO.fullmatch(node)) else ""


def is_same_host(one: str, other: str) -> bool:
    """Tell whether two host ids mean the same machine.

    The name in `NAME:ID` is ignored, so an id also matches the bare `ID` that earlier releases wrote to disks.
    """
    return _part(one, "id") == _part(other, "id")


def host_name(host_id: str) -> str:
    """Return the name in a host id of the form `NAME:ID`, or the whole id if it has another form."""
    return _part(host_id, "name")


def _part(host_id: str, part: str) -> str:
    """Return the "name" or the "id" of `NAME:ID`. A host id of another form serves as both."""
    return match[part] if (match := _NAMED.fullmatch(host_id)) else host_id


def own_address(node: str, announced: str | None) -> str | None:
    """Return "HOST:PORT" with the host from the node's name and the `announced` port, or None without a valid port.

    The announced host is ignored, so that no password is ever sent to another machine.
    """
    port = (announced or "").rpartition(":")[2]
    return f"{node.partition('@')[2]}:{port}" if port.isascii() and port.isdecimal() else None


def are_on_several_hosts(announced_hosts: Iterable[str | None]) -> bool:
    """Tell whether members that announce these hosts are known to be on more than one."""
    hosts = list(filter(None, announced_hosts))
    return not all(is_same_host(hosts[0], host) for host in hosts)
