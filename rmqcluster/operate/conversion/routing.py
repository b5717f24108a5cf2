"""What the exchanges of a vhost do when a queue is replaced and bound again. Pure.

Hash rings and histories need no word here: `rmqcluster_bindings.erl` keeps them as they are.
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
    def __init__(self, vhost: VhostFacts, version: str, has_khepri: bool | None) -> None:
        self._exchanges = {row["name"]: row for row in vhost.exchanges}
        self._is_sorted = exchange_types.sorts_destinations(version, has_khepri)
        self._from: dict[str, list[Row]] = defaultdict(list)  # bindings, by their source
        self._to: dict[str, list[Row]] = defaultdict(list)  # by their queue
        for binding in vhost.bindings:
            if binding["source"] in self._exchanges:  # else it was deleted between the two readings
                self._from[binding["source"]].append(binding)
                if binding["destination_type"] == "queue":
                    self._to[binding["destination"]].append(binding)
        self._unfenced: dict[str, list[Concern]] = defaultdict(list)
        for name in sorted(self._exchanges):
            if concern := self._publishing_by_itself(name):
                for queue in self._reached_from(name):
                    self._unfenced[queue].append(concern)

    def obstacle(self, queue: str) -> Concern | None:
        """Why one of its bindings could not be made for its helper, or for itself afterwards."""
        for binding in self._to[queue]:
            source = binding["source"]
            if self._routing(source) is Routing.LOCAL_CLASSIC:
                words = f"it is bound to {self._in_words(source)}, to which only classic queues can be bound"
                return Concern(ConcernKind.EXCHANGE_TYPE, words)
            if not binding.get("is_valid", True):
                words = f"this RabbitMQ would not accept its binding to {self._in_words(source)} again"
                return Concern(ConcernKind.BINDING, words, "replace that binding")
        return None

    def caveats(self, queue: str) -> Iterator[Concern]:
        keys = Counter((binding["source"], binding["key"]) for binding in self._to[queue])
        repeated = {source for (source, _), count in keys.items() if count > 1}
        for source in sorted({source for source, _ in keys}):
            routing = self._routing(source)
            if routing is Routing.UNKNOWN:
                words = (
                    f"rmqcluster does not know {self._in_words(source)}: binding the queue again may change where it "
                    "routes messages, make it repeat some, or fail"
                )
                yield Concern(ConcernKind.EXCHANGE_TYPE, words, "try it on a copy first")
            elif routing is Routing.SELECTORS and source in repeated:
                words = (
                    f"{self._in_words(source)} uses one of its selectors with the same key, and may change to another"
                )
                yield Concern(ConcernKind.ROUTING, words, "remove the bindings that are out of date")
            elif self._is_reordered(source):
                yield self._reordering(source)
        yield from self._unfenced[queue]

    def bystanders(self, converted: Collection[str]) -> Iterator[Concern]:
        """Of the queues that may get other keys, besides the converted ones whose `caveats` say so."""
        sources = {binding["source"] for queue in converted for binding in self._to[queue]}
        for source in sorted(filter(self._is_reordered, sources)):
            told = {row["destination"] for row in self._from[source] if row["destination_type"] == "queue"}
            others = self._reached_from(source) - told.intersection(converted)
            yield from (replace(self._reordering(source), queue=queue) for queue in sorted(others))

    def of_deleting(self, deleted: Collection[str]) -> Iterator[Concern]:
        """Of the queues that share a hashing exchange with one that goes with its client."""
        sources = {binding["source"] for queue in deleted for binding in self._to[queue]}
        for source in sorted(sources):
            if self._routing(source) in (Routing.RING, Routing.POSITION):
                others = self._reached_from(source).difference(deleted)
                yield from (replace(self._reordering(source), queue=queue) for queue in sorted(others))

    def _is_reordered(self, source: str) -> bool:
        return self._routing(source) is Routing.POSITION and not self._is_sorted and len(self._from[source]) > 1

    def _reordering(self, source: str) -> Concern:
        words = (
            f"{self._in_words(source)} may send a key to another of its queues, ahead of that key's waiting messages"
        )
        return Concern(ConcernKind.ROUTING, words, "if their order matters, let these queues run empty first")

    def _publishing_by_itself(self, name: str) -> Concern | None:
        """Such messages pass the fence."""
        overtake = "overtake its waiting ones, or arrive twice"
        if name in exchange_types.OF_THE_BROKER:
            words = f"RabbitMQ goes on publishing to {name}, also about the conversion; those messages may {overtake}"
        elif self._exchanges[name]["type"] == exchange_types.DELAYED:
            words = f"messages that fall due in the exchange {name} during the pause may {overtake}"
        elif self._routing(name) is Routing.UNKNOWN:
            words = f"if {self._in_words(name)} publishes by itself during the pause, those messages may {overtake}"
        else:
            return None
        return Concern(ConcernKind.UNFENCED, words)

    def _reached_from(self, exchange: str) -> set[str]:
        """The queues, also through other exchanges."""
        queues, seen, waiting = set(), {exchange}, [exchange]
        while waiting:
            name = waiting.pop()
            queues.update(_destinations(self._from[name], "queue"))
            onward: set[Any] = {*_destinations(self._from[name], "exchange"), self._exchanges[name].get("alternate")}
            new = [other for other in onward if other in self._exchanges and other not in seen]
            seen.update(new)
            waiting += new
        return queues

    def _routing(self, name: str) -> Routing:
        exchange = self._exchanges[name]
        return exchange_types.routing(exchange["type"], exchange.get("arguments", {}))

    def _in_words(self, name: str) -> str:
        return f"the {self._exchanges[name]['type']} exchange {name}"


def _destinations(bindings: Sequence[Row], kind: str) -> list[str]:
    return [binding["destination"] for binding in bindings if binding["destination_type"] == kind]
