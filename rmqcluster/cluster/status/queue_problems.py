"""The queues as a broker's management API counts them, and what is wrong with each. Pure."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum

from rmqcluster.cluster.core.queues.on_purpose import is_classic_on_purpose
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.cluster.status.format import short_name
from rmqcluster.errors import BrokerUnavailable

COLUMNS = (
    *("vhost", "name", "type", "leader", "node", "members", "online", "durable", "exclusive", "consumers"),
    *("messages_ready", "messages_unacknowledged", "messages_details.rate"),
    *("arguments", "effective_policy_definition", "auto_delete", "synchronised_slave_nodes"),
)
PATH = f"/api/queues?columns={','.join(COLUMNS)}"
NAMED_MAX = 5


class Problem(StrEnum):
    """Worst first."""

    LEADERLESS = "leaderless"
    UNDER_REPLICATED = "under_replicated"
    SINGLE_REPLICA = "single_replica"
    UNACKNOWLEDGED = "unacknowledged_without_consumers"
    GROWING = "growing_without_consumers"


@dataclass(frozen=True, slots=True)
class Queue:
    """One queue as it was counted in the last seconds; None where the broker does not say."""

    vhost: str
    name: str
    type: str
    durable: bool
    leader: str | None  # of a classic queue: the node it lives on
    replicas: tuple[str, ...]
    online: tuple[str, ...]
    ready: int | None
    unacknowledged: int | None
    consumers: int | None
    growth_per_second: float | None
    ring_buffer: bool = False  # declared to keep only its newest messages, so it needs no consumer
    auto_delete: bool = False
    mirrors: tuple[str, ...] = ()  # of a classic queue of RabbitMQ 3: those that are synchronised
    on_purpose: bool = False  # marked as needing no second copy

    @property
    def problem(self) -> str:
        """The worst that is wrong with it, and what ends it; "" if nothing is."""
        return next((words for _, words in self.problems()), "")

    def problems(self) -> Iterator[tuple[Problem, str]]:
        """All that is wrong with it, worst first. Replicas that are not reported are unknown, not missing."""
        away = listed(tuple(short_name(node) for node in self.replicas if node not in self.online), NAMED_MAX)
        if self.replicas and len(self.online) * 2 <= len(self.replicas):
            yield Problem.LEADERLESS, f"no majority of its replicas runs: it stands still. Away: {away}"
        elif self.replicas and (self.leader is None or self.leader not in self.online):
            yield Problem.LEADERLESS, "no leader: its replicas elect one"
        if away:
            yield Problem.UNDER_REPLICATED, f"no replica runs on {away}"
        if self.durable and len(self.replicas) == 1 and not (self.auto_delete or self.mirrors or self.on_purpose):
            where = short_name(self.replicas[0])
            yield Problem.SINGLE_REPLICA, f"one copy only: it stands still, or is lost, with {where}"
        if self.consumers == 0 and self.unacknowledged:
            yield Problem.UNACKNOWLEDGED, "messages were handed out, and no consumer is connected"
        if self.consumers == 0 and (self.growth_per_second or 0.0) > 0.0 and not self.ring_buffer:
            yield Problem.GROWING, f"grows by {self.growth_per_second:.3g} messages/s, and has no consumer"


def queues_of(answer: object, mark: object = None) -> list[Queue]:
    """In the order of their names. Exclusive ones end with their connection and are left out.

    `mark` is that of `is_classic_on_purpose`. Raises BrokerUnavailable for what is not a list of queues.
    """
    found = [_queue(row, mark) for row in queue_rows(answer) if row.get("exclusive") is not True]
    return sorted(found, key=lambda queue: (queue.vhost, queue.name))


def by_member(queues: Iterable[Queue]) -> dict[str, dict[str, int]]:
    """How many queues each node leads, and how many replicas that it should run do not run."""
    found: dict[str, dict[str, int]] = {}
    for queue in queues:
        for node in queue.replicas:
            mine = found.setdefault(node, {"leaders": 0, "replicas_away": 0})
            mine["leaders"] += node == queue.leader and node in queue.online
            mine["replicas_away"] += node not in queue.online
    return found


def queue_rows(answer: object) -> Iterable[Mapping[str, object]]:
    """What the management API listed. Raises BrokerUnavailable for anything that is not a list of queues."""
    if not isinstance(answer, list):
        raise BrokerUnavailable("the broker's list of queues is not a list")
    for row in answer:
        if not isinstance(row, Mapping) or not all(isinstance(row.get(part), str) for part in ("name", "vhost")):
            raise BrokerUnavailable("the broker's list of queues holds something that is not a queue")
        yield row


def _queue(row: Mapping[str, object], mark: object) -> Queue:
    """Whatever has another type than expected is unknown."""
    leader = row.get("leader", row.get("node"))
    nodes = (str(leader),) if isinstance(leader, str) else ()
    members, online = row.get("members"), row.get("online")
    details, mirrors = row.get("messages_details"), row.get("synchronised_slave_nodes")
    rate = details.get("rate") if isinstance(details, Mapping) else None
    return Queue(
        vhost=str(row["vhost"]),
        name=str(row["name"]),
        type=str(row.get("type", "classic")),
        durable=row.get("durable") is not False,
        leader=leader if isinstance(leader, str) else None,
        replicas=tuple(sorted(map(str, members))) if isinstance(members, list) else nodes,
        online=tuple(sorted(map(str, online))) if isinstance(online, list) else nodes,
        ready=_count(row.get("messages_ready")),
        unacknowledged=_count(row.get("messages_unacknowledged")),
        consumers=_count(row.get("consumers")),
        growth_per_second=float(rate) if isinstance(rate, int | float) else None,
        ring_buffer=_is_ring_buffer(row),
        auto_delete=row.get("auto_delete") is True,
        mirrors=tuple(sorted(map(str, mirrors))) if isinstance(mirrors, list) else (),
        on_purpose=is_classic_on_purpose(mark, str(row["vhost"]), str(row["name"])),
    )


def _is_ring_buffer(row: Mapping[str, object]) -> bool:
    """A stream with retention, or a bounded queue that asks for `drop-head`: a limit alone may be a safety net."""
    parts = (row.get("effective_policy_definition"), row.get("arguments"))
    given = {key.removeprefix("x-"): one for part in parts if isinstance(part, Mapping) for key, one in part.items()}
    bounded = bool(given.keys() & {"max-length", "max-length-bytes", "max-age"})
    return bounded and (row.get("type") == "stream" or given.get("overflow") == "drop-head")


def _count(value: object) -> int | None:
    return value if isinstance(value, int) else None
