"""One inspection of all queues with one `eval` on this member's broker: the expression, and the parser of its answer.

Whether a replica has caught up is measured: first every running node reports what its replicas have
applied, then every node reports it again; a follower that has reached by then what its leader had applied before has
caught up. All nodes are asked in parallel, each for all its replicas at once, so thousands of queues cost two
calls per node. Code is sent to a node as parsed expressions, never as functions: those only run on nodes
with the very same code.

- Replicas of quorum queues: from 4.x `ra:key_metrics`, current counters; before, a local query of each replica
  (the metrics of 3.10 are up to 5 s old).
- A replica that was killed, or failed to start, leaves its row in `ra_state`.
- A follower applies entries before they are on its disk, so only what it has also written counts.
- A follower that seems to lag is asked itself. On an idle queue it may not apply its last entry, or count a snapshot,
  until the next entry arrives. If it has written that far in the leader's term, its log equals the leader's.
- Counters also look right when nothing moves. So in the second round each replica has to answer a ping, and a leader
  with uncommitted entries has to commit one, within two seconds. A replica that loads its log or a snapshot is exempt.
- Replicas of streams: the counters of the `osiris` processes that run. The writer of the latest epoch leads, and a
  process of an earlier epoch is no replica of it. One that loads its log is online, and neither lags nor has caught up.
  So is a replica that its node's stream coordinator does not know yet, since that node refuses its consumers.
- Messages: the counters of the queue's leader, up to 5 s old; `limit` only where publishers are refused beyond it.
- Dead letters: a queue with a message TTL and a dead-letter exchange is taken for a delay queue, as Celery's are.
  One that only such queues feed, and that dead-letters itself, is the working queue of a retry loop.
- Mirrors: only synchronised ones hold all messages. RabbitMQ 4 has none, nor the function that lists them.
- Queues: `list` and `list_down` together have those of nodes that are down as well, some of them twice (3.10 to
  4.3). Exclusive queues are left out.
- Ids: a quorum queue that is declared again has the same record, but Ra gives each replica a new id. A stream has one.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from rmqcluster.broker.definitions import leftovers
from rmqcluster.broker.erlang import ON_NODES, called, function, inlined, json_call, quoted
from rmqcluster.broker.replicas import broker_parts, plugin_tables
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.helpers import MIGRATION, MIGRATION_REPORT
from rmqcluster.cluster.core.queues.migration import MigrationFacts
from rmqcluster.cluster.core.queues.temporary import StrandedQueues
from rmqcluster.errors import CommandFailed

DEADLINE_SECONDS = 40.0  # two rounds of 10 s for nodes that hang, the tool itself, a long list on a slow machine

_ON_NODE = inlined(function("replicas/inspect_node"), called(function("streams/local_replicas")), "Leading", "Probes")

EXPRESSION = json_call(
    function("replicas/inspect"),
    ON_NODES,
    quoted(f"fun(Leading, Probes) -> {_ON_NODE} end"),
    broker_parts.READ,
    plugin_tables.DEFINITION,
    leftovers.EXPRESSION,
    function("parts/stranded_queues"),
    on_purpose.PARAMETER,
    MIGRATION,
    MIGRATION_REPORT,
)


def parse(answer: object, node: str) -> QueueReport:
    """The report in the broker's answer. Raises CommandFailed when it has another shape."""
    try:
        if not isinstance(answer, Mapping):
            raise TypeError("no object")
        rows = answer["queues"]
        if not isinstance(rows, Sequence):
            raise TypeError("no list of queues")
        mark = answer.get("on_purpose")
        queues = {(facts.vhost, facts.name): facts for facts in (_facts(row, mark) for row in rows)}
        rooms = {
            f"{kind} {node}": (now, limit) for node, kind, now, limit in answer["room"] if None not in (now, limit)
        }
        members, running, drained = (_names(answer[name]) for name in ("members", "running", "drained"))
        stamp, things = answer["provisioned"]
        parts = dict.fromkeys(running) | answer["parts"] if "parts" in answer else {}
        return QueueReport(
            tuple(queues.values()),
            members,
            running,
            drained,
            rooms,
            provisioned=(str(stamp), leftovers.read(things)),
            backup_at=answer.get("backup_at"),
            migration=_migration(*answer["migration"]) if answer.get("migration") else None,
            plugin_data=plugin_tables.parse(answer.get("plugins", {}), members),
            down_parts=broker_parts.parse_down(parts),
            repair_tries=broker_parts.parse_tries(parts),
            stranded=tuple(
                StrandedQueues(home, count, tuple(labels), tuple(exchanges))
                for home, count, labels, exchanges in answer.get("stranded", ())
            ),
        )
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"the broker of {node} reported its queues in an unknown form: {error}") from error


def _facts(row: Sequence[Any], mark: object) -> QueueFacts:
    """A row has the first fields of `QueueFacts` in their order, the replicas that lag, and more fields by name."""
    vhost, name, kind, durable, leader, members, online, caught_up, *more, lagging, by_name = row
    replicas = _names(members), _names(online), _names(caught_up)
    more.append(frozenset((node, index) for node, index, _ in lagging if node in members))
    more.append(frozenset(node for node, _, live in lagging if node in members and not live))
    named = {**by_name, "on_purpose": on_purpose.is_classic_on_purpose(mark, vhost, name)}
    named["ids"] = frozenset(by_name.get("ids", ()))
    return QueueFacts(vhost, name, QueueKind(kind), durable, leader, *replicas, *more, **named)


def _migration(source: str, vhosts: list[str], forwarded: int, troubles: list[str], silent: int) -> MigrationFacts:
    return MigrationFacts(source, tuple(vhosts), forwarded, tuple(troubles), silent)


def _names(value: object) -> frozenset[str]:
    if not isinstance(value, list):
        raise TypeError(f"{value!r} is not a list of nodes")
    return frozenset(map(str, value))
