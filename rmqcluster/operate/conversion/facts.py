"""The facts that planning a conversion needs, the Erlang expression that collects them, and the parser of its
answer.

This module contacts no broker. The expression (`broker/erlang/conversion/rmqcluster_plan_facts.erl`) asks the queues
and channels directly. The management API would not do: it lags, may have no statistics, hides vhosts for which the
account has no permissions, and from RabbitMQ 4 on does not show global QoS.

The broker also matches the patterns of its own policies. It reads each list once for all vhosts, because RabbitMQ goes
through the whole list even to find the part of one vhost.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any

from rmqcluster.broker.definitions.conversion import CLASSIC, Row
from rmqcluster.broker.definitions.translation import OLDEST
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.queues.room import ALLOW_UNKNOWN_DISK
from rmqcluster.cluster.core.versions import is_older, series
from rmqcluster.errors import CommandFailed

DEADLINE_SECONDS = 120.0

_FACTS = Modules("rmqcluster_plan_facts")
_TYPES = {"rabbit_classic_queue": "classic", "rabbit_quorum_queue": "quorum", "rabbit_stream_queue": "stream"}


@dataclass(frozen=True, slots=True)
class VhostFacts:
    """The queues, policies, exchanges and bindings of one vhost.

    Rows have the form of a definitions file, with these additional keys:

    - A queue has "type" and "exclusive". Its "namesakes" are the queues of other vhosts that would have the same name
      in Raft. "is_shard" says that it belongs to the sharding plugin.
    - A queue that answered has "arguments", "messages" and "bytes". If it is classic, it also has "exclusive_consumer",
      "global_qos" and "cancels_on_failover", which describe its consumers.
    - A policy may have "names": the queues that its pattern matches.
    - An exchange has "alternate": the name of its alternate exchange.
    - A binding has "key", its routing key in base64, and "is_valid", which says whether it could be created again.
    """

    name: str
    queues: Sequence[Row] = ()
    policies: Sequence[Row] = ()
    operator_policies: Sequence[Row] = ()
    default: str | None = None  # the default queue type, if the vhost's metadata has one
    links: Sequence[str] = ()  # shovels and federation upstreams, such as "shovel NAME"
    exchanges: Sequence[Row] = ()
    bindings: Sequence[Row] = ()
    queue_limit: int | None = None  # the vhost's max-queues


@dataclass(frozen=True, slots=True)
class MemberFacts:
    """One member's version, free resources and relevant settings."""

    name: str
    version: str | None  # of RabbitMQ; None if the member does not answer
    disk_bytes: int | None = None  # how much more disk it can use before its disk alarm
    is_drained: bool = False
    queue_limit: int | None = None  # its cluster_queue_limit, which applies to declarations on this member
    is_strict: bool = False  # its configuration turns off the relaxed checks of redeclarations
    memory_bytes: int | None = None  # how much more memory it can use before its memory alarm
    memory_limit: int | None = None  # the bytes at which that alarm is raised
    chooses_types: bool = False  # it runs `erlang/queue_types/`, which adapts declarations and global QoS


@dataclass(frozen=True, slots=True)
class ConversionFacts:
    """All that the planner knows about the cluster."""

    members: Sequence[MemberFacts]
    vhosts: Sequence[VhostFacts]
    alarms: Sequence[str] = ()  # such as "disk rabbit@a"
    default: str = CLASSIC  # the default queue type of the vhosts that have none of their own
    mark: object = None  # the value of the global parameter that marks queues as classic on purpose
    queue_count: int = 0  # in all vhosts
    plugins: Sequence[str] | None = ()  # those enabled on any member; None if a member did not answer
    has_khepri: bool | None = None
    allows_unknown_disk: bool = False  # the operator watches the disks that RabbitMQ cannot measure

    @property
    def version(self) -> str:
        """The RabbitMQ version of the member that runs the oldest series.

        If no member reports one, it is OLDEST: the first version on which queues can be converted.
        """
        versions = (member.version for member in self.members if member.version)
        return min(versions, key=lambda release: series(release) or (0, 0), default=OLDEST)

    @property
    def is_too_old(self) -> bool:
        """Whether a member's RabbitMQ is older than the first version on which queues can be converted."""
        return is_older(self.version, OLDEST)


def expression(vhosts: Collection[str] | None) -> str:
    """Return the Erlang expression that collects the facts of these vhosts, or of all if `vhosts` is None.

    Evaluating it changes nothing.
    """
    vhost_names = None if vhosts is None else sorted(vhosts)
    return _FACTS.call("read", as_json(vhost_names), as_json(on_purpose.PARAMETER), as_json(ALLOW_UNKNOWN_DISK))


def parse(answer: Any) -> ConversionFacts:
    """Parse the broker's answer to `expression`. Raises CommandFailed if it has an unexpected shape."""
    try:
        return ConversionFacts(
            [_member(row) for row in answer["members"]],
            [_vhost(row) for row in answer["vhosts"]],
            [" ".join(alarm) for alarm in answer["alarms"]],
            _queue_type(answer["default"]) or CLASSIC,
            answer["mark"],
            queue_count=answer["queue_count"],
            plugins=answer["plugins"],
            has_khepri=answer["khepri"],
            allows_unknown_disk=answer["allows_unknown_disk"],
        )
    except (KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"the broker reported its queues and policies in an unknown form: {error}") from error


def _member(row: Row) -> MemberFacts:
    memory_bytes, memory_limit = row["memory"] or (None, None)
    return MemberFacts(
        row["name"],
        row["version"],
        disk_bytes=row["disk"],
        is_drained=row["drained"],
        queue_limit=row["queue_limit"],
        is_strict=row["strict"],
        memory_bytes=memory_bytes,
        memory_limit=memory_limit,
        chooses_types=row.get("chooses_types", False),
    )


def _vhost(row: Row) -> VhostFacts:
    rows = row["queues"], row["policies"], row["operator_policies"]
    default = _queue_type(row["default"])
    links = [*map(" ".join, row["links"])]
    return VhostFacts(row["name"], *rows, default, links, row["exchanges"], row["bindings"], row["queue_limit"])


def _queue_type(value: str | None) -> str | None:
    """Return the short name of a queue type, such as "quorum", or None if the value means that none is set."""
    return None if value in (None, "", "undefined") else _TYPES.get(str(value), value)
