"""Reads the definitions, queues and settings of a running cluster, so that rmqcluster can adopt it.

Everything is read through one broker with the Erlang cookie, so no account is needed.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.errors import CommandFailed

READ_SECONDS = 60.0
_EXPRESSION = Modules("rmqcluster_adoption").call("read")


@dataclass(frozen=True, slots=True)
class ExistingNode:
    """The installation and configuration of one member."""

    version: str
    directory: str  # its data directory
    plugins: frozenset[str]  # those that were enabled explicitly, without their dependencies
    settings: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class ExistingCluster:
    definitions: Mapping[str, Any]  # as RabbitMQ exports them, with password hashes
    queues: QueueReport
    nodes: Mapping[str, ExistingNode]  # the members that answered
    mirrored: frozenset[str]  # labels of the classic queues that have a mirror
    has_khepri: bool | None = None  # None if unknown


def read_existing(ctl: Ctl) -> ExistingCluster:
    """Read the cluster that the broker of `ctl` belongs to, without changing anything. Raises CommandFailed."""
    answer = ctl.read_json(_EXPRESSION, deadline_seconds=READ_SECONDS)
    queues = ctl.replicas.queues()
    try:
        nodes = {
            name: ExistingNode(node["version"], node["directory"], frozenset(node["plugins"]), dict(node["settings"]))
            for name, node in answer["nodes"].items()
            if name in queues.members
        }
        mirrored = frozenset(f"{vhost} {name}" for vhost, name in answer["mirrored"])
        return ExistingCluster(dict(answer["definitions"]), queues, nodes, mirrored, answer["khepri"])
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"the broker described its cluster in an unknown form: {error!r}") from error
