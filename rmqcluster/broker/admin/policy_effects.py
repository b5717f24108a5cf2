"""Works out what importing policies and limits would do to the queues that exist. It does no I/O.

It is not always certain which policy applies to a queue, as when priorities are equal. So each possible *pair* of a
policy and an operator policy is considered, and a limit counts as lowered if it may be.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import product
from typing import Any

from rmqcluster.broker.definitions.policy_resolver import PolicyRule, policy_rule, possible_policies
from rmqcluster.cluster.core.queues.delivery_limit import DELIVERY_LIMIT
from rmqcluster.cluster.core.versions import is_older

Row = Mapping[str, Any]
Sections = Mapping[str, Any]
PolicyName = tuple[str, str, str]  # section, vhost, name
_Pairs = Sequence[Sequence[Row]]  # each pair holds the definition of a policy and that of an operator policy
_SECTIONS = ("policies", "parameters")  # an export lists operator policies as parameters
_UNSET = "not set"
_DEFAULT_DELIVERY_LIMIT = 20  # of a quorum queue, from RabbitMQ 4.0 on
# Stands for a limit of 0 on the dead letters that a quorum queue keeps until their receivers have confirmed them.
DEAD_LETTERS = "dead-letter-strategy"
# What each limit does to messages, in the words of the warning.
_CONSEQUENCES = {
    "max-length": "drops the oldest messages above that number",
    "max-length-bytes": "drops the oldest messages above that size",
    "expires": "deletes an unused queue with its messages",
    "message-ttl": "drops messages that wait longer",
    "delivery-limit": "drops messages that are returned more often",
    "max-age": "drops older messages",
    DEAD_LETTERS: "deletes the dead letters that have not arrived yet",
}
_OF_CLASSIC = ("max-length", "max-length-bytes", "expires", "message-ttl")
# The limits that each type of queue supports.
_KEYS = {
    "classic": _OF_CLASSIC,
    "quorum": (*_OF_CLASSIC, "delivery-limit", DEAD_LETTERS),
    "stream": ("max-length-bytes", "max-age"),
}
_AGE_SECONDS = {"Y": 365 * 86400, "M": 30 * 86400, "D": 86400, "h": 3600, "m": 60, "s": 1}  # by unit of max-age


@dataclass(frozen=True, slots=True)
class LowerLimit:
    """A new or lowered limit at which a queue would lose messages."""

    vhost: str
    queue: str
    kind: str  # the queue's type
    key: str  # such as "max-length"
    value: int
    policies: frozenset[PolicyName]  # the new or changed policies that cause it

    @property
    def consequence(self) -> str:
        names = ", ".join(sorted(name for _, _, name in self.policies))
        return f"the policy {names} {self.effect}"

    @property
    def effect(self) -> str:
        """What happens to the queue, as the rest of a sentence about the cause."""
        value = f"{self.value}s" if self.key == "max-age" else self.value
        change = "ends at-least-once dead-lettering" if self.key == DEAD_LETTERS else f"lowers {self.key} to {value}"
        return f"{change}, which {_CONSEQUENCES[self.key]}"

    def drops(self, messages: int, size_bytes: int, consumers: int | None) -> bool:
        """Tell whether the limit is certain to drop messages that the queue holds now.

        `consumers` is None if unknown. Only a limit on length or size, or `expires`, can give True. A lower TTL does
        not, because a message keeps the TTL that it got on arrival. Nor does any limit of a stream, because a stream
        drops only whole segments.
        """
        if self.kind == "stream" or not messages:
            return False
        if self.key == "expires":
            return consumers == 0  # only a queue without consumers counts as unused, and is deleted
        return {"max-length": messages, "max-length-bytes": size_bytes}.get(self.key, 0) > self.value


@dataclass(frozen=True, slots=True)
class PolicyChange:
    """A policy or an operator policy that is imported or removed, as a row of the definitions."""

    section: str
    row: Row
    is_removal: bool = False

    @property
    def name(self) -> PolicyName:
        return self.section, self.row.get("vhost", ""), self.row.get("name", "")


def as_classic(queues: Iterable[Row], policies: Iterable[Row], version: str) -> list[dict[str, Any]]:
    """Return the quorum queues as classic ones, in the vhosts where one of these policies is only for classic queues.

    The members pass such a policy on to the quorum queues whose clients named no type.
    """

    def is_only_for_classic(row: Row) -> bool:
        definition = row.get("definition")
        keys = definition if isinstance(definition, dict) else {}  # The import will say what is wrong with the row.
        policy = PolicyRule(row.get("name", ""), "", row.get("apply-to", "all"), 0, keys)
        return policy.fits("classic", version) and not policy.fits("quorum", version)

    vhosts = {row.get("vhost") for row in policies if is_only_for_classic(row)}
    return [{**row, "type": "classic"} for row in queues if row["vhost"] in vhosts and row["type"] == "quorum"]


def lower_limits(queues: Iterable[Row], present: Sections, imported: Sections, version: str) -> Iterator[LowerLimit]:
    """Yield each limit that a queue gets, or that is lowered, if `imported` is added to the `present` definitions.

    A row of `queues` needs a "type" besides its vhost, name and arguments. `version` is RabbitMQ's.
    """
    for queue, old_pairs, new_pairs, causes in _affected(queues, present, imported, version):
        for key, value in _lowered(queue, old_pairs, new_pairs, version).items():
            yield LowerLimit(queue["vhost"], queue["name"], queue["type"], key, value, causes)


def lower_limits_in_turn(
    queues: Iterable[Row], present: Sections, changes: Iterable[PolicyChange], version: str
) -> Iterator[LowerLimit]:
    """Yield each limit that falls below its present value while these changes are made, one after the other.

    RabbitMQ enforces each change at once, so a limit counts even if a later change lifts it again. Its `policies` name
    the change that brings it about. The other arguments are those of `lower_limits`.
    """
    before = _policies(present)
    old = _by_place(before)
    steps: dict[str, list[tuple[PolicyName, PolicyRule | None]]] = defaultdict(list)
    for change in changes:
        policy = None if change.is_removal else _policies({change.section: [change.row]}).get(change.name)
        if policy or (change.is_removal and change.name in before):
            steps[change.name[1]].append((change.name, policy))
    for queue in queues:
        own_steps = [
            (name, policy)
            for name, policy in steps.get(queue["vhost"], ())
            if _may_apply(policy, queue, version) or _may_apply(before.get(name), queue, version)
        ]
        if own_steps:
            yield from _lowered_in_turn(queue, old, own_steps, version)


def _may_apply(policy: PolicyRule | None, queue: Row, version: str) -> bool:
    return policy is not None and policy.fits(queue["type"], version) and policy.matches(queue["name"]) is not False


def _lowered_in_turn(
    queue: Row,
    present: Mapping[tuple[str, str], list[PolicyRule]],
    steps: Iterable[tuple[PolicyName, PolicyRule | None]],
    version: str,
) -> Iterator[LowerLimit]:
    """Yield one queue's part of `lower_limits_in_turn`. A step without a policy is a removal."""
    candidates = {
        section: {rule.name: rule for rule in present[section, queue["vhost"]] if _may_apply(rule, queue, version)}
        for section in _SECTIONS
    }

    def pairs() -> _Pairs:
        return _pairs(
            possible_policies(rules.values(), queue["name"], queue["type"], version) for rules in candidates.values()
        )

    first_pairs = pairs()
    previous_pairs = first_pairs
    for (section, vhost, name), policy in steps:
        candidates[section].pop(name, None)
        candidates[section] |= {name: policy} if policy else {}
        new_pairs = pairs()
        for key, value in _lowered(queue, previous_pairs, new_pairs, version).items():
            if previous_pairs is first_pairs or key in _lowered(queue, first_pairs, new_pairs, version):
                yield LowerLimit(vhost, queue["name"], queue["type"], key, value, frozenset({(section, vhost, name)}))
        previous_pairs = new_pairs


