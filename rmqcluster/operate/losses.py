"""Finds out what would be lost with a node that is given up: queues and plugins' data whose only copy is there.

For a member that can be replaced, the lease holder announces the complete answer from its inspection of the queues.
Otherwise a running broker's management API is asked, which shows only a part:

- The monitoring account sees only the virtual hosts that were provisioned.
- Streams do not report their replicas without statistics.
- A quorum queue whose only replica is down is neither listed nor counted (measured on 3.10.8).

So that list is never called complete, and the executor of the operation checks every queue itself.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass

from rmqcluster.access.broker_choice import ask_a_broker, evaluator, members_cookie, read_api
from rmqcluster.access.session import Session
from rmqcluster.base.amounts import plural
from rmqcluster.base.text import listed
from rmqcluster.broker.admin.logins import administrator_logins
from rmqcluster.broker.replicas.recovery import UNLISTED_REPLICAS, queue_labels
from rmqcluster.cluster.control import members
from rmqcluster.cluster.core.model import BrokerPhase, StoreView
from rmqcluster.cluster.core.placement import classic_queues_on
from rmqcluster.cluster.core.queues import plugin_data
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.plugin_data import PluginData
from rmqcluster.cluster.core.queues.single_copies import OnlyCopies
from rmqcluster.cluster.status.format import in_full, shown
from rmqcluster.cluster.status.queue_problems import queue_rows
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError
from rmqcluster.operate.khepri import read_plugins

# Both listings are needed: with totals, 4.2 leaves out the queues that are down, and without them 3.10 names no
# replicas.
LISTS = ("/api/queues?disable_stats=true&enable_queue_totals=true", "/api/queues?disable_stats=true")
COLUMNS = "vhost,name,type,node,durable,exclusive,messages"
READ_SECONDS = 6.0  # the first request without statistics takes up to 5 s beside a paused peer (measured on 3.10.8)
EVALUATE_SECONDS = 20.0
NAMED_MAX = 10
NONE_SEEN = "No queue that can be seen from here has its only copy there."
UNSEEN = "Not seen from here: streams, queues of other virtual hosts, and quorum queues that are down with it."
OLD_REPLICAS_UNSEEN = (
    "A queue may continue from an old replica, and deliver old messages again. That cannot be checked now; "
    "the result names such queues."
)
PLUGINS_UNSEEN = "Nor is it known what plugins keep there."


@dataclass(frozen=True, slots=True)
class Losses:
    """What giving up some nodes would lose.

    `dying` has the labels of the queues and tables that are known to be lost; a list from the lease holder names only
    the first few queues. `sentences` tell the operator what is lost, what is unknown, and what the lease holder last
    found.
    """

    dying: tuple[str, ...]
    sentences: tuple[str, ...]


def losses(session: Session, view: StoreView, gone: frozenset[str]) -> Losses:
    """Work out what is lost with the nodes that are `gone`.

    Without an answer from the lease holder, ask the master's broker or else another one. A failure to read it is not
    raised, but becomes one of the sentences.
    """
    sentences = tuple(f"Last known: {shown(text)}" for text in _notes(view, gone))
    data = _announced_plugin_data(view)
    tables = [table for table in (data or PluginData()).only_on(gone) if table.in_mnesia]
    if tables:
        sentences += (
            in_full(f"Data of plugins that is LOST, its only copy is there: {plugin_data.in_words(tables)}."),
        )
    sentences += tuple(map(in_full, plugin_data.retained_loss(data, gone)))
    table_labels = tuple(table.label for table in tables)
    if inspected := _inspected(view, gone):
        return Losses((*inspected.labels, *table_labels), (*sentences, _in_words(inspected)))
    try:
        answers = [ask_a_broker(session, view, path, READ_SECONDS, without=gone) for path in LISTS]
        rows = {(row["vhost"], row["name"]): row for answer in reversed(answers) for row in queue_rows(answer)}
        dying = queues_only_on([*rows.values()], gone)
    except BrokerUnavailable as error:
        return Losses(table_labels, (*sentences, f"Which queues are lost could NOT be read: {shown(str(error))}."))
    names = listed(tuple(shown(name, 200) for name in dying), NAMED_MAX)
    summary = f"Queues that are LOST, their only copy is there ({len(dying)}): {names}." if dying else NONE_SEEN
    unread = () if data else (PLUGINS_UNSEEN,)
    return Losses((*dying, *table_labels), (*sentences, summary, UNSEEN, *unread))


def old_replicas(session: Session, view: StoreView, survivor: str) -> tuple[str, ...]:
    """Return the sentence, if any, on the queues that `recover` would continue from a replica that they do not list."""
    if view.announcements[survivor].broker is not BrokerPhase.READY:
        return (OLD_REPLICAS_UNSEEN,)
    try:
        evaluate = evaluator(session, members_cookie(session), repeatable=True)
        labels = queue_labels(evaluate(survivor, UNLISTED_REPLICAS, EVALUATE_SECONDS))
    except (CommandFailed, ConfigurationError):
        return (OLD_REPLICAS_UNSEEN,)
    names = ", ".join(shown(label, 200) for label in labels)
    warning = f"Queues that continue from a replica that may be OLD, and may deliver old messages again: {names}."
    return (warning,) if labels else ()


def _inspected(view: StoreView, gone: frozenset[str]) -> OnlyCopies | None:
    """Return the lease holder's list of the queues whose only copy is on the node that is `gone`.

    The result is None if `gone` is not exactly one node, or if the lease holder has no list for it.
    """
    holder = view.announcements.get(view.lease.node) if view.lease is not None else None
    return next((copies for copies in (holder.only_copies if holder else ()) if gone == {copies.node}), None)


def _in_words(copies: OnlyCopies) -> str:
    """Put the lease holder's list into a sentence."""
    if not copies.count:
        return "No durable queue or stream of any virtual host has its only copy there."
    more = ", ..." if copies.count > len(copies.labels) else ""
    return in_full(
        f"Queues that are LOST, their only copy is there ({copies.count}): {', '.join(copies.labels)}{more}."
    )


