"""The policies that keep the effect of a vhost's policies for queues that become quorum queues. Pure.

No given policy is changed here, since a file may import it again and other queues depend on it. One that stops
applying gets a copy for quorum queues, which leaves out those that exist already. Queues that this does not help get
a policy by their names.
"""

import hashlib
import json
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, Concern, ConcernKind, Row
from rmqcluster.broker.definitions.desired import DELIVERY_LIMIT
from rmqcluster.broker.definitions.name_patterns import exactly, fits, respared
from rmqcluster.broker.definitions.name_patterns import sparing as sparing
from rmqcluster.broker.definitions.policy_resolver import PolicyRule, policy_rule, possible_policies, unsupported_keys
from rmqcluster.broker.definitions.support import MIRRORING
from rmqcluster.broker.definitions.translation import REJECT, REJECT_DLX
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.cluster.core.versions import is_older

PREFIX = "rmqcluster-quorum"  # of the names of the policies that are made here
_LIMIT = "delivery-limit"
_NO_LIMIT = {_LIMIT: DELIVERY_LIMIT}
_OF_CLASSIC = frozenset({*MIRRORING, "max-priority", "queue-mode", "queue-version", "queue-master-locator"})
# They drop no message, so a converted queue may gain them.
_HARMLESS = frozenset(
    {"target-group-size", "queue-leader-locator", "consumer-disconnected-timeout", "dead-letter-strategy"}
    | {"max-in-memory-length", "max-in-memory-bytes"}
)


@dataclass(frozen=True, slots=True)
class QueuePolicy(PolicyRule):
    """A policy or an operator policy, with the `names` of the queues that its pattern matches."""

    names: frozenset[str]

    @classmethod
    def of(cls, row: Row, queues: Iterable[str]) -> "QueuePolicy":
        """A broker's own matches are in the row as "names". Without them, what cannot be decided is a match."""
        rule = policy_rule(row)
        names = row.get("names", (name for name in queues if rule.matches(name) is not False))
        return cls(rule.name, rule.pattern, rule.apply_to, rule.priority, rule.definition, frozenset(names))

    def matches(self, queue_name: str) -> bool:
        return queue_name in self.names

    def row(self, vhost: str) -> Row:
        scope = {"pattern": self.pattern, "apply-to": self.apply_to, "priority": self.priority}
        return {"vhost": vhost, "name": self.name, **scope, "definition": dict(self.definition)}


