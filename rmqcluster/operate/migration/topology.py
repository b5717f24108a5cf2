"""Works out where the exchanges of one vhost of a migration's source lead, and what they will do differently here.

A forwarded message usually arrives through a *return exchange*: a fanout exchange that stands in for the message's
original one, and is bound only to its queue (`transfer/returning.py`). Consumers then see that exchange's name, which
matters for permissions. Nothing here contacts a broker.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cache
from operator import itemgetter

from rmqcluster.base.text import listed
from rmqcluster.broker.definitions import exchange_types
from rmqcluster.broker.definitions.conversion import Concern, ConcernKind, Row
from rmqcluster.broker.definitions.exchange_types import DELAYED, Routing
from rmqcluster.broker.definitions.patterns import pattern_matches
from rmqcluster.cluster.core.queues.helpers import MIGRATION_ACCOUNT
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.operate.conversion.facts import ConversionFacts
from rmqcluster.operate.migration.source import SourceFacts
from rmqcluster.operate.transfer.returning import exchange_change, exchange_changes, return_exchange

ALTERNATE = "alternate-exchange"
# The most renamed exchanges that get a caveat of their own for one queue, not counting those that change what an
# account may do.
_RENAMINGS_SHOWN = 3
_RENAMED = (
    "once forwarded, a message is delivered with a return exchange's name, unless it came from the default exchange "
    "and has no key other than the queue's name (CC or BCC)"
)
_DRAIN = "where the order of a key's messages matters, empty these queues before their publishers move"


class Topology:
    """The exchanges and bindings of one vhost of the source. `source` must hold that vhost only."""

    def __init__(self, source: SourceFacts) -> None:
        self._source = source
        self._bindings = source.definitions["bindings"]
        permissions = source.definitions["permissions"]
        self._accounts = [row for row in permissions if not row["user"].startswith(MIGRATION_ACCOUNT)]
        self._exchanges = {row["name"]: row for row in source.definitions["exchanges"]}
        self._routing = {
            name: exchange_types.routing(row["type"], row["arguments"]) for name, row in self._exchanges.items()
        }
        self._bound: dict[str, set[tuple[str, str]]] = defaultdict(set)  # by exchange: (kind, name) of destinations
        for row in self._bindings:
            self._bound[row["source"]].add((row["destination_type"], row["destination"]))
        self._alternates = {name: set(self._alternates_of(row)) for name, row in self._exchanges.items()}
        self.queues_behind = cache(self._queues_behind)
        self._origins: dict[str, list[str]] = defaultdict(list)  # by queue: the exchanges that can reach it
        for exchange in sorted({*self._bound, *self._exchanges}):
            for queue in self.queues_behind(exchange):
                self._origins[queue].append(exchange)

    def bindings(self) -> Iterator[tuple[Row, bool]]:
        """Yield each binding, and whether the order in which it is created matters.

        It does for exchanges that hash the routing key. Their bindings come last, in the order in which RabbitMQ sorts
        them when it rebuilds a hash ring.
        """
        hashing_exchanges = {
            name for name, routing in self._routing.items() if routing in (Routing.RING, Routing.POSITION)
        }
        yield from ((row, False) for row in self._bindings if row["source"] not in hashing_exchanges)
        sort_key = itemgetter("routing_key", "destination_type", "destination")
        yield from (
            (row, True)
            for row in sorted((row for row in self._bindings if row["source"] in hashing_exchanges), key=sort_key)
        )

    def needs_classic(self, queue: str) -> Iterator[Concern]:
        """Yield a reason for each exchange that this queue is bound to and that accepts only classic queues."""
        for name in self._origins[queue]:
            if self._routing.get(name) is Routing.LOCAL_CLASSIC and ("queue", queue) in self._bound[name]:
                yield Concern(ConcernKind.EXCHANGE_TYPE, f"only classic queues can be bound to the exchange {name}")

    def renaming(self, queue: str) -> Iterator[Concern]:
        """Yield the caveats about the exchange names with which this queue's forwarded messages are delivered.

        Even a queue without bindings may hold messages that need a return exchange.
        """
        yield Concern(ConcernKind.EXCHANGE_NAME, _RENAMED)
        [default_change] = exchange_changes(queue, [""], self._accounts)
        if default_change.locked_out or default_change.admitted:
            note = f"once forwarded, and only if they have a key other than its name (CC or BCC), {default_change}"
            yield Concern(ConcernKind.EXCHANGE_NAME, note)
        changes = exchange_changes(queue, self._origins[queue], self._accounts)
        harmless = [change for change in changes if not (change.locked_out or change.admitted)]
        for change in (*(change for change in changes if change not in harmless), *harmless[:_RENAMINGS_SHOWN]):
            yield Concern(ConcernKind.EXCHANGE_NAME, f"once forwarded, {change}")
        if unlisted := tuple(change.original for change in harmless[_RENAMINGS_SHOWN:]):
            note = f"once forwarded, the messages of {listed(unlisted)} are delivered with a return exchange's name"
            yield Concern(ConcernKind.EXCHANGE_NAME, note)

    def wider_reach(self, forwarded: Sequence[str]) -> Iterator[Concern]:
        """Yield a caveat for each account that return exchanges let bypass bindings and topic permissions.

        Every exchange other than the `amq.` ones counts, because a queue may hold messages of an exchange that is not
        bound to it. Only the first of the `forwarded` queues is examined: the return exchanges for one original differ
        only in their final digits, so one queue stands for all.
        """
        originals_by_account: dict[str, list[str]] = defaultdict(list)
        for queue in forwarded[:1]:
            for original in sorted(name for name in self._exchanges if not name.startswith("amq.")):
                # Compare with the default exchange, through which an account could reach every queue already.
                for account in exchange_change(queue, "", return_exchange(queue, original), self._accounts).admitted:
                    originals_by_account[account].append(original)
        for account, names in sorted(originals_by_account.items()):
            problem = (
                f"the account {account} may write to the return exchanges of {listed(tuple(names))}. Each leads to a "
                "queue that had a message of that exchange, whatever the bindings and topic permissions allow"
            )
            fix = "to prevent that, narrow its write permission here, or remove them when the retries have ended"
            yield Concern(ConcernKind.EXCHANGE_NAME, problem, fix)

    def differences(self, copied: Collection[str], cluster: ConversionFacts) -> Iterator[tuple[str, Concern]]:
        """Yield each exchange that may behave differently here, with the caveat about it.

        `copied` are the names of the queues that are copied to this cluster.
        """
        binding_counts = Counter((row["source"], row["destination"], row["routing_key"]) for row in self._bindings)
        with_repeated_key = {exchange for (exchange, _, _), count in binding_counts.items() if count > 1}
        for name, routing in self._routing.items():
            exchange_type = self._exchanges[name]["type"]
            if routing in (Routing.RING, Routing.POSITION) and not self._keeps_keys(name, copied, cluster):
                problem = (
                    f"keys of the {exchange_type} exchange {name} may get another queue: the source hides their order"
                )
                yield name, Concern(ConcernKind.ROUTING, problem, _DRAIN)
            elif routing is Routing.SELECTORS and name in with_repeated_key:
                problem = f"of the selectors that the exchange {name} has for one key and queue, another may apply"
                yield name, Concern(ConcernKind.ROUTING, problem, "let their clients bind again")
            elif routing is Routing.HISTORY:
                problem = f"the history of the exchange {name} is not moved: a new binding gets only what came since"
                yield name, Concern(ConcernKind.EXCHANGE_TYPE, problem)
            elif routing is Routing.UNKNOWN:
                problem = f"what the {exchange_type} exchange {name} stores is unknown, and is not moved"
                yield name, Concern(ConcernKind.EXCHANGE_TYPE, problem, "check that it routes here as it did there")
            if exchange_type == DELAYED:
                problem = (
                    f"messages that wait in the exchange {name} are forwarded only once they are due at the source"
                )
                yield name, Concern(ConcernKind.PLUGIN, problem, "finish only after its longest delay")

    def _keeps_keys(self, exchange: str, copied: Collection[str], cluster: ConversionFacts) -> bool:
        """Tell whether this hashing exchange is sure to send each routing key to the same queue here as at the
        source.
        """
        destinations = self._bound[exchange]
        if len(destinations) < 2:
            return True
        source_version = self._source.version
        # Each side's version, and whether it uses Khepri, which does not exist before 3.13.
        sides = (
            (source_version, False if is_older(source_version, "3.13") else None),
            (cluster.version, cluster.has_khepri),
        )
        is_sorted = all(exchange_types.sorts_destinations(*side) for side in sides)
        is_complete = all(kind == "exchange" or name in copied for kind, name in destinations)
        return self._routing[exchange] is Routing.POSITION and is_sorted and is_complete

    def _alternates_of(self, exchange: Row) -> Iterator[str]:
        """Yield the exchange's alternate exchange: that of its argument, or else that of each policy that may apply."""
        if ALTERNATE in exchange["arguments"]:
            yield str(exchange["arguments"][ALTERNATE])
            return
        for policy in self._source.definitions["policies"]:
            definition: Mapping[str, object] = policy["definition"] or {}
            if ALTERNATE in definition and pattern_matches(policy["pattern"], exchange["name"]) is not False:
                yield str(definition[ALTERNATE])

    def _queues_behind(self, exchange: str) -> list[str]:
        """Return the queues that this exchange's bindings lead to, whatever their keys.

        This follows bindings to other exchanges, and alternate exchanges.
        """
        visited = {("exchange", exchange)}
        to_visit = [exchange]
        while to_visit:
            name = to_visit.pop()
            alternates = {("exchange", other) for other in self._alternates.get(name, ())}
            unvisited = (self._bound.get(name, set()) | alternates) - visited
            visited |= unvisited
            to_visit += [other for kind, other in unvisited if kind == "exchange"]
        return sorted(name for kind, name in visited if kind == "queue")
