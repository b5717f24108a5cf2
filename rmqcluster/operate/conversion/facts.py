"""What the plan of a conversion needs to know: the expression that asks a broker, and its answer. Pure.

Queues and channels are asked themselves. The management API lags, may have no statistics, hides vhosts without
permissions, and from RabbitMQ 4 on does not show global QoS. The broker also matches the patterns of its policies.
Each list is read once for all vhosts, because RabbitMQ goes through all of it to find the part of one.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any

from rmqcluster.broker.definitions.conversion import CLASSIC, Row
from rmqcluster.broker.definitions.translation import OLDEST
from rmqcluster.broker.erlang import as_json, function, json_call
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.queues.room import ALLOW_UNKNOWN_DISK
from rmqcluster.cluster.core.versions import is_older, series
from rmqcluster.errors import CommandFailed

DEADLINE_SECONDS = 120.0

_FACTS = function("conversion/facts")
_TYPES = {"rabbit_classic_queue": "classic", "rabbit_quorum_queue": "quorum", "rabbit_stream_queue": "stream"}


@dataclass(frozen=True, slots=True)
class VhostFacts:
    """Rows are those of a definitions file, and may have more.

    A queue has its "type", and "exclusive". If it answered, it has "arguments", "messages" and "bytes", and as a
    classic queue "exclusive_consumer", "global_qos" and "cancels_on_failover". Its "namesakes" are the queues of other
    vhosts that would have the same name in Raft. A policy may have the "names" of the queues that it matches.
    An exchange has its "alternate" one. A binding has an encoded "key", and "is_valid" if it could be made again.
    """

    name: str
    queues: Sequence[Row] = ()
    policies: Sequence[Row] = ()
    operator_policies: Sequence[Row] = ()
    default: str | None = None  # the queue type that is stored in it
    links: Sequence[str] = ()  # "shovel NAME"
    exchanges: Sequence[Row] = ()
    bindings: Sequence[Row] = ()
    queue_limit: int | None = None


@dataclass(frozen=True, slots=True)
class MemberFacts:
    name: str
    version: str | None  # None: it does not answer
    disk_bytes: int | None = None  # free above the limit of its disk alarm
    is_drained: bool = False
    queue_limit: int | None = None  # of the whole cluster, for declarations on this member
    is_strict: bool = False  # its configuration forbids relaxed checks of a declaration
    memory_bytes: int | None = None  # free below the limit of its memory alarm
    memory_limit: int | None = None


@dataclass(frozen=True, slots=True)
class ConversionFacts:
    members: Sequence[MemberFacts]
    vhosts: Sequence[VhostFacts]
    alarms: Sequence[str] = ()  # "disk rabbit@a"
    default: str = CLASSIC  # the queue type of vhosts that store none
    mark: object = None  # of the queues that are classic on purpose
    older_members: Sequence[str] = ()  # whose rmqcluster does not know conversions
    queue_count: int = 0  # in all vhosts
    plugins: Sequence[str] | None = ()  # enabled on any member; None: one did not say
    has_khepri: bool | None = None
    allows_unknown_disk: bool = False  # the operator watches the disks that RabbitMQ cannot measure

    @property
    def version(self) -> str:
        """Of the oldest series of RabbitMQ among the members."""
        versions = (member.version for member in self.members if member.version)
        return min(versions, key=lambda release: series(release) or (0, 0), default=OLDEST)

    @property
    def is_too_old(self) -> bool:
        return is_older(self.version, OLDEST)


def expression(vhosts: Collection[str] | None) -> str:
    """It changes nothing. Without `vhosts`, of all."""
    only = None if vhosts is None else sorted(vhosts)
    return json_call(_FACTS, as_json(only), as_json(on_purpose.PARAMETER), as_json(ALLOW_UNKNOWN_DISK))


def parse(answer: Any) -> ConversionFacts:
    """Raises CommandFailed if the answer has another shape."""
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
    memory = row["memory"] or (None, None)
    return MemberFacts(
        row["name"], row["version"], row["disk"], row["drained"], row["queue_limit"], row["strict"], *memory
    )


def _vhost(row: Row) -> VhostFacts:
    rows = row["queues"], row["policies"], row["operator_policies"]
    default, links = _queue_type(row["default"]), [*map(" ".join, row["links"])]
    return VhostFacts(row["name"], *rows, default, links, row["exchanges"], row["bindings"], row["queue_limit"])


def _queue_type(value: str | None) -> str | None:
    return None if value in (None, "", "undefined") else _TYPES.get(str(value), value)