def plugin_refusal(session: Session, view: StoreView, leaving: frozenset[str]) -> str:
    """Say why these members cannot leave without losing their plugins' data, or return "" if no loss is known.

    If the lease holder has seen such tables, their rows are counted again now. A leaving member also checks its own.
    """
    data = _announced_plugin_data(view)
    if data is None or not data.tables or view.lease is None:
        return ""
    with suppress(BrokerUnavailable):
        data = read_plugins(session, view.lease.node).data
    return plugin_data.why_not_leave(data, leaving) if any(table.rows for table in data.only_on(leaving)) else ""


def _announced_plugin_data(view: StoreView) -> PluginData | None:
    """Return what the lease holder last found in the plugins' tables, or None if that is unknown."""
    holder = view.announcements.get(view.lease.node) if view.lease is not None else None
    return holder.plugin_data if holder is not None else None


def classic_queues(session: Session, view: StoreView, nodes: frozenset[str]) -> dict[str, tuple[str, ...]]:
    """Map each of `nodes` to the classic queues that would be lost with it. Raises BrokerUnavailable.

    Those are the durable ones and the others that hold messages, but no exclusive ones. A node without any is left out.
    Only an administrator sees all virtual hosts; without that account here, the provisioned ones are read.
    """
    rows: dict[tuple[object, object], Mapping[str, object]] = {}
    for path in reversed(LISTS):
        answer = _ask_as_administrator(session, view, f"{path}&columns={COLUMNS}")
        rows |= {(row["vhost"], row["name"]): row for row in queue_rows(answer)}
    lasting = (row for row in rows.values() if row.get("type", "classic") == "classic" and not row.get("exclusive"))
    return classic_queues_on(QueueReport(tuple(map(_classic, lasting))), nodes)


def _classic(row: Mapping[str, object]) -> QueueFacts:
    """Convert a classic queue's row of the management API."""
    vhost, name, node = (str(row.get(field)) for field in ("vhost", "name", "node"))
    messages = count if isinstance(count := row.get("messages"), int) else 0
    return QueueFacts(vhost, name, QueueKind.CLASSIC, row.get("durable") is not False, node, messages=messages)


def _ask_as_administrator(session: Session, view: StoreView, path: str) -> object:
    """GET `path` as the administrator, or as the monitoring account if none is configured here.

    An administrator from RABBITMQ_DEFAULT_USER is only tried first, because the cluster may not have that account.
    """
    logins = administrator_logins(session.settings)
    addressable = session.brokers.keys()
    running = members.broker_views(view).keys()
    if not logins or session.settings.default_account:
        return ask_a_broker(session, view if running else None, path, READ_SECONDS, prefer=logins)
    # After a flush, Redis names no running broker.
    return read_api(session, sorted(addressable & running or addressable), logins, path, READ_SECONDS)


def queues_only_on(rows: object, gone: frozenset[str]) -> tuple[str, ...]:
    """Return a label such as `classic shop audit` for each queue whose copies are all on the nodes that are `gone`.

    Exclusive queues end with their connection anyway and are left out. Raises BrokerUnavailable if `rows` is not a
    listing of queues.
    """
    labels = []
    for row in queue_rows(rows):
        copies = _copies(row)
        if copies and copies <= gone and row.get("exclusive") is not True:
            labels.append(f"{row.get('type', 'classic')} {row['vhost']} {row['name']}")
    return tuple(sorted(labels))


def _copies(row: Mapping[str, object]) -> set[str]:
    """Return the nodes with a copy of the queue: its members, or a classic queue's node and mirrors; empty if
    unknown.
    """
    copies: set[str] = set()
    for field in ("members", "slave_nodes"):
        nodes = row.get(field)
        copies |= {str(node) for node in nodes} if isinstance(nodes, list) else set()
    is_classic = row.get("type", "classic") == "classic" and "members" not in row
    return copies | ({str(row["node"])} if is_classic and isinstance(row.get("node"), str) else set())


def _notes(view: StoreView, gone: frozenset[str]) -> list[str]:
    """Return what the lease holder's last inspection of the queues found, in general and about these nodes."""
    holder = view.announcements.get(view.lease.node) if view.lease is not None else None
    if holder is None:
        return []
    counts = (
        f"the queues with their only copy on {member.node} held {member.messages} {plural(member.messages, 'message')}"
        for member in (holder.single_copies.by_member if holder.single_copies is not None else ())
        if member.node in gone and member.messages
    )
    blockers = (str(blocker) for blocker in holder.findings if blocker.node in gone and blocker.what)
    return [*map(str, holder.notes), *blockers, *counts]
