"""Where the exchanges of one vhost of the source lead, and what they do differently here. Pure."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cache
from operator import itemgetter

from rmqcluster.broker.definitions import exchange_types
from rmqcluster.broker.definitions.conversion import Concern, ConcernKind, Row
from rmqcluster.broker.definitions.exchange_types import DELAYED, Routing
from rmqcluster.broker.definitions.patterns import pattern_matches
from rmqcluster.cluster.core.queues.helpers import MIGRATION_ACCOUNT
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.operate.conversion.facts import ConversionFacts
from rmqcluster.operate.migration.source import SourceFacts
from rmqcluster.operate.transfer.returning import exchange_change, exchange_changes, return_exchange

ALTERNATE = "alternate-exchange"
_RENAMINGS_SHOWN = 3  # of one queue, besides those that change what an account may do
_RENAMED = (
    "once forwarded, a message is delivered with a return exchange's name, unless it came from the default exchange "
    "and has no key other than the queue's name (CC or BCC)"
)
_DRAIN = "where the order of a key's messages matters, empty these queues before their publishers move"


class Topology:
    def __init__(self, source: SourceFacts) -> None:
        """`source` has only that vhost."""
        self._source, self._bindings = source, source.definitions["bindings"]
        permissions = source.definitions["permissions"]
        self._accounts = [row for row in permissions if not row["user"].startswith(MIGRATION_ACCOUNT)]
        self._exchanges = {row["name"]: row for row in source.definitions["exchanges"]}
        self._routing = {
            name: exchange_types.routing(row["type"], row["arguments"]) for name, row in self._exchanges.items()
        }
        self._bound: dict[str, set[tuple[str, str]]] = defaultdict(set)
        for row in self._bindings:
            self._bound[row["source"]].add((row["destination_type"], row["destination"]))
        self._alternates = {name: set(self._alternates_of(row)) for name, row in self._exchanges.items()}
        self.queues_behind = cache(self._queues_behind)
        self._origins: dict[str, list[str]] = defaultdict(list)
        for exchange in sorted({*self._bound, *self._exchanges}):
            for queue in self.queues_behind(exchange):
                self._origins[queue].append(exchange)

    def bindings(self) -> Iterator[tuple[Row, bool]]:
        """Each with whether its place in the order matters. Those come as RabbitMQ sorts them to rebuild a ring."""
        ordered = {name for name, routing in self._routing.items() if routing in (Routing.RING, Routing.POSITION)}
        yield from ((row, False) for row in self._bindings if row["source"] not in ordered)
        order = itemgetter("routing_key", "destination_type", "destination")
        yield from (
            (row, True) for row in sorted((row for row in self._bindings if row["source"] in ordered), key=order)
        )

    def needs_classic(self, queue: str) -> Iterator[Concern]:
        for name in self._origins[queue]:
            if self._routing.get(name) is Routing.LOCAL_CLASSIC and ("queue", queue) in self._bound[name]:
                yield Concern(ConcernKind.EXCHANGE_TYPE, f"only classic queues can be bound to the exchange {name}")

    def renaming(self, queue: str) -> Iterator[Concern]:
        """Of its forwarded messages. Even without a binding it may have some that need a return exchange."""
        yield Concern(ConcernKind.EXCHANGE_NAME, _RENAMED)
        [default] = exchange_changes(queue, [""], self._accounts)
        if default.locked_out or default.admitted:
            words = f"once forwarded, and only if they have a key other than its name (CC or BCC), {default}"
            yield Concern(ConcernKind.EXCHANGE_NAME, words)
        changes = exchange_changes(queue, self._origins[queue], self._accounts)
        plain = [change for change in changes if not (change.locked_out or change.admitted)]
        for change in (*(change for change in changes if change not in plain), *plain[:_RENAMINGS_SHOWN]):
            yield Concern(ConcernKind.EXCHANGE_NAME, f"once forwarded, {change}")
        if others := tuple(change.original for change in plain[_RENAMINGS_SHOWN:]):
            words = f"once forwarded, the messages of {listed(others)} are delivered with a return exchange's name"
            yield Concern(ConcernKind.EXCHANGE_NAME, words)

    def wider_reach(self, forwarded: Sequence[str]) -> Iterator[Concern]:
        """The accounts that a return exchange lets past the bindings and topic permissions of its original.

        A queue may hold messages of an exchange that is not bound to it, so every exchange counts. The return exchanges
        of one original differ only in their digits, so those of one queue stand for all.
        """
        originals: dict[str, list[str]] = defaultdict(list)
        for queue in forwarded[:1]:
            for original in sorted(name for name in self._exchanges if not name.startswith("amq.")):
                # Compared with the default exchange, through which an account reaches every queue already.
                for account in exchange_change(queue, "", return_exchange(queue, original), self._accounts).admitted:
                    originals[account].append(original)
        for account, names in sorted(originals.items()):
            words = (
                f"the account {account} may write to the return exchanges of {listed(tuple(names))}. Each leads to a "
                "queue that had a message of that exchange, whatever the bindings and topic permissions allow"
            )
            fix = "to prevent that, narrow its write permission here, or remove them when the retries have ended"
            yield Concern(ConcernKind.EXCHANGE_NAME, words, fix)

    def differences(self, copied: Collection[str], cluster: ConversionFacts) -> Iterator[tuple[str, Concern]]:
        """Each with its exchange. `copied` are the queues that come here."""
        selectors = Counter((row["source"], row["destination"], row["routing_key"]) for row in self._bindings)
        contested = {exchange for (exchange, _, _), count in selectors.items() if count > 1}
        for name, routing in self._routing.items():
            kind = self._exchanges[name]["type"]
            if routing in (Routing.RING, Routing.POSITION) and not self._keeps_keys(name, copied, cluster):
                words = f"keys of the {kind} exchange {name} may get another queue: the source hides their order"
                yield name, Concern(ConcernKind.ROUTING, words, _DRAIN)
            elif routing is Routing.SELECTORS and name in contested:
                words = f"of the selectors that the exchange {name} has for one key and queue, another may apply"
                yield name, Concern(ConcernKind.ROUTING, words, "let their clients bind again")
            elif routing is Routing.HISTORY:
                words = f"the history of the exchange {name} is not moved: a new binding gets only what came since"
                yield name, Concern(ConcernKind.EXCHANGE_TYPE, words)
            elif routing is Routing.UNKNOWN:
                words = f"what the {kind} exchange {name} stores is unknown, and is not moved"
                yield name, Concern(ConcernKind.EXCHANGE_TYPE, words, "check that it routes here as it did there")
            if kind == DELAYED:
                words = f"messages that wait in the exchange {name} are forwarded only once they are due at the source"
                yield name, Concern(ConcernKind.PLUGIN, words, "finish only after its longest delay")

    def _keeps_keys(self, exchange: str, copied: Collection[str], cluster: ConversionFacts) -> bool:
        destinations = self._bound[exchange]
        if len(destinations) < 2:
            return True
        old = self._source.version
        sides = (old, False if is_older(old, "3.13") else None), (cluster.version, cluster.has_khepri)
        is_sorted = all(exchange_types.sorts_destinations(*side) for side in sides)
        is_complete = all(kind == "exchange" or name in copied for kind, name in destinations)
        return self._routing[exchange] is Routing.POSITION and is_sorted and is_complete

    def _alternates_of(self, exchange: Row) -> Iterator[str]:
        """Of the policies, any that may apply."""
        if ALTERNATE in exchange["arguments"]:
            yield str(exchange["arguments"][ALTERNATE])
            return
        for policy in self._source.definitions["policies"]:
            definition: Mapping[str, object] = policy["definition"] or {}
            if ALTERNATE in definition and pattern_matches(policy["pattern"], exchange["name"]) is not False:
                yield str(definition[ALTERNATE])

    def _queues_behind(self, exchange: str) -> list[str]:
        """Whatever the routing key."""
        seen, todo = {("exchange", exchange)}, [exchange]
        while todo:
            name = todo.pop()
            alternates = {("exchange", other) for other in self._alternates.get(name, ())}
            new = (self._bound.get(name, set()) | alternates) - seen
            seen |= new
            todo += [other for kind, other in new if kind == "exchange"]
        return sorted(name for kind, name in seen if kind == "queue")
