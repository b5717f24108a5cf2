"""Works out how a vhost's exchanges behave when a queue is replaced and bound again. It contacts no broker.

`planner.py` puts the resulting concerns into a conversion's plan. Consistent-hash and recent-history exchanges need no
caveat for a converted queue, because `rmqcluster_bindings.erl` preserves their rings and histories.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Any

from rmqcluster.broker.definitions import exchange_types
from rmqcluster.broker.definitions.conversion import Concern, ConcernKind, Row
from rmqcluster.broker.definitions.exchange_types import Routing
from rmqcluster.operate.conversion.facts import VhostFacts


class VhostRouting:
    """The exchanges and bindings of one vhost, and the concerns that they raise for a conversion."""

    def __init__(self, vhost: VhostFacts, version: str, has_khepri: bool | None) -> None:
        self._exchanges = {row["name"]: row for row in vhost.exchanges}
        self._is_sorted = exchange_types.sorts_destinations(version, has_khepri)
        self._from: dict[str, list[Row]] = defaultdict(list)  # bindings, by their source exchange
        self._to: dict[str, list[Row]] = defaultdict(list)  # bindings, by their destination queue
        for binding in vhost.bindings:
            # The exchange may have been deleted between reading the exchanges and the bindings.
            if binding["source"] in self._exchanges:
                self._from[binding["source"]].append(binding)
                if binding["destination_type"] == "queue":
                    self._to[binding["destination"]].append(binding)
        # By queue: the caveats about messages that reach it even while clients are kept out.
        self._unfenced: dict[str, list[Concern]] = defaultdict(list)
        for name in sorted(self._exchanges):
            if concern := self._publishing_by_itself(name):
                for queue in self._reached_from(name):
                    self._unfenced[queue].append(concern)

    def obstacle(self, queue: str) -> Concern | None:
        """Return the reason why one of the queue's bindings could not be created again, or None.

        Each binding is created twice: for the helper queue that stands in during the replacement, and for the new
        queue.
        """
        for binding in self._to[queue]:
            source = binding["source"]
            if self._routing(source) is Routing.LOCAL_CLASSIC:
                problem = f"it is bound to {self._in_words(source)}, to which only classic queues can be bound"
                return Concern(ConcernKind.EXCHANGE_TYPE, problem)
            if not binding.get("is_valid", True):
                problem = f"this RabbitMQ would not accept its binding to {self._in_words(source)} again"
                return Concern(ConcernKind.BINDING, problem, "replace that binding")
        return None

    def caveats(self, queue: str) -> Iterator[Concern]:
        """Yield the caveats about routing for a queue that is converted."""
        binding_counts = Counter((binding["source"], binding["key"]) for binding in self._to[queue])
        sources_with_repeated_key = {source for (source, _), count in binding_counts.items() if count > 1}
        for source in sorted({source for source, _ in binding_counts}):
            routing = self._routing(source)
            if routing is Routing.UNKNOWN:
                problem = (
                    f"rmqcluster does not know {self._in_words(source)}: binding the queue again may change where it "
                    "routes messages, make it repeat some, or fail"
                )
                yield Concern(ConcernKind.EXCHANGE_TYPE, problem, "try it on a copy first")
            elif routing is Routing.SELECTORS and source in sources_with_repeated_key:
                problem = (
                    f"{self._in_words(source)} uses one of its selectors with the same key, and may change to another"
                )
                yield Concern(ConcernKind.ROUTING, problem, "remove the bindings that are out of date")
            elif self._is_reordered(source):
                yield self._reordering(source)
        yield from self._unfenced[queue]

    def bystanders(self, converted: Collection[str]) -> Iterator[Concern]:
        """Yield a caveat for each further queue that may get other routing keys because these queues are converted.

        Converted queues that are bound directly to the exchange are left out, because `caveats` covers them.
        """
        sources = {binding["source"] for queue in converted for binding in self._to[queue]}
        for source in sorted(filter(self._is_reordered, sources)):
            bound_queues = {row["destination"] for row in self._from[source] if row["destination_type"] == "queue"}
            affected_queues = self._reached_from(source) - bound_queues.intersection(converted)
            yield from (replace(self._reordering(source), queue=queue) for queue in sorted(affected_queues))

    def of_deleting(self, deleted: Collection[str]) -> Iterator[Concern]:
        """Yield a caveat for each queue that shares a hashing exchange with one of the `deleted` queues.

        The `deleted` queues disappear when their clients are disconnected, which redistributes the routing keys.
        """
        sources = {binding["source"] for queue in deleted for binding in self._to[queue]}
        for source in sorted(sources):
            if self._routing(source) in (Routing.RING, Routing.POSITION):
                affected_queues = self._reached_from(source).difference(deleted)
                yield from (replace(self._reordering(source), queue=queue) for queue in sorted(affected_queues))

    def _is_reordered(self, source: str) -> bool:
        """Tell whether binding a queue again may change which queue this exchange chooses for a routing key."""
        return self._routing(source) is Routing.POSITION and not self._is_sorted and len(self._from[source]) > 1

    def _reordering(self, source: str) -> Concern:
        """Return the caveat that this exchange may send a routing key to another queue than before."""
        problem = (
            f"{self._in_words(source)} may send a key to another of its queues, ahead of that key's waiting messages"
        )
        return Concern(ConcernKind.ROUTING, problem, "if their order matters, let these queues run empty first")

    def _publishing_by_itself(self, name: str) -> Concern | None:
        """Return a caveat if this exchange may route messages while all clients are kept out, or None."""
        overtake = "overtake its waiting ones, or arrive twice"
        if name in exchange_types.OF_THE_BROKER:
            problem = f"RabbitMQ goes on publishing to {name}, also about the conversion; those messages may {overtake}"
        elif self._exchanges[name]["type"] == exchange_types.DELAYED:
            problem = f"messages that fall due in the exchange {name} during the pause may {overtake}"
        elif self._routing(name) is Routing.UNKNOWN:
            problem = f"if {self._in_words(name)} publishes by itself during the pause, those messages may {overtake}"
        else:
            return None
        return Concern(ConcernKind.UNFENCED, problem)

    def _reached_from(self, exchange: str) -> set[str]:
        """Return the queues to which this exchange can route, also through other exchanges and alternate exchanges."""
        queues = set()
        visited = {exchange}
        to_visit = [exchange]
        while to_visit:
            name = to_visit.pop()
            queues.update(_destinations(self._from[name], "queue"))
            next_exchanges: set[Any] = {
                *_destinations(self._from[name], "exchange"),
                self._exchanges[name].get("alternate"),
            }
            unvisited = [other for other in next_exchanges if other in self._exchanges and other not in visited]
            visited.update(unvisited)
            to_visit += unvisited
        return queues

    def _routing(self, name: str) -> Routing:
        """Return what the routing of this exchange depends on."""
        exchange = self._exchanges[name]
        return exchange_types.routing(exchange["type"], exchange.get("arguments", {}))

    def _in_words(self, name: str) -> str:
        """Describe the exchange for a message, as in "the topic exchange orders"."""
        return f"the {self._exchanges[name]['type']} exchange {name}"


def _destinations(bindings: Sequence[Row], kind: str) -> list[str]:
    return [binding["destination"] for binding in bindings if binding["destination_type"] == kind]
