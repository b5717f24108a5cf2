"""What remains at the source, and what keeps a migration from being finished. Pure."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, Row, section
from rmqcluster.cluster.core.queues.helpers import MIGRATION_ACCOUNT
from rmqcluster.cluster.status.format import aligned
from rmqcluster.operate.migration.journal import ForwarderReport
from rmqcluster.operate.migration.queues import why_not_copied
from rmqcluster.operate.migration.source import Activity, QueueName
from rmqcluster.operate.transfer.forwarding import LOCK_QUEUE, Backlog, ForwardedQueue

_CLIENTS_SHOWN = 50
_SHOVEL = "Shovel "  # how RabbitMQ names both connections of one


@dataclass(frozen=True, slots=True)
class Remainder:
    """Of one queue at the source; None where that is unknown."""

    vhost: str
    name: str
    ready: int | None
    unacknowledged: int | None
    consumers: int | None
    forwarded: int = 0
    published: int | None = None  # ever
    waits_for: str = ""

    @property
    def label(self) -> str:
        return printable(f"{self.vhost} {self.name}")


@dataclass(frozen=True, slots=True)
class SourceClient:
    vhost: str
    user: str
    connection: str
    may_publish: bool


@dataclass(frozen=True, slots=True)
class MigrationProgress:
    queues: tuple[Remainder, ...]
    uncopied: tuple[Remainder, ...]  # declared at the source since the last copy
    not_moved: tuple[str, ...]  # streams, and short-lived queues that hold messages
    clients: tuple[SourceClient, ...]
    troubles: tuple[str, ...]
    delayed: tuple[str, ...] = ()  # the exchanges that are seen to hold messages back

    def as_json(self) -> dict[str, Any]:
        return asdict(self)

    def lines(self) -> list[str]:
        table = [("QUEUE AT THE SOURCE", "READY", "UNACKED", "CONSUMERS", "FORWARDED", "")]
        for queue in (*self.queues, *self.uncopied):
            counts = (queue.ready, queue.unacknowledged, queue.consumers, queue.forwarded)
            table.append((queue.label, *("?" if count is None else f"{count:,}" for count in counts), queue.waits_for))  # type: ignore[arg-type]
        clients = [_in_words(client) for client in self.clients[:_CLIENTS_SHOWN]]
        clients += [f"and {len(self.clients) - len(clients):,} more"] * (len(self.clients) > len(clients))
        return [
            *(aligned(table) if len(table) > 1 else ()),
            *section("Delayed at the source", self.delayed),
            *section("Not moved", self.not_moved),
            *(
                section("Still connected to the source", clients)
                or ["No client is connected to these vhosts of the source."]
            ),
            *section("Link down", self.troubles),
        ]


def progress(
    routes: Mapping[str, Mapping[str, ForwardedQueue]],
    activity: Activity,
    asked: Mapping[QueueName, Backlog],
    report: ForwarderReport,
    version: str,
) -> MigrationProgress:
    """Statistics are seconds old, so what the queues themselves have said when they were `asked` comes first.

    `version` is this cluster's.
    """
    queues, uncopied, not_moved = [], [], []
    consumed = {key for key, backlog in asked.items() if backlog.consumers}
    consumed |= {  # or may be: the queue has not answered
        (vhost, name)
        for (vhost, name), row in activity.queues.items()
        if name in routes.get(vhost, ()) and (vhost, name) not in asked and row.get("consumers") != 0
    }
    consumed_vhosts = {vhost for vhost, _ in consumed}
    for (vhost, name), row in sorted(activity.queues.items()):
        if vhost not in routes or name == LOCK_QUEUE:
            continue
        live, route = asked.get((vhost, name)), routes[vhost].get(name)
        ready, consumers = (live.ready, live.consumers) if live else (row.get("messages_ready"), row.get("consumers"))
        if row["type"] == QUORUM and ready == 0:  # also its answer when it has no leader
            ready = row.get("messages_ready")
        counts = ready, row.get("messages_unacknowledged"), consumers, report.forwarded.get(vhost, {}).get(name, 0)
        published = (row.get("message_stats") or {}).get("publish")
        if route is not None:
            feeds = (
                [vhost in consumed_vhosts]
                if route.feeds is None
                else [(vhost, other) in consumed for other in route.feeds]
            )
            is_held = name in report.returns.get(vhost, ())  # and counted as a consumer
            waits_for = _waits_for(route, consumers, any(feeds)) if ready and not is_held else ""
            queues.append(Remainder(vhost, name, *counts, published, waits_for))
        elif row["type"] not in (CLASSIC, QUORUM):
            not_moved.append(f"{vhost} {name}: the contents of this {row['type']}")
        elif not (reason := why_not_copied(row, version)):
            uncopied.append(Remainder(vhost, name, *counts, published, "not copied yet"))
        elif ready:
            not_moved.append(f"{vhost} {name}: {ready:,} messages; it is {reason}")
    clients = tuple(_clients(activity, routes))
    delayed = tuple(
        printable(f"{vhost} {name}: this exchange holds back at least {count:,} messages; wait until they are due")
        for (vhost, name), count in sorted(activity.delayed.items())
        if count and vhost in routes
    )
    return MigrationProgress(tuple(queues), tuple(uncopied), tuple(not_moved), clients, tuple(report.troubles), delayed)


def _waits_for(route: ForwardedQueue, consumers: int | None, is_feeding: bool) -> str:
    if route.deliveries == 0:
        return "not forwarded, since its delivery limit is 0: consume them there"
    if consumers:
        return "forwarded when it has no consumers there"
    if is_feeding:
        return "forwarded when it has consumers here, or its dead letters have none there"
    return "forwarded as its length limit here allows" if route.is_bounded else ""


def _clients(activity: Activity, vhosts: Collection[str]) -> Iterator[SourceClient]:
    """Only one that is seen to consume, and never to publish, is no publisher.

    Streams are not forwarded, and a shovel that reads from these vhosts adds nothing to them.
    """
    channels: dict[object, list[Row]] = defaultdict(list)
    for channel in activity.channels or ():
        channels[(channel.get("connection_details") or {}).get("name")].append(channel)
    rows = [row for row in activity.connections if row.get("vhost") in vhosts]
    consuming = {name for name, own in channels.items() if any(channel.get("consumer_count") for channel in own)}
    relays = {_given_name(row) for row in rows if row.get("name") in consuming and _given_name(row).startswith(_SHOVEL)}
    for row in rows:
        user, name, given_name = str(row.get("user", "")), str(row.get("name")), _given_name(row)
        has_published = any((channel.get("message_stats") or {}).get("publish") for channel in channels[name])
        is_consumer = activity.counts_publishes and not has_published and name in consuming
        is_harmless = is_consumer or given_name in relays or row.get("protocol") == "stream"
        if not user.startswith(MIGRATION_ACCOUNT):
            yield SourceClient(row["vhost"], user, f"{name} ({given_name})" if given_name else name, not is_harmless)


def _given_name(connection: Row) -> str:
    return str((connection.get("client_properties") or {}).get("connection_name", ""))


def blockers(now: MigrationProgress, before: MigrationProgress | None = None) -> Sequence[str]:
    """With `before`, also the queues that have got messages since: their publishers may connect only briefly."""
    earlier = {(queue.vhost, queue.name): queue for queue in (before.queues if before else ())}
    reasons = []
    for queue in (*now.queues, *now.uncopied):
        then = earlier.get((queue.vhost, queue.name), queue)
        if queue.ready is None or queue.unacknowledged is None:
            reasons.append(f"{queue.label}: the source does not say how many messages it has")
        elif queue.ready or queue.unacknowledged:
            counts = f"{queue.ready:,} ready and {queue.unacknowledged:,} unacknowledged messages"
            reasons.append("; ".join(filter(None, (f"{queue.label}: {counts}", queue.waits_for))))
        elif (queue.forwarded, queue.published) != (then.forwarded, then.published):
            reasons.append(f"{queue.label}: it is still being published to")
    return [*reasons, *now.delayed, *(_in_words(client) for client in now.clients if client.may_publish)]


def _in_words(client: SourceClient) -> str:
    role = "publishes, or may" if client.may_publish else "brings no new messages"
    account = "" if client.user == "none" else f"{client.user} at "  # a plugin's connection has none
    return printable(f"{client.vhost}: {account}{client.connection} {role}")
