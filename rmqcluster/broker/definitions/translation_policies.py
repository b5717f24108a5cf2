"""Works out which policies to add so that a vhost's policies keep their effect on converted queues. Pure.

RabbitMQ ignores a whole policy for a quorum queue if it has a key for classic queues, or applies only to those. No
existing policy is changed, since a file may import it again, and other queues depend on it. Two kinds of policy are
added instead, both for quorum queues only:

- A *copy* of a policy that would stop applying, its *source*. The copy's pattern *spares* (excludes) the quorum queues
  that exist already.
- A *list*, which names the queues that no copy gives the right settings.

Added operator policies also *lift* the delivery limit: they set it so high that it is never reached.
"""

import hashlib
import json
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from rmqcluster.base.text import listed
from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, Concern, ConcernKind, Row
from rmqcluster.broker.definitions.name_patterns import exactly, fits, respared, sparing
from rmqcluster.broker.definitions.policy_resolver import PolicyRule, policy_rule, possible_policies, unsupported_keys
from rmqcluster.broker.definitions.support import MIRRORING
from rmqcluster.broker.definitions.translation import REJECT, REJECT_DLX
from rmqcluster.cluster.core.queues.delivery_limit import DELIVERY_LIMIT
from rmqcluster.cluster.core.versions import is_older

PREFIX = "rmqcluster-quorum"  # how the names of all added policies begin
_LIMIT = "delivery-limit"
_NO_LIMIT = {_LIMIT: DELIVERY_LIMIT}  # DELIVERY_LIMIT is so high that it means "unlimited"
# Keys that only classic queues use.
_OF_CLASSIC = frozenset({*MIRRORING, "max-priority", "queue-mode", "queue-version", "queue-master-locator"})
# These keys cause no message to be dropped, so a converted queue may gain them.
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
        """Build a policy from its row, and work out which of these queue names it matches.

        If the row has the broker's own matches as "names", those are used. Otherwise a pattern that cannot be decided
        counts as a match.
        """
        rule = policy_rule(row)
        names = row.get("names", (name for name in queues if rule.matches(name) is not False))
        return cls(rule.name, rule.pattern, rule.apply_to, rule.priority, rule.definition, frozenset(names))

    def matches(self, queue_name: str) -> bool:
        return queue_name in self.names

    def row(self, vhost: str) -> Row:
        """Return the policy as a row of a definitions file's `policies`."""
        scope = {"pattern": self.pattern, "apply-to": self.apply_to, "priority": self.priority}
        return {"vhost": vhost, "name": self.name, **scope, "definition": dict(self.definition)}


