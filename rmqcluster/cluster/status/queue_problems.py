"""The queues as a broker's management API reports them, and what is wrong with each. Pure.

The caller fetches `PATH` from the API, and passes the decoded answer to `queues_of`.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum

from rmqcluster.base.text import listed, rounded
from rmqcluster.cluster.core.queues.on_purpose import is_classic_on_purpose
from rmqcluster.cluster.status.format import short_name
from rmqcluster.errors import BrokerUnavailable

COLUMNS = (
    *("vhost", "name", "type", "leader", "node", "members", "online", "durable", "exclusive", "consumers"),
    *("messages_ready", "messages_unacknowledged", "messages_dlx", "messages_details.rate"),
    *("arguments", "effective_policy_definition", "auto_delete", "synchronised_slave_nodes"),
)
PATH = f"/api/queues?columns={','.join(COLUMNS)}"
NAMED_MAX = 5  # how many absent nodes a description names


class Problem(StrEnum):
    """What can be wrong with a queue, the worst first."""

    LEADERLESS = "leaderless"
    UNDER_REPLICATED = "under_replicated"
    SINGLE_REPLICA = "single_replica"
    UNACKNOWLEDGED = "unacknowledged_without_consumers"
    GROWING = "growing_without_consumers"


@dataclass(frozen=True, slots=True)
class Queue:
    """One queue, with the broker's counts of the last few seconds. A value is None if the broker does not report it."""

    vhost: str
    name: str
    type: str
    durable: bool
    leader: str | None  # for a classic queue, the node that it lives on
    replicas: tuple[str, ...]
    online: tuple[str, ...]  # the nodes whose replica runs
    ready: int | None  # messages that wait for delivery
    unacknowledged: int | None
    consumers: int | None
    growth_per_second: float | None
    ring_buffer: bool = False  # declared to keep only its newest messages, so it needs no consumer
    auto_delete: bool = False
    mirrors: tuple[str, ...] = ()  # the synchronised mirrors of a classic queue, in RabbitMQ 3
    on_purpose: bool = False  # the operator has marked it as needing no second copy
    held_dead_letters: int | None = None  # those that a quorum queue keeps until their target has confirmed them

    @property
    def problem(self) -> str:
        """The description of its worst problem, or "" if it has none."""
        return next((description for _, description in self.problems()), "")

    def problems(self) -> Iterator[tuple[Problem, str]]:
        """Yield each problem of this queue with a description, the worst first.

        If the broker names neither replicas nor a leader or node, the replicas count as unknown rather than missing.
        """
        away = listed(tuple(short_name(node) for node in self.replicas if node not in self.online), NAMED_MAX)
        if self.replicas and len(self.online) * 2 <= len(self.replicas):
            yield Problem.LEADERLESS, f"no majority of its replicas runs: it stands still. Away: {away}"
        elif self.replicas and (self.leader is None or self.leader not in self.online):
            yield Problem.LEADERLESS, "no leader: its replicas elect one"
        if away:
            yield Problem.UNDER_REPLICATED, f"no replica runs on {away}"
        if self.durable and len(self.replicas) == 1 and not (self.auto_delete or self.mirrors or self.on_purpose):
            only_node = short_name(self.replicas[0])
            yield Problem.SINGLE_REPLICA, f"one copy only: it stands still, or is lost, with {only_node}"
        if self.consumers == 0 and self.unacknowledged:
            yield Problem.UNACKNOWLEDGED, "messages were handed out, and no consumer is connected"
        growth = self.growth_per_second or 0.0
        if self.consumers == 0 and growth > 0.0 and not self.ring_buffer:
            yield Problem.GROWING, f"grows by {rounded(growth, 3)} messages/s, and has no consumer"