def lower_refusing_limits(
    queues: Iterable[Row], present: Sections, changes: Iterable[PolicyChange], version: str
) -> dict[tuple[str, str], int]:
    """Map (vhost, queue) to the length at which it refuses publishers after these changes, where that is a lower one.

    The arguments are those of `lower_limits_in_turn`.
    """
    before = _policies(present)
    after = dict(before)
    for change in changes:
        after.pop(change.name, None)
        after |= {} if change.is_removal else _policies({change.section: [change.row]})
    lowered = {}
    for queue, old_pairs, new_pairs, _ in _affected_between(queues, before, after, version):
        lowest = min(_refusing_limit(queue, pair) for pair in new_pairs)
        if lowest < max(_refusing_limit(queue, pair) for pair in old_pairs):
            lowered[queue["vhost"], queue["name"]] = int(lowest)
    return lowered


def _refusing_limit(queue: Row, policies: Sequence[Row]) -> float:
    """Return the length at which the queue refuses publishers. It is infinite if there is none."""
    limits = _values(queue, "max-length", policies) if _refuses_publishers(queue, policies) else []
    return min(map(_number, limits), default=math.inf)


def other_changes(
    queues: Iterable[Row], present: Sections, imported: Sections, version: str
) -> Iterator[tuple[str, str, str]]:
    """Yield (vhost, queue, description) for each change that `lower_limits` does not report for these arguments.

    An example is a dead-letter exchange that the queue loses.
    """
    for queue, old_pairs, new_pairs, _ in _affected(queues, present, imported, version):
        keys = {key for pair in (*old_pairs, *new_pairs) for definition in pair for key in definition}
        for key in sorted(keys - _lowered(queue, old_pairs, new_pairs, version).keys()):
            old, new = (
                " or ".join(sorted({_shown(queue, key, pair) for pair in pairs})) for pairs in (old_pairs, new_pairs)
            )
            if key == "delivery-limit" and queue["type"] == "quorum" and not is_older(version, "4.0.0"):
                old, new = (text.replace(_UNSET, "RabbitMQ's default of 20") for text in (old, new))
            if old != new:
                yield queue["vhost"], queue["name"], f"policies change its {key}: {old} -> {new}"


