"""What imported policies and limits would do to the queues that exist. Pure."""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import product
from typing import Any

from rmqcluster.broker.definitions.desired import DELIVERY_LIMIT
from rmqcluster.broker.definitions.policy_resolver import PolicyRule, policy_rule, possible_policies
from rmqcluster.cluster.core.versions import is_older

Row = Mapping[str, Any]
Sections = Mapping[str, Any]
PolicyName = tuple[str, str, str]  # section, vhost, name
_Pairs = Sequence[Sequence[Row]]  # each the definitions of a policy and of an operator policy
_SECTIONS = ("policies", "parameters")
_UNSET = "not set"
_CONSEQUENCES = {
    "max-length": "drops the oldest messages above that number",
    "max-length-bytes": "drops the oldest messages above that size",
    "expires": "deletes an unused queue with its messages",
    "message-ttl": "drops messages that wait longer",
    "delivery-limit": "drops messages that are returned more often",
    "max-age": "drops older messages",
}
_OF_CLASSIC = ("max-length", "max-length-bytes", "expires", "message-ttl")
_KEYS = {"classic": _OF_CLASSIC, "quorum": (*_OF_CLASSIC, "delivery-limit"), "stream": ("max-length-bytes", "max-age")}
_AGE_SECONDS = {"Y": 365 * 86400, "M": 30 * 86400, "D": 86400, "h": 3600, "m": 60, "s": 1}


@dataclass(frozen=True, slots=True)
class LowerLimit:
    """A limit at which a queue would lose messages, and that it does not have now."""

    vhost: str
    queue: str
    kind: str
    key: str
    value: int
    policies: frozenset[PolicyName]  # the new or changed ones that bring it about

    @property
    def consequence(self) -> str:
        names = ", ".join(sorted(name for _, _, name in self.policies))
        value = f"{self.value}s" if self.key == "max-age" else self.value
        return f"the policy {names} lowers {self.key} to {value}, which {_CONSEQUENCES[self.key]}"

    def drops(self, messages: int, size_bytes: int, consumers: int | None) -> bool:
        """For certain, of what waits now? A message keeps the TTL that it got, and a stream drops only segments."""
        if self.kind == "stream" or not messages:
            return False
        if self.key == "expires":
            return consumers == 0
        return {"max-length": messages, "max-length-bytes": size_bytes}.get(self.key, 0) > self.value


def lower_limits(queues: Iterable[Row], present: Sections, imported: Sections, version: str) -> Iterator[LowerLimit]:
    """If `imported` is added to the `present` definitions. A queue's row has its "type" too."""
    for queue, now, then, causes in _affected(queues, present, imported, version):
        for key, value in _lowered(queue, now, then).items():
            yield LowerLimit(queue["vhost"], queue["name"], queue["type"], key, value, causes)


def other_changes(
    queues: Iterable[Row], present: Sections, imported: Sections, version: str
) -> Iterator[tuple[str, str, str]]:
    """As `lower_limits`: the vhost, the queue and each other change, such as a dead-letter exchange that is lost."""
    for queue, now, then, _ in _affected(queues, present, imported, version):
        keys = {key for pair in (*now, *then) for definition in pair for key in definition}
        for key in sorted(keys - _lowered(queue, now, then).keys()):
            old, new = (" or ".join(sorted({_shown(queue, key, pair) for pair in side})) for side in (now, then))
            if key == "delivery-limit" and queue["type"] == "quorum" and not is_older(version, "4.0.0"):
                old, new = (text.replace(_UNSET, "RabbitMQ's default of 20") for text in (old, new))
            if old != new:
                yield queue["vhost"], queue["name"], f"policies change its {key}: {old} -> {new}"


def queue_limits(parameters: Iterable[Row]) -> dict[str, float]:
    """The max-queues of each vhost whose limits are among these; infinite if they have none."""
    limits = {}
    for row in parameters:
        if row.get("component") == "vhost-limits":
            limit = row["value"].get("max-queues") if isinstance(row.get("value"), dict) else None
            limits[row.get("vhost", "")] = limit if isinstance(limit, int) and limit >= 0 else math.inf
    return limits