def queues_of(answer: object, mark: object = None) -> list[Queue]:
    """Parse the API's answer into queues, sorted by virtual host and name.

    Exclusive queues are left out, because they end with their connection. `mark` is the value of the global parameter
    that says which queues are classic on purpose. Raises BrokerUnavailable if the answer is not a list of queues.
    """
    queues = [_queue(row, mark) for row in queue_rows(answer) if row.get("exclusive") is not True]
    return sorted(queues, key=lambda queue: (queue.vhost, queue.name))


def ready_in_words(ready: int | None, held_dead_letters: int | None) -> str:
    """Format a queue's ready messages for a table, with the dead letters that wait in it, as in `0 (+40 dead)`."""
    return ("?" if ready is None else str(ready)) + (f" (+{held_dead_letters} dead)" if held_dead_letters else "")


def by_member(queues: Iterable[Queue]) -> dict[str, dict[str, int]]:
    """Count, for each node, the queues that it leads, its replicas, and those of them that do not run."""
    by_node: dict[str, dict[str, int]] = {}
    for queue in queues:
        for node in queue.replicas:
            counts = by_node.setdefault(node, {"leaders": 0, "replicas": 0, "replicas_away": 0})
            counts["leaders"] += node == queue.leader and node in queue.online
            counts["replicas"] += 1
            counts["replicas_away"] += node not in queue.online
    return by_node


def queue_rows(answer: object) -> Iterable[Mapping[str, object]]:
    """Yield the rows of the API's answer. Raises BrokerUnavailable if it is not a list of queues."""
    if not isinstance(answer, list):
        raise BrokerUnavailable("the broker's list of queues is not a list")
    for row in answer:
        if not isinstance(row, Mapping) or not all(isinstance(row.get(key), str) for key in ("name", "vhost")):
            raise BrokerUnavailable("the broker's list of queues holds something that is not a queue")
        yield row


def _queue(row: Mapping[str, object], mark: object) -> Queue:
    """Parse one row. A value of an unexpected type is treated as missing.

    Without `members` and `online`, as for a classic queue, the queue's own node counts as its one running replica.
    """
    leader = row.get("leader", row.get("node"))
    leader_only = (str(leader),) if isinstance(leader, str) else ()
    members = row.get("members")
    online = row.get("online")
    details = row.get("messages_details")
    mirrors = row.get("synchronised_slave_nodes")
    rate = details.get("rate") if isinstance(details, Mapping) else None
    return Queue(
        vhost=str(row["vhost"]),
        name=str(row["name"]),
        type=str(row.get("type", "classic")),
        durable=row.get("durable") is not False,
        leader=leader if isinstance(leader, str) else None,
        replicas=tuple(sorted(map(str, members))) if isinstance(members, list) else leader_only,
        online=tuple(sorted(map(str, online))) if isinstance(online, list) else leader_only,
        ready=_count(row.get("messages_ready")),
        unacknowledged=_count(row.get("messages_unacknowledged")),
        consumers=_count(row.get("consumers")),
        growth_per_second=float(rate) if isinstance(rate, int | float) else None,
        ring_buffer=_is_ring_buffer(row),
        auto_delete=row.get("auto_delete") is True,
        mirrors=tuple(sorted(map(str, mirrors))) if isinstance(mirrors, list) else (),
        on_purpose=is_classic_on_purpose(mark, str(row["vhost"]), str(row["name"])),
        held_dead_letters=_count(row.get("messages_dlx")),
    )


def _is_ring_buffer(row: Mapping[str, object]) -> bool:
    """Tell whether a queue is meant to drop its oldest messages.

    That is a stream with a retention limit, or a bounded queue that explicitly asks for `drop-head`. A limit alone may
    be just a safety net.
    """
    sources = (row.get("effective_policy_definition"), row.get("arguments"))
    settings = {
        key.removeprefix("x-"): value
        for source in sources
        if isinstance(source, Mapping)
        for key, value in source.items()
    }
    bounded = bool(settings.keys() & {"max-length", "max-length-bytes", "max-age"})
    return bounded and (row.get("type") == "stream" or settings.get("overflow") == "drop-head")


def _count(value: object) -> int | None:
    return value if isinstance(value, int) else None