@dataclass(frozen=True)
class PolicyTranslation:
    """Plans the additions to the `given` policies of one vhost, or to its operator policies.

    In the methods, `kind` is the type of a queue.
    """

    given: Sequence[QueuePolicy]
    version: str
    is_operator: bool = False

    @cached_property
    def _matching(self) -> Mapping[str, Sequence[QueuePolicy]]:
        """The given policies whose patterns match each queue, by its name."""
        matching: dict[str, list[QueuePolicy]] = {}
        for policy in self.given:
            for name in policy.names:
                matching.setdefault(name, []).append(policy)
        return matching

    def winners(self, name: str, kind: str, more: Iterable[QueuePolicy] = ()) -> list[QueuePolicy]:
        """Return the policies that may apply to a queue of this name and type, among the given ones and `more`.

        There are several if their priorities are equal, since RabbitMQ does not define which one then wins.
        """
        policies = (*self._matching.get(name, ()), *more)
        return [policy for policy in possible_policies(policies, name, kind, self.version) if policy]

    def applied(self, queue: Row, kind: str) -> QueuePolicy | None:
        """Return the policy that applies to the queue as this type, or None.

        Among policies of equal priority, prefer the one that a live queue's row names.
        """
        winners = self.winners(queue["name"], kind)
        reported_name = queue.get("operator_policy" if self.is_operator else "policy")
        return next((policy for policy in winners if policy.name == reported_name), winners[0] if winners else None)

    def additions(
        self, converted: Sequence[Row], existing: Collection[str], for_new_queues: bool
    ) -> tuple[list[QueuePolicy], list[Concern]]:
        """Return the policies to add for the classic queues that are `converted`, and the concerns to report.

        `existing` has the names of the present quorum queues, whose policies must not change. With `for_new_queues`,
        copies are also added for the quorum queues that will be declared in place of classic ones.
        """
        all_names = frozenset({*existing, *(queue["name"] for queue in converted)})
        # A queue without an operator policy still needs its delivery limit lifted. It gets the copy of this empty
        # one.
        empty_policy = QueuePolicy("", ".*", "all", -1, {}, all_names)
        in_use = [self.applied(queue, CLASSIC) or empty_policy for queue in converted if not self._is_kept(queue, self)]
        has_fallback = any(policy.pattern == ".*" and self._is_lifted(policy) for policy in self._fitting(QUORUM))
        for_future: list[QueuePolicy] = []
        if for_new_queues:
            for_future = self._fitting(CLASSIC)
            if not has_fallback:
                for_future.append(empty_policy)
        added = []
        concerns = []
        taken_names = {policy.name for policy in self.given}
        for source in {policy.name: policy for policy in (*in_use, *for_future)}.values():
            if copy_name(source.name) in taken_names or not self._needs_copy(source):
                continue
            if copy := self._copy(source, existing):
                added.append(copy)
            elif for_new_queues:
                lacking = f"the policy {source.name}" if source.name else "an unlimited delivery-limit"
                text = f"new quorum queues do not get {lacking}, since a copy would change too many existing ones"
                concerns.append(Concern(ConcernKind.POLICY, text, "give them a policy of their own"))
        with_copies = replace(self, given=[*self.given, *added])
        unserved = [queue for queue in converted if not self._is_kept(queue, with_copies)]
        concerns += self._overridden(unserved)
        if for_new_queues:
            concerns += self._limiting()
        return [*added, *self._by_names(unserved, with_copies)], concerns

    def updated(self, copy: QueuePolicy, source: QueuePolicy) -> QueuePolicy | None:
        """Return a copy as its source calls for it now, or None if there should be no copy any more.

        Keys that the operator has added to the copy are kept. Its `names` are not updated.
        """
        added_keys = self._only_of_quorum(copy)
        source_fits_quorum = source.fits(QUORUM, self.version)
        if not source.fits(CLASSIC, self.version) or (
            source_fits_quorum and not added_keys and not self._needs_copy(source)
        ):
            return None
        wanted = self._wanted(source, {})
        definition = wanted | (_NO_LIMIT if self.is_operator or not (wanted or added_keys) else {}) | added_keys
        pattern = copy.pattern if copy.pattern == source.pattern else respared(copy.pattern, source.pattern)
        return QueuePolicy(
            copy.name, pattern, "quorum_queues", source.priority + source_fits_quorum, definition, copy.names
        )

    def serves(self, ours: QueuePolicy, queue: Row) -> bool:
        """Tell whether the added policy `ours` still gives a converted queue what it would get as a classic queue."""
        arguments = queue["arguments"]
        added_keys = self._only_of_quorum(ours)

        def deciding(effect: Row) -> Row:
            """Return the effect without the operator's additions, and without what the queue's arguments say anyway."""
            redundant = {"overflow"} if effect.get("overflow") == arguments.get("x-overflow") else set()
            redundant |= {"expires"} if 0 < arguments.get("x-expires", 0) <= effect.get("expires", 0) else set()
            return {key: value for key, value in effect.items() if key not in redundant and key not in added_keys}

        sources: Sequence[QueuePolicy | None] = self.winners(queue["name"], CLASSIC) or [None]
        return any(deciding(self._wanted(source, arguments)) == deciding(self._effect(ours)) for source in sources)

    def _only_of_quorum(self, policy: QueuePolicy) -> dict[str, Any]:
        """Return the keys of an added policy that cannot have come from a source, so that an operator has added
        them.
        """
        keys = unsupported_keys(CLASSIC, self.version) | _HARMLESS
        return {key: value for key, value in policy.definition.items() if key in keys and {key: value} != _NO_LIMIT}

    def _fitting(self, kind: str) -> list[QueuePolicy]:
        """Return the given policies that can apply to queues of this type."""
        return [policy for policy in self.given if policy.fits(kind, self.version)]

    def _is_lifted(self, policy: QueuePolicy) -> bool:
        """Tell whether the policy sets a delivery limit that amounts to none."""
        value = policy.definition.get(_LIMIT)
        # DELIVERY_LIMIT is our number for "unlimited". From 4.0 on, RabbitMQ reads a negative limit that way too.
        return isinstance(value, int) and (value >= DELIVERY_LIMIT or (value < 0 and not is_older(self.version, "4.0")))

    def _effect(self, policy: QueuePolicy) -> dict[str, Any]:
        """Return the part of a policy's definition that has to be the same before and after a conversion."""
        ignored = _OF_CLASSIC | _HARMLESS | ({_LIMIT} if self._is_lifted(policy) else set())
        return {key: value for key, value in policy.definition.items() if key not in ignored}

    def _wanted(self, source: QueuePolicy | None, arguments: Row) -> dict[str, Any]:
        """Return the definition that gives a quorum queue with these arguments what `source` gave the classic one.

        In a quorum queue the policy's overflow, and on 3.13 its expires, wins over the argument. In a classic queue the
        argument won, so such a key is left out.
        """
        wanted = self._effect(source) if source else {}
        if wanted.get("overflow") == REJECT_DLX:
            wanted["overflow"] = REJECT
        if "overflow" in wanted and arguments.get("x-overflow", wanted["overflow"]) != wanted["overflow"]:
            del wanted["overflow"]
        if is_older(self.version, "4.0") and 0 < arguments.get("x-expires", 0) < wanted.get("expires", 0):
            del wanted["expires"]
        return wanted

    def _is_kept(self, queue: Row, after: "PolicyTranslation") -> bool:
        """Tell whether a queue keeps its effective policy as a quorum queue, given the policies of `after`."""
        wanted = self._wanted(self.applied(queue, CLASSIC), queue.get("arguments", {}))
        winners = after.winners(queue["name"], QUORUM)
        return all(self._gives(policy, wanted) for policy in winners) if winners else not (wanted or self.is_operator)

    def _gives(self, policy: QueuePolicy, wanted: Row) -> bool:
        """Tell whether the policy has exactly the wanted effect and, if it is an operator policy, lifts the limit."""
        return self._effect(policy) == wanted and (self._is_lifted(policy) or not self.is_operator)

    def _needs_copy(self, source: QueuePolicy) -> bool:
        """Tell whether quorum queues need a copy of this policy, because it would not give them the same by itself."""
        wanted = self._wanted(source, {})
        if not (wanted or self.is_operator):
            return False
        return not (source.fits(QUORUM, self.version) and self._gives(source, wanted))

    def _copy(self, source: QueuePolicy, existing: Collection[str]) -> QueuePolicy | None:
        """Return the copy of a policy, or None if its pattern would have to exclude too many `existing` quorum
        queues.
        """
        # If the source applies to quorum queues too, the copy has to outrank it.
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
        """Yield lists: policies that name these queues, give them their old settings, and outrank those of `after`."""
        groups: dict[tuple[str, int], tuple[Row, list[str]]] = {}
        for queue in queues:
            rivals = after.winners(queue["name"], QUORUM)
            definition = self._wanted(self.applied(queue, CLASSIC), queue.get("arguments", {}))
            definition |= {
                key: value for rival in rivals for key, value in rival.definition.items() if key in _HARMLESS
            }
            if self.is_operator or not definition:  # A policy cannot be empty.
                definition |= _NO_LIMIT
            priority = int(rivals[0].priority) + 1 if rivals else 0
            _, names = groups.setdefault((json.dumps(definition, sort_keys=True), priority), (definition, []))
            names.append(queue["name"])
        for (_, priority), (group_definition, names) in groups.items():
            for pattern, listed_names in exactly(names):
                digest = hashlib.sha256(json.dumps(listed_names).encode()).hexdigest()[:10]
                yield QueuePolicy(
                    f"{PREFIX}.{digest}", pattern, "quorum_queues", priority, group_definition, frozenset(listed_names)
                )

    def _overridden(self, queues: Sequence[Row]) -> Iterator[Concern]:
        """Yield a concern for each of these queues that would come under another policy if no list were added."""
        for queue in queues:
            old_policy = self.applied(queue, CLASSIC)
            if rivals := [policy.name for policy in self.winners(queue["name"], QUORUM) if policy != old_policy]:
                text = (
                    f"the policy {listed(tuple(rivals))} would begin to apply; an added policy keeps it from doing so"
                )
                yield Concern(ConcernKind.POLICY, text, queue=queue["name"])

    def _limiting(self) -> Iterator[Concern]:
        """Yield a concern for each policy for quorum queues alone that would give new queues a delivery limit."""
        for policy in self._fitting(QUORUM):
            is_limited = self.is_operator or _LIMIT in policy.definition
            if is_limited and not self._is_lifted(policy) and not policy.fits(CLASSIC, self.version):
                text = f"new queues that match the policy {policy.name} get a delivery limit, as its quorum queues do"
                yield Concern(ConcernKind.POLICY, text)


def copy_name(source: str) -> str:
    """Return the name for the copy of this policy. "" stands for the empty policy, whose copy only lifts the limit."""
    return f"{PREFIX}-{source}" if source else PREFIX
