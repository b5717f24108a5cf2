"""Inspects all queues with a single Erlang expression on this member's broker, and parses its answer.

Whether a replica has caught up is measured in two rounds. In each, every running node reports what its replicas have
applied. A follower has caught up if it has reached, by the second round, what its leader had applied in the first. All
nodes are asked in parallel, each for all its replicas at once, so thousands of queues cost two calls per node.

How the Erlang code (`erlang/replicas/rmqcluster_inspection*.erl`) gets its facts:

- For replicas of quorum queues, it reads the current counters of `ra:key_metrics` from RabbitMQ 4 on. Before that, it
  queries each replica locally, because the metrics of 3.10 are up to 5 s old.
- A replica that was killed, or failed to start, leaves its row in `ra_state`, so a row does not prove that it runs.
- A follower applies entries before they are on its disk, so only what it has also written counts.
- A follower that seems to lag is asked directly. On an idle queue it may not apply its last entry, or count a snapshot,
  until the next entry arrives. If it has written that far in the leader's term, its log equals the leader's.
- Counters also look right when nothing moves. So in the second round each replica has to answer a ping, and a leader
  with uncommitted entries has to commit one, within two seconds. A replica that is loading its log or a snapshot is
  exempt.
- For replicas of streams, it reads the counters of the running `osiris` processes. The writer of the latest epoch is
  the leader, and a process of an earlier epoch does not count as a replica. A replica that is loading its log is
  online, but neither lags nor has caught up. The same holds for one that its node's stream coordinator does not know
  yet, since that node refuses its consumers.
- Message counts come from the counters of the queue's leader, which are up to 5 s old. A `limit` is reported only if
  publishers are refused beyond it.
- A queue with a dead-letter exchange, a message TTL or `x-expires`, and no consumer is taken to be a delay queue. What
  it passes on counts as dead letters only if it receives some itself, and its target is no part of a retry loop.
- Of a classic queue's mirrors, only the synchronised ones count, since only they hold all messages. RabbitMQ 4 has
  neither mirrors nor the function that lists them.
- The queues include those of nodes that are down. Exclusive queues are left out.
- A quorum queue that is declared again has the same record as before, but Ra gives each replica a new id, so ids tell
  the two apart. A stream has a single id.

The same expression also fetches other facts for the report, such as the parts of brokers that are down, the tables of
plugins, and what was provisioned.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from rmqcluster.broker.definitions import leftovers, translation
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.replicas import broker_parts, plugin_tables
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.helpers import MIGRATION, MIGRATION_REPORT
from rmqcluster.cluster.core.queues.migration import MigrationFacts
from rmqcluster.cluster.core.queues.temporary import StrandedQueues
from rmqcluster.errors import CommandFailed

# This allows for two rounds of 10 s with nodes that hang, the tool itself, and a long list on a slow machine.
DEADLINE_SECONDS = 40.0
_EMPTY: frozenset[Any] = frozenset()

_INSPECTION = Modules("rmqcluster_inspection")
_PARAMETERS = as_json({"on_purpose": on_purpose.PARAMETER, "journal": MIGRATION, "report": MIGRATION_REPORT})
EXPRESSION = _INSPECTION.call("report", _PARAMETERS, "true")
REPLICAS_ONLY = _INSPECTION.call("report", _PARAMETERS, "false")  # without classic queues and message counts


def parse(answer: object, node: str) -> QueueReport:
    """Parse the answer of the broker `node` to `EXPRESSION`. Raises CommandFailed if it has another shape."""
    try:
        if not isinstance(answer, Mapping):
            raise TypeError("no object")
        rows = answer["queues"]
        if not isinstance(rows, Sequence):
            raise TypeError("no list of queues")
        classic_mark = answer.get("on_purpose")
        version = answer.get("version", "")
        queues = {(facts.vhost, facts.name): facts for facts in (_facts(row, classic_mark, version) for row in rows)}
        usage = {
            f"{kind} {member}": (used, limit)
            for member, kind, used, limit in answer["room"]
            if None not in (used, limit)
        }
        members, running, drained = (_names(answer[name]) for name in ("members", "running", "drained"))
        stamp, things = answer["provisioned"]
        parts = dict.fromkeys(running) | answer["parts"] if "parts" in answer else {}
        return QueueReport(
            tuple(queues.values()),
            members,
            running,
            drained,
            usage,
            provisioned=(str(stamp), leftovers.read(things)),
            backup_records=(answer.get("backup", ""), answer.get("points", "")),
            without_type_choice=_names(answer.get("without_type_choice", [])),
            migration=_migration(*answer["migration"]) if answer.get("migration") else None,
            plugin_data=plugin_tables.parse(answer.get("plugins", {}), members),
            down_parts=broker_parts.parse_down(parts),
            unlisted=broker_parts.parse_unlisted(parts),
            repair_tries=broker_parts.parse_tries(parts),
            stranded=tuple(
                StrandedQueues(home, count, tuple(labels), tuple(exchanges))
                for home, count, labels, exchanges in answer.get("stranded", ())
            ),
        )
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"the broker of {node} reported its queues in an unknown form: {error}") from error


def _facts(row: Sequence[Any], classic_mark: object, version: str) -> QueueFacts:
    """Build one queue's facts from its row. `classic_mark` is the parameter that marks queues as classic on purpose.

    A row has the first fields of `QueueFacts` in their order, then the replicas that lag, and then more fields by name.
    """
    vhost, name, kind, durable, leader, members, online, caught_up, *more_fields, lagging, by_name = row
    replicas = _names(members), _names(online), _names(caught_up)
    # The next two fields are `behind` and `unresponsive`.
    more_fields.append(_frozen((node, index) for node, index, _ in lagging if node in members))
    more_fields.append(_frozen(node for node, _, is_responsive in lagging if node in members and not is_responsive))
    named_fields = {**by_name, "on_purpose": on_purpose.is_classic_on_purpose(classic_mark, vhost, name)}
    features = named_fields.pop("features", {})
    is_classic, default = kind == QueueKind.CLASSIC, features.get("default", "classic")
    named_fields["stays_classic"] = is_classic and translation.stays_classic(name, features, version, default)
    named_fields["ids"] = _frozen(by_name.get("ids", ()))
    return QueueFacts(vhost, name, QueueKind(kind), durable, leader, *replicas, *more_fields, **named_fields)


def _migration(source: str, vhosts: list[str], forwarded: int, troubles: list[str], silent: int) -> MigrationFacts:
    return MigrationFacts(source, tuple(vhosts), forwarded, tuple(troubles), silent)


def _names(value: object) -> frozenset[str]:
    """Return a JSON list of node names as a set. Raises TypeError for anything else."""
    if not isinstance(value, list):
        raise TypeError(f"{value!r} is not a list of nodes")
    return _frozen(map(str, value))


def _frozen(items: Iterable[Any]) -> frozenset[Any]:
    """Return the items as a set. All empty sets are one object, since they would be most of a report's memory."""
    return frozenset(items) or _EMPTY
