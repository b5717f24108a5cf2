"""What a running cluster holds and how it is configured, read through one broker by its cookie: no account is used."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.broker.argument_types import BINDINGS
from rmqcluster.broker.erlang import function, json_call
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.errors import CommandFailed

READ_SECONDS = 60.0
_EXPRESSION = json_call(function("node/existing_cluster"), BINDINGS, function("khepri/is_enabled"))


@dataclass(frozen=True, slots=True)
class ExistingNode:
    version: str
    directory: str  # of its data
    plugins: frozenset[str]  # those that were enabled by name
    settings: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class ExistingCluster:
    definitions: Mapping[str, Any]  # as RabbitMQ exports them, with password hashes
    queues: QueueReport
    nodes: Mapping[str, ExistingNode]  # the members that answered
    mirrored: frozenset[str]  # labels of the classic queues that have a mirror
    has_khepri: bool | None = None


def read_existing(ctl: Ctl) -> ExistingCluster:
    """Changes nothing. Raises CommandFailed."""
    answer, queues = ctl.read_json(_EXPRESSION, deadline_seconds=READ_SECONDS), ctl.replicas.queues()
    try:
        nodes = {
            name: ExistingNode(one["version"], one["directory"], frozenset(one["plugins"]), dict(one["settings"]))
            for name, one in answer["nodes"].items()
            if name in queues.members
        }
        mirrored = frozenset(f"{vhost} {name}" for vhost, name in answer["mirrored"])
        return ExistingCluster(dict(answer["definitions"]), queues, nodes, mirrored, answer["khepri"])
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"the broker described its cluster in an unknown form: {error!r}") from error
