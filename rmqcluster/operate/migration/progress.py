"""Works out what remains at a migration's source (the old broker), and what keeps the migration from being finished.

The *forwarder* is the process that moves the source's messages here. A queue's *route* says how its messages are
forwarded. Nothing here contacts a broker.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, Row, section
from rmqcluster.cluster.core.queues.held import held_back
from rmqcluster.cluster.core.queues.helpers import MIGRATION_ACCOUNT
from rmqcluster.cluster.status.format import aligned
from rmqcluster.operate.migration.journal import ForwarderReport
from rmqcluster.operate.migration.queues import why_not_copied
from rmqcluster.operate.migration.source import Activity, QueueName
from rmqcluster.operate.transfer.forwarding import LOCK_QUEUE, Backlog, ForwardedQueue

_CLIENTS_SHOWN = 50
_SHOVEL = "Shovel "  # RabbitMQ gives both connections of a shovel the same name, which begins with this


@dataclass(frozen=True, slots=True)
class Remainder:
    """What is left in one queue at the source. A count is None if it is unknown."""

    vhost: str
    name: str
    ready: int | None
    unacknowledged: int | None
    consumers: int | None
    forwarded: int = 0  # messages moved here so far
    published: int | None = None  # messages ever published to it
    waits_for: str = ""  # why its ready messages are not being forwarded now

    @property
    def label(self) -> str:
        return printable(f"{self.vhost} {self.name}")


@dataclass(frozen=True, slots=True)
class SourceClient:
    """A client that is still connected to the source."""

    vhost: str
    user: str
    connection: str
    may_publish: bool


@dataclass(frozen=True, slots=True)
class MigrationProgress:
    """The state of the source's migrated vhosts at one moment."""

    queues: tuple[Remainder, ...]  # those that are forwarded
    uncopied: tuple[Remainder, ...]  # queues declared at the source since the last copy
    not_moved: tuple[str, ...]  # a line for each stream, and for each temporary queue that holds messages
    clients: tuple[SourceClient, ...]
    troubles: tuple[str, ...]  # from the forwarder's report
    delayed: tuple[str, ...] = ()  # a line for each exchange that is known to hold delayed messages
    held: tuple[str, ...] = ()  # a line for each queue with messages that no consumer can get now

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
            *section("Held back at the source", self.held),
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
    """Combine the source's statistics and the forwarder's report into the migration's progress.

    `routes` are the forwarded queues, by vhost and name. `asked` has the counts that the queues gave when asked
    directly. These take precedence, because the statistics in `activity` are seconds old; only a quorum queue's 0 ready
    messages is not believed. `version` is that of this cluster's RabbitMQ.
    """
    queues = []
    uncopied = []
    not_moved = []
    consumed = {key for key, backlog in asked.items() if backlog.consumers}
    # A queue that has not answered may have consumers too, unless its statistics say that it has none.
    consumed |= {
        (vhost, name)
        for (vhost, name), row in activity.queues.items()
        if name in routes.get(vhost, ()) and (vhost, name) not in asked and row.get("consumers") != 0
    }
    consumed_vhosts = {vhost for vhost, _ in consumed}
    for (vhost, name), row in sorted(activity.queues.items()):
        if vhost not in routes or name == LOCK_QUEUE:
            continue
        direct = asked.get((vhost, name))
        route = routes[vhost].get(name)
        ready = direct.ready if direct else row.get("messages_ready")
        consumers = direct.consumers if direct else row.get("consumers")
        if row["type"] == QUORUM and ready == 0:  # A quorum queue also answers 0 when it has no leader.
            ready = row.get("messages_ready")
        counts = ready, row.get("messages_unacknowledged"), consumers, report.forwarded.get(vhost, {}).get(name, 0)
        published = (row.get("message_stats") or {}).get("publish")
        if route is not None:
            dead_letters_consumed = (
                [vhost in consumed_vhosts]
                if route.feeds is None
                else [(vhost, fed_name) in consumed for fed_name in route.feeds]
            )
            # The forwarder may be holding a message that was refused here, and then counts as a consumer itself.
            is_held = name in report.returns.get(vhost, ())
            waits_for = _waits_for(route, consumers, any(dead_letters_consumed)) if ready and not is_held else ""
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
    held = tuple(_held_back(activity, routes))
    troubles = tuple(report.troubles)
    return MigrationProgress(tuple(queues), tuple(uncopied), tuple(not_moved), clients, troubles, delayed, held)