@dataclass(frozen=True)
class PolicyTranslation:
    """For the policies of one vhost, or for its operator policies."""

    given: Sequence[QueuePolicy]
    version: str
    is_operator: bool = False

    @cached_property
    def _matching(self) -> Mapping[str, Sequence[QueuePolicy]]:
        """By the name of a queue."""
        matching: dict[str, list[QueuePolicy]] = {}
        for policy in self.given:
            for name in policy.names:
                matching.setdefault(name, []).append(policy)
        return matching

    def winners(self, name: str, kind: str, more: Iterable[QueuePolicy] = ()) -> list[QueuePolicy]:
        """Several if their priorities are equal: RabbitMQ does not define which of them applies."""
        policies = (*self._matching.get(name, ()), *more)
        return [policy for policy in possible_policies(policies, name, kind, self.version) if policy]

    def applied(self, queue: Row, kind: str) -> QueuePolicy | None:
        """A live queue's row says which of equal policies it has."""
        winners, named = (
            self.winners(queue["name"], kind),
            queue.get("operator_policy" if self.is_operator else "policy"),
        )
        return next((policy for policy in winners if policy.name == named), winners[0] if winners else None)

    def additions(
        self, converted: Sequence[Row], existing: Collection[str], for_new_queues: bool
    ) -> tuple[list[QueuePolicy], list[Concern]]:
        """For the rows of classic queues that are `converted`, beside the `existing` quorum queues."""
        everything = frozenset({*existing, *(queue["name"] for queue in converted)})
        # What a queue without an operator policy needs is the copy of an empty one.
        nothing = QueuePolicy("", ".*", "all", -1, {}, everything)
        in_use = [self.applied(queue, CLASSIC) or nothing for queue in converted if not self._is_kept(queue, self)]
        has_fallback = any(policy.pattern == ".*" and self._is_lifted(policy) for policy in self._fitting(QUORUM))
        future = [*self._fitting(CLASSIC), *([] if has_fallback else [nothing])] if for_new_queues else []
        added, concerns, taken = [], [], {policy.name for policy in self.given}
        for source in {policy.name: policy for policy in (*in_use, *future)}.values():
            if copy_name(source.name) in taken or not self._needs_copy(source):
                continue
            if copy := self._copy(source, existing):
                added.append(copy)
            elif for_new_queues:
                lacking = f"the policy {source.name}" if source.name else "an unlimited delivery-limit"
                words = f"new quorum queues do not get {lacking}, since a copy would change too many existing ones"
                concerns.append(Concern(ConcernKind.POLICY, words, "give them a policy of their own"))
        with_copies = replace(self, given=[*self.given, *added])
        rest = [queue for queue in converted if not self._is_kept(queue, with_copies)]
        concerns += self._overridden(rest)
        if for_new_queues:
            concerns += self._limiting()
        return [*added, *self._by_names(rest, with_copies)], concerns

    def updated(self, copy: QueuePolicy, source: QueuePolicy) -> QueuePolicy | None:
        """A copy as its source asks for it now, or None if there should be none. Its `names` are not updated."""
        own, is_shared = self._only_of_quorum(copy), source.fits(QUORUM, self.version)
        if not source.fits(CLASSIC, self.version) or (is_shared and not own and not self._needs_copy(source)):
            return None
        wanted = self._wanted(source, {})
        definition = wanted | (_NO_LIMIT if self.is_operator or not (wanted or own) else {}) | own
        pattern = copy.pattern if copy.pattern == source.pattern else respared(copy.pattern, source.pattern)
        return QueuePolicy(copy.name, pattern, "quorum_queues", source.priority + is_shared, definition, copy.names)

    def serves(self, ours: QueuePolicy, queue: Row) -> bool:
        """Does an added policy still give a converted queue what it would get as a classic queue?"""
        arguments, own = queue["arguments"], self._only_of_quorum(ours)

        def deciding(effect: Row) -> Row:
            """Without what the queue's arguments say anyway."""
            idle = {"overflow"} if effect.get("overflow") == arguments.get("x-overflow") else set()
            idle |= {"expires"} if 0 < arguments.get("x-expires", 0) <= effect.get("expires", 0) else set()
            return {key: value for key, value in effect.items() if key not in idle and key not in own}

        sources: Sequence[QueuePolicy | None] = self.winners(queue["name"], CLASSIC) or [None]
        return any(deciding(self._wanted(source, arguments)) == deciding(self._effect(ours)) for source in sources)

    def _only_of_quorum(self, policy: QueuePolicy) -> dict[str, Any]:
        """Keys that no source can have, and that an operator has therefore added to one of ours."""
        keys = unsupported_keys(CLASSIC, self.version) | _HARMLESS
        return {key: value for key, value in policy.definition.items() if key in keys and {key: value} != _NO_LIMIT}

    def _fitting(self, kind: str) -> list[QueuePolicy]:
        return [policy for policy in self.given if policy.fits(kind, self.version)]

    def _is_lifted(self, policy: QueuePolicy) -> bool:
        value = policy.definition.get(_LIMIT)
        return isinstance(value, int) and (value >= DELIVERY_LIMIT or (value < 0 and not is_older(self.version, "4.0")))

    def _effect(self, policy: QueuePolicy) -> dict[str, Any]:
        ignored = _OF_CLASSIC | _HARMLESS | ({_LIMIT} if self._is_lifted(policy) else set())
        return {key: value for key, value in policy.definition.items() if key not in ignored}

    def _wanted(self, source: QueuePolicy | None, arguments: Row) -> dict[str, Any]:
        """In a quorum queue the policy's overflow, and on 3.13 its expires, wins where the argument did."""
        wanted = self._effect(source) if source else {}
        if wanted.get("overflow") == REJECT_DLX:
            wanted["overflow"] = REJECT
        if "overflow" in wanted and arguments.get("x-overflow", wanted["overflow"]) != wanted["overflow"]:
            del wanted["overflow"]
        if is_older(self.version, "4.0") and 0 < arguments.get("x-expires", 0) < wanted.get("expires", 0):
            del wanted["expires"]
        return wanted

    def _is_kept(self, queue: Row, after: "PolicyTranslation") -> bool:
        wanted = self._wanted(self.applied(queue, CLASSIC), queue.get("arguments", {}))
        winners = after.winners(queue["name"], QUORUM)
        return all(self._gives(policy, wanted) for policy in winners) if winners else not (wanted or self.is_operator)

    def _gives(self, policy: QueuePolicy, wanted: Row) -> bool:
        return self._effect(policy) == wanted and (self._is_lifted(policy) or not self.is_operator)

    def _needs_copy(self, source: QueuePolicy) -> bool:
        wanted = self._wanted(source, {})
        if not (wanted or self.is_operator):
            return False
        return not (source.fits(QUORUM, self.version) and self._gives(source, wanted))

    def _copy(self, source: QueuePolicy, existing: Collection[str]) -> QueuePolicy | None:
        priority = source.priority + (1 if source.name and source.fits(QUORUM, self.version) else 0)
        spared = sorted(
            name
            for name in source.names.intersection(existing)
            if all(policy.priority <= priority for policy in self.winners(name, QUORUM))
        )
        pattern = sparing(source.pattern, spared)
        if spared and not fits(pattern, self.version):
            return None
        definition = self._wanted(source, {}) | (_NO_LIMIT if self.is_operator else {})
        names = source.names - set(spared)
        return QueuePolicy(copy_name(source.name), pattern, "quorum_queues", priority, definition, names)

    def _by_names(self, queues: Sequence[Row], after: "PolicyTranslation") -> Iterator[QueuePolicy]:
        groups: dict[tuple[str, int], tuple[Row, list[str]]] = {}
        for queue in queues:
            rivals = after.winners(queue["name"], QUORUM)
            definition = self._wanted(self.applied(queue, CLASSIC), queue.get("arguments", {}))
            definition |= {
                key: value for rival in rivals for key, value in rival.definition.items() if key in _HARMLESS
            }
            if self.is_operator or not definition:  # a policy cannot be empty
                definition |= _NO_LIMIT
            priority = int(rivals[0].priority) + 1 if rivals else 0
            _, names = groups.setdefault((json.dumps(definition, sort_keys=True), priority), (definition, []))
            names.append(queue["name"])
        for (_, priority), (shared, names) in groups.items():
            for pattern, part in exactly(names):
                digest = hashlib.sha256(json.dumps(part).encode()).hexdigest()[:10]
                yield QueuePolicy(f"{PREFIX}.{digest}", pattern, "quorum_queues", priority, shared, frozenset(part))

    def _overridden(self, queues: Sequence[Row]) -> Iterator[Concern]:
        for queue in queues:
            before = self.applied(queue, CLASSIC)
            if rivals := [policy.name for policy in self.winners(queue["name"], QUORUM) if policy != before]:
                words = (
                    f"the policy {listed(tuple(rivals))} would begin to apply; an added policy keeps it from doing so"
                )
                yield Concern(ConcernKind.POLICY, words, queue=queue["name"])

    def _limiting(self) -> Iterator[Concern]:
        for policy in self._fitting(QUORUM):
            is_limited = self.is_operator or _LIMIT in policy.definition
            if is_limited and not self._is_lifted(policy) and not policy.fits(CLASSIC, self.version):
                words = f"new queues that match the policy {policy.name} get a delivery limit, as its quorum queues do"
                yield Concern(ConcernKind.POLICY, words)


def copy_name(source: str) -> str:
    return f"{PREFIX}-{source}" if source else PREFIX
