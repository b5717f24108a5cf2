"""What two applications observed differently, and whether a plan said so. Pure."""

from collections import Counter, defaultdict
from dataclasses import dataclass

from tests.differential.application import BACKLOG
from tests.differential.topologies import STREAM, TYPES

# The kinds of concern that tell an operator about each sort of difference. Any other sort is never excused, such as
# a message that is lost, doubled or overtaken without one of these causes.
EXCUSES = {
    **{f"routing of the-{kind}": {f"routing of the-{kind}"} for kind in TYPES},
    "how many fit": {"overflow", "length_limit", "routing"},
    "which ones fit": {"overflow", "length_limit", "routing", "priorities"},
    "backlog of a stream": {"type"},
    "order across priorities": {"priorities"},
    "order of returns": {"requeue_order"},
    "exchange of the backlog": {"exchange_name"},
    "header x-delivery-count": {"delivery_count"},
    "header x-acquired-count": {"delivery_count"},
    "redelivered dead letter": {"delivery_count"},
    "declare": {"redeclaration"},
    "delete if empty": {"conditional_delete"},
}
_OF_EXCHANGE = ("exchange", "header x-death exchanges", "header x-first-death-exchange", "header x-last-death-exchange")
_OF_DEATH = ("header x-death", "header x-first-death-reason", "header x-last-death-reason")


@dataclass(frozen=True)
class Difference:
    queues: frozenset  # the one that was consumed, and the one in which a dead letter died
    sort: str
    detail: str


def compare(expected, actual, bounded_queues):
    """Of two `Observations`."""
    differences, strays = [], set()
    for key in sorted(expected.received.keys() | actual.received.keys(), key=str):
        queue, _, origin = key
        queues = frozenset({queue, origin} - {None})
        comparison = _Comparison(key, expected, actual, is_bounded=not queues.isdisjoint(bounded_queues))
        strays |= comparison.strays
        differences += [Difference(queues, sort, f"{key}: {detail}") for sort, detail in comparison.differences()]
    for name in sorted(expected.confirms.keys() - strays):
        if expected.confirms[name] != actual.confirms[name]:
            words = f"{name}: {actual.confirms[name]}, not {expected.confirms[name]}"
            differences.append(Difference(frozenset(), "confirm", words))
    for (queue, name), comes_back in actual.retries.items():
        if expected.retries.get((queue, name)) and not comes_back:
            sort = f"routing of {expected.exchanges[name]}"
            differences.append(Difference(frozenset({queue}), sort, f"a retry of {name} does not reach {queue}"))
    for (subject, what), outcome in expected.answers.items():
        if outcome != (other := actual.answers.get((subject, what))):
            differences.append(Difference(frozenset({subject}), what, f"{subject}: {other}, not {outcome}"))
    return differences


class _Comparison:
    """Of what came from one queue in one phase."""

    def __init__(self, key, expected, actual, is_bounded):
        (self._queue, self._phase, self._origin), self._is_bounded = key, is_bounded
        self._exchanges = expected.exchanges
        self._sides = expected.received.get(key, []), actual.received.get(key, [])
        self._counts = [Counter(got.name for got in side) for side in self._sides]
        self.strays = {*(self._counts[0] - self._counts[1]), *(self._counts[1] - self._counts[0])}

    def differences(self):
        for name in sorted(self.strays):
            yield self._sort_of_stray(name), f"{name} came {self._counts[1][name]}x, not {self._counts[0][name]}x"
        before, after = ([got for got in side if got.name not in self.strays] for side in self._sides)
        if _names(before) != _names(after):
            yield self._sort_of_order(before, after), f"{_names(after)}, not {_names(before)}"
        for old, new in zip(*(sorted(side, key=lambda got: got.name) for side in (before, after)), strict=True):
            for trait in sorted(old.traits.keys() | new.traits.keys()):
                if (was := old.traits.get(trait)) != (now := new.traits.get(trait)):
                    yield self._sort_of_trait(trait, old, new), f"{old.name} has {now!r:.300}, not {was!r:.300}"

    def _sort_of_stray(self, name):
        if self._queue == STREAM and name.startswith(("early", BACKLOG)):
            return "backlog of a stream"
        if not self._is_bounded:
            return f"routing of {self._exchanges[name]}"
        is_first_pass = self._origin is None and not self._phase.endswith("again")
        return "how many fit" if is_first_pass and len(self._sides[0]) != len(self._sides[1]) else "which ones fit"

    def _sort_of_order(self, before, after):
        if self._phase.endswith("again"):
            return "order of returns"
        if self._is_bounded and self._origin is not None:
            return "which ones fit"

        def by_priority(side):
            return _names(sorted(side, key=lambda got: got.traits.get("priority", b"")))

        return "order across priorities" if by_priority(before) == by_priority(after) else "order"

    def _sort_of_trait(self, trait, old, new):
        if trait == "redelivered" and self._origin is not None:
            return "redelivered dead letter"
        if trait == "header x-stream-offset":
            return "backlog of a stream"
        is_only_key = old.traits["key"] == self._queue.encode() and "header CC" not in old.traits
        if trait == "exchange" and old.traits["exchange"] == b"" and is_only_key:
            return "default exchange"  # every plan says that such a message keeps it
        if trait in _OF_EXCHANGE and old.name.startswith(("early", BACKLOG)):
            return "exchange of the backlog"
        reasons = {got.traits.get("header x-first-death-reason") for got in (old, new)}
        if trait in _OF_DEATH and self._is_bounded and len(reasons) > 1:
            return "which ones fit"
        return trait


def _names(side):
    return [got.name for got in side]


def named(plan):
    """Queue -> the kinds of all that the plan, as JSON, says about it by name."""
    kinds = defaultdict(set)
    concerns = [concern for queue in plan["queues"] for concern in queue["caveats"]]
    for concern in concerns + plan["caveats"] + plan.get("translated", []) + plan.get("left_out", []):
        kinds[concern["queue"]].add(concern["kind"])
        if concern["kind"] == "routing":  # it excuses only the exchange that it names
            kinds[concern["queue"]] |= {f"routing of the-{kind}" for kind in TYPES if f"the-{kind}" in concern["what"]}
    kinds.pop("", None)
    return kinds


def unexcused(differences, plan):
    kinds = named(plan)
    return [
        difference
        for difference in differences
        if not any(kinds[queue] & EXCUSES.get(difference.sort, set()) for queue in difference.queues)
    ]