def _held_back(activity: Activity, vhosts: Collection[str]) -> Iterator[str]:
    """Yield a line for each queue of these vhosts that has messages which the forwarder cannot take."""
    for (vhost, name), row in sorted(activity.queues.items()):
        if vhost in vhosts and row["type"] == QUORUM and (count := held_back(row)):
            yield printable(f"{vhost} {name}") + (
                f": {count:,} dead letters or delayed messages; repair its dead-letter route, or wait for them"
            )


def _waits_for(route: ForwardedQueue, consumers: int | None, is_feeding: bool) -> str:
    """Return the reason why a queue's ready messages wait at the source, or "" if nothing holds them back.

    `is_feeding` says that a queue which gets its dead letters has, or may have, consumers at the source.
    """
    if route.deliveries == 0:
        return "not forwarded, since its delivery limit is 0: consume them there"
    if consumers:
        return "forwarded when it has no consumers there"
    if is_feeding:
        return "forwarded when it has consumers here, or its dead letters have none there"
    return "forwarded as its length limit here allows" if route.is_bounded else ""


def _clients(activity: Activity, vhosts: Collection[str]) -> Iterator[SourceClient]:
    """Yield the clients of these vhosts other than the forwarder, each with whether it may publish.

    A client counts as a publisher unless it is known to consume and never to have published. There are two exceptions:
    stream clients, since streams are not forwarded, and shovels that read from these vhosts, which add nothing to them.
    """
    channels: dict[object, list[Row]] = defaultdict(list)
    for channel in activity.channels or ():
        channels[(channel.get("connection_details") or {}).get("name")].append(channel)
    connections = [row for row in activity.connections if row.get("vhost") in vhosts]
    consuming_names = {
        name
        for name, own_channels in channels.items()
        if any(channel.get("consumer_count") for channel in own_channels)
    }
    reading_shovels = {
        _given_name(row)
        for row in connections
        if row.get("name") in consuming_names and _given_name(row).startswith(_SHOVEL)
    }
    for row in connections:
        user = str(row.get("user", ""))
        name = str(row.get("name"))
        given_name = _given_name(row)
        has_published = any((channel.get("message_stats") or {}).get("publish") for channel in channels[name])
        is_consumer = activity.counts_publishes and not has_published and name in consuming_names
        is_harmless = is_consumer or given_name in reading_shovels or row.get("protocol") == "stream"
        if not user.startswith(MIGRATION_ACCOUNT):
            yield SourceClient(row["vhost"], user, f"{name} ({given_name})" if given_name else name, not is_harmless)


def _given_name(connection: Row) -> str:
    """Return the name that the client has given its connection, or ""."""
    return str((connection.get("client_properties") or {}).get("connection_name", ""))


def blockers(now: MigrationProgress, before: MigrationProgress | None = None) -> Sequence[str]:
    """Return the reasons why the migration cannot be finished yet.

    With an earlier reading `before`, a queue that has received messages since then is a reason too. That catches
    publishers that connect only briefly.
    """
    earlier_queues = {(queue.vhost, queue.name): queue for queue in (before.queues if before else ())}
    reasons = []
    for queue in (*now.queues, *now.uncopied):
        earlier = earlier_queues.get((queue.vhost, queue.name), queue)
        if queue.ready is None or queue.unacknowledged is None:
            reasons.append(f"{queue.label}: the source does not say how many messages it has")
        elif queue.ready or queue.unacknowledged:
            counts = f"{queue.ready:,} ready and {queue.unacknowledged:,} unacknowledged messages"
            reasons.append("; ".join(filter(None, (f"{queue.label}: {counts}", queue.waits_for))))
        elif (queue.forwarded, queue.published) != (earlier.forwarded, earlier.published):
            reasons.append(f"{queue.label}: it is still being published to")
    return [*reasons, *now.delayed, *now.held, *(_in_words(client) for client in now.clients if client.may_publish)]


def _in_words(client: SourceClient) -> str:
    role = "publishes, or may" if client.may_publish else "brings no new messages"
    account = "" if client.user == "none" else f"{client.user} at "  # "none" stands for a plugin's connection
    return printable(f"{client.vhost}: {account}{client.connection} {role}")