def queue_limits(parameters: Iterable[Row]) -> dict[str, float]:
    """Map each vhost that has limits in `parameters` to its `max-queues`, which is infinite if it is not set."""
    limits = {}
    for row in parameters:
        if row.get("component") == "vhost-limits":
            limit = row["value"].get("max-queues") if isinstance(row.get("value"), dict) else None
            limits[row.get("vhost", "")] = limit if isinstance(limit, int) and limit >= 0 else math.inf
    return limits


def _affected(
    queues: Iterable[Row], present: Sections, imported: Sections, version: str
) -> Iterator[tuple[Row, _Pairs, _Pairs, frozenset[PolicyName]]]:
    """Yield each queue whose policies the import changes, as a tuple of four.

    The tuple holds the queue, the pairs of policy and operator policy that may apply to it before the import, those
    that may apply afterwards, and the names of the new or changed policies that may apply afterwards.
    """
    before = _policies(present)
    return _affected_between(queues, before, before | _policies(imported), version)


def _affected_between(
    queues: Iterable[Row], before: Mapping[PolicyName, PolicyRule], after: Mapping[PolicyName, PolicyRule], version: str
) -> Iterator[tuple[Row, _Pairs, _Pairs, frozenset[PolicyName]]]:
    """Yield what `_affected` does, given all policies before and after a change."""
    changed = {name for name in before.keys() | after.keys() if before.get(name) != after.get(name)}
    old = _by_place(before)
    new = _by_place(after)
    changed_vhosts = {vhost for _, vhost, _ in changed}
    for queue in (queue for queue in queues if queue["vhost"] in changed_vhosts):
        places = [(section, queue["vhost"]) for section in _SECTIONS]
        possible_before, possible_after = (
            {
                place: possible_policies(policies_by_place[place], queue["name"], queue["type"], version)
                for place in places
            }
            for policies_by_place in (old, new)
        )
        if possible_before != possible_after:
            names = (
                (*place, policy.name) for place, policies in possible_after.items() for policy in policies if policy
            )
            yield (
                queue,
                _pairs(possible_before.values()),
                _pairs(possible_after.values()),
                frozenset(changed.intersection(names)),
            )


def _pairs(sections: Iterable[Sequence[PolicyRule | None]]) -> _Pairs:
    """Combine each possible policy with each possible operator policy. An empty definition stands for none."""
    return [[policy.definition if policy else {} for policy in pair] for pair in product(*sections)]


def _lowered(queue: Row, old_pairs: _Pairs, new_pairs: _Pairs, version: str) -> dict[str, int]:
    """Return the limits whose lowest possible new value is below their highest possible old one, with that value."""
    old_queue = queue
    new_queue = queue
    # A classic queue enforces its limit before it reads its overflow, when the policy arrives and whenever its broker
    # starts. So it drops what is above a new limit even if it refuses publishers.
    if queue["type"] == "classic" and all(_refuses_publishers(queue, pair) for pair in new_pairs):
        old_queue = _dropping(queue)
    if queue["type"] == "classic":
        new_queue = _dropping(queue)
    lowered = {}
    for key in _KEYS.get(queue["type"], _OF_CLASSIC):
        lowest = min(_limit(new_queue, key, pair, version) for pair in new_pairs)
        if lowest < max(_limit(old_queue, key, pair, version) for pair in old_pairs):
            lowered[key] = int(lowest)
    return lowered


def _dropping(queue: Row) -> Row:
    """Return a classic queue's row with the argument that makes it drop messages at its limit."""
    return {**queue, "arguments": {**(queue.get("arguments") or {}), "x-overflow": "drop-head"}}