def _affected(
    queues: Iterable[Row], present: Sections, imported: Sections, version: str
) -> Iterator[tuple[Row, _Pairs, _Pairs, frozenset[PolicyName]]]:
    """Each queue that gets other policies, with those that it may have now and then, and the new or changed ones."""
    before = _policies(present)
    changed = {name: policy for name, policy in _policies(imported).items() if policy != before.get(name)}
    old, new = _by_place(before), _by_place(before | changed)
    touched = {vhost for _, vhost, _ in changed}
    for queue in (queue for queue in queues if queue["vhost"] in touched):
        places = [(section, queue["vhost"]) for section in _SECTIONS]
        now, then = (
            {place: possible_policies(side[place], queue["name"], queue["type"], version) for place in places}
            for side in (old, new)
        )
        if now != then:
            names = ((*place, policy.name) for place, policies in then.items() for policy in policies if policy)
            yield queue, _pairs(now.values()), _pairs(then.values()), frozenset(changed.keys() & names)


def _pairs(sections: Iterable[Sequence[PolicyRule | None]]) -> _Pairs:
    return [[policy.definition if policy else {} for policy in pair] for pair in product(*sections)]


def _lowered(queue: Row, now: _Pairs, then: _Pairs) -> dict[str, int]:
    lowest = {key: min(_limit(queue, key, pair) for pair in then) for key in _KEYS.get(queue["type"], _OF_CLASSIC)}
    return {key: int(value) for key, value in lowest.items() if value < max(_limit(queue, key, pair) for pair in now)}


def _values(queue: Row, key: str, policies: Sequence[Row]) -> list[object]:
    """That of its argument, of its policy and of its operator policy, as far as they have one."""
    own = (queue.get("arguments") or {}).get(f"x-{key}")
    return [value for value in (own, *(definition.get(key) for definition in policies)) if value is not None]


def _shown(queue: Row, key: str, policies: Sequence[Row]) -> str:
    """Of numbers the lowest applies. Queue types differ in which of several texts does."""
    values = _values(queue, key, policies)
    if values and all(type(value) is int for value in values):
        return str(min(values, key=_number))
    return " and ".join(dict.fromkeys(map(str, values))) or _UNSET


def _policies(definitions: Sections) -> dict[PolicyName, PolicyRule]:
    """Also the operator's. What is malformed is left to the import, which refuses it."""
    given = [("policies", row, row) for row in definitions.get("policies", ())]
    parameters = (row for row in definitions.get("parameters", ()) if row.get("component") == "operator_policy")
    given += [("parameters", row, row["value"]) for row in parameters if isinstance(row.get("value"), dict)]
    policies: dict[PolicyName, PolicyRule] = {}
    for section, row, body in given:
        fields = {"pattern": None, "definition": None, "priority": 0, "apply-to": "all"}
        policy = {name: body.get(name, default) for name, default in fields.items()}
        if all(map(isinstance, policy.values(), (str, dict, int, str))):
            name = (section, row.get("vhost", ""), row.get("name", ""))
            policies[name] = policy_rule({**policy, "name": name[2]})
    return policies


def _by_place(policies: Mapping[PolicyName, PolicyRule]) -> Mapping[tuple[str, str], list[PolicyRule]]:
    places = defaultdict(list)
    for (section, vhost, _), policy in policies.items():
        places[section, vhost].append(policy)
    return places


def _limit(queue: Row, key: str, policies: Sequence[Row]) -> float:
    """With that policy and operator policy. Infinite if there is none, or if it refuses publishers instead."""
    overflow = _values(queue, "overflow", policies)
    if key.startswith("max-length") and queue["type"] != "stream" and overflow:
        is_classic = queue["type"] == "classic"
        winner = overflow[0] if is_classic else overflow[-1]  # the argument, or else the policy
        if winner == "reject-publish" or (is_classic and winner == "reject-publish-dlx"):
            return math.inf
    limit = min(map(_number, _values(queue, key, policies)), default=math.inf)
    return math.inf if key == "delivery-limit" and limit >= DELIVERY_LIMIT else limit


def _number(value: object) -> float:
    if isinstance(value, str) and value[:-1].isdecimal() and len(value) < 20 and value[-1] in _AGE_SECONDS:
        return int(value[:-1]) * _AGE_SECONDS[value[-1]]
    return value if isinstance(value, int) and value >= 0 else math.inf