def _values(queue: Row, key: str, policies: Sequence[Row]) -> list[object]:
    """Return the values of `key` in the queue's arguments, its policy and its operator policy, where they have one."""
    argument = (queue.get("arguments") or {}).get(f"x-{key}")
    return [value for value in (argument, *(definition.get(key) for definition in policies)) if value is not None]


def _shown(queue: Row, key: str, policies: Sequence[Row]) -> str:
    """Describe the value of `key` that applies to the queue.

    Of several numbers the lowest applies. Other values are all listed, because queue types differ in which one wins.
    """
    values = _values(queue, key, policies)
    if values and all(type(value) is int for value in values):
        return str(min(values, key=_number))
    return " and ".join(dict.fromkeys(map(str, values))) or _UNSET


def _policies(definitions: Sections) -> dict[PolicyName, PolicyRule]:
    """Read the policies and operator policies of the definitions. Malformed ones are left for the import to refuse."""
    candidates = [("policies", row, row) for row in definitions.get("policies", ())]
    parameters = (row for row in definitions.get("parameters", ()) if row.get("component") == "operator_policy")
    candidates += [("parameters", row, row["value"]) for row in parameters if isinstance(row.get("value"), dict)]
    policies: dict[PolicyName, PolicyRule] = {}
    for section, row, body in candidates:
        defaults = {"pattern": None, "definition": None, "priority": 0, "apply-to": "all"}
        policy = {name: body.get(name, default) for name, default in defaults.items()}
        if all(map(isinstance, policy.values(), (str, dict, int, str))):
            name = (section, row.get("vhost", ""), row.get("name", ""))
            policies[name] = policy_rule({**policy, "name": name[2]})
    return policies


def _by_place(policies: Mapping[PolicyName, PolicyRule]) -> Mapping[tuple[str, str], list[PolicyRule]]:
    """Group the policies by section and vhost. Only one of each group applies to a queue."""
    places = defaultdict(list)
    for (section, vhost, _), policy in policies.items():
        places[section, vhost].append(policy)
    return places


def _limit(queue: Row, key: str, policies: Sequence[Row], version: str) -> float:
    """Return the queue's limit for `key` under this pair of policies.

    It is infinite if there is none, or if the queue refuses publishers at the limit instead of dropping messages.
    """
    if key == DEAD_LETTERS:
        return math.inf if _keeps_dead_letters(queue, policies) else 0
    if key.startswith("max-length") and _refuses_publishers(queue, policies):
        return math.inf
    # A stream's policy replaces its argument. In other queues, the lower of the two applies.
    values = (_values({}, key, policies) if queue["type"] == "stream" else []) or _values(queue, key, policies)
    if key == "delivery-limit" and not values and not is_older(version, "4.0.0"):
        return _DEFAULT_DELIVERY_LIMIT
    limit = min(map(_number, values), default=math.inf)
    # DELIVERY_LIMIT is the huge number that rmqcluster sets to mean "unlimited".
    return math.inf if key == "delivery-limit" and limit >= DELIVERY_LIMIT else limit


def _refuses_publishers(queue: Row, policies: Sequence[Row]) -> bool:
    """Tell whether the queue refuses publishers at a limit of its length or size, instead of dropping messages."""
    overflow = _values(queue, "overflow", policies)
    if queue["type"] == "stream" or not overflow:
        return False
    # In a classic queue the argument wins, and in a quorum queue the policy.
    if queue["type"] == "classic":
        return overflow[0] in ("reject-publish", "reject-publish-dlx")
    return overflow[-1] == "reject-publish"


def _keeps_dead_letters(queue: Row, policies: Sequence[Row]) -> bool:
    """Tell whether a quorum queue dead-letters at least once. For the strategy, its argument wins."""
    is_requested = _values(queue, "dead-letter-strategy", policies)[:1] == ["at-least-once"]
    has_exchange = bool(_values(queue, "dead-letter-exchange", policies))
    return is_requested and has_exchange and _refuses_publishers(queue, policies)


def _number(value: object) -> float:
    """Convert a limit to a number: an age such as "7D" to seconds, and a negative or invalid value to infinity."""
    # The check of the length keeps an absurdly long number from reaching `int`, which may refuse it.
    if isinstance(value, str) and value[:-1].isdecimal() and len(value) < 20 and value[-1] in _AGE_SECONDS:
        return int(value[:-1]) * _AGE_SECONDS[value[-1]]
    return value if isinstance(value, int) and value >= 0 else math.inf
