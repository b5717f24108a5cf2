"""Translates the policies of a migration's source (the old broker), so that they have the same effect here.

A policy loses the keys that this cluster refuses or that are specific to classic queues, and may be left out if no key
remains. Its pattern is narrowed so that it reaches no queue to which it did not apply. It keeps its name, unless that
pattern would be too long (see `_stripped`). Where all this is not enough for a queue, `PolicyTranslation` adds further
policies. Nothing here contacts a broker.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from rmqcluster.base.text import listed
from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, Concern, ConcernKind, Row
from rmqcluster.broker.definitions.name_patterns import exactly, fits, sparing
from rmqcluster.broker.definitions.patterns import pattern_matches
from rmqcluster.broker.definitions.rows import digest
from rmqcluster.broker.definitions.support import MIRRORING, Target
from rmqcluster.broker.definitions.translation_policies import PolicyTranslation, QueuePolicy
from rmqcluster.cluster.core.versions import is_older

# A policy that has one of these keys applies only to classic queues.
_VOIDING = frozenset({*MIRRORING, "queue-mode", "queue-master-locator"})
_NO_EFFECT = {"queue-version": 2}  # a definition that changes nothing, since a policy cannot be empty


class SourcePolicies:
    """The policies, or the operator policies, of one vhost of the source, translated for this cluster.

    `given` are their rows, and `queues` the source's queues that are copied. `own` are the other queues that this
    cluster has in that vhost. `changes` collects a note for each change to a policy.
    """

    def __init__(
        self,
        given: Sequence[Row],
        queues: Mapping[str, Row],
        own: Collection[str],
        target: Target,
        *,
        is_operator: bool,
    ) -> None:
        self._queues = queues
        self._own = own
        self._target = target
        self._is_operator = is_operator
        self.changes: list[Concern] = []
        stripped = [policy for row in given for policy in self._stripped(row)]
        self.translation = PolicyTranslation(list(self._needed(stripped)), target.version, is_operator)

    def completed(self, converted: Sequence[Row], source_version: str) -> tuple[list[QueuePolicy], list[Concern]]:
        """Return all policies that the vhost needs here, including added ones, and the caveats about them.

        `converted` are the rows of the classic queues that become quorum queues.
        """
        translation = self.translation
        quorum_queues = [row for row in self._queues.values() if row["type"] == QUORUM]
        # RabbitMQ 4 has a default delivery limit. An older source had none, so an operator policy lifts it.
        lifts_delivery_limit = (
            self._is_operator and is_older(source_version, "4.0") and not is_older(self._target.version, "4.0")
        )
        spared = [
            row["name"]
            for row in quorum_queues
            if not lifts_delivery_limit or translation.applied(row, QUORUM) != translation.applied(row, CLASSIC)
        ]
        added, concerns = translation.additions(converted, {*spared, *self._own}, lifts_delivery_limit)
        for policy in added:
            purpose = (
                "gives quorum queues no delivery limit" if self._is_operator else "keeps the effect for quorum queues"
            )
            self._note(policy.name, f"is added: it {purpose}")
        return [*translation.given, *added], concerns

    def _stripped(self, row: Row) -> Iterator[QueuePolicy]:
        """Yield the policy without the keys that it cannot keep, and limited to the queues that it applied to.

        Usually that is one policy. If a pattern that excludes the other queues would be too long, it becomes several
        policies that list their queues by name.
        """
        name = row["name"]
        pattern = row["pattern"]
        definition = row["definition"] or {}
        removed_keys = [
            key for key in definition if key in (*_VOIDING, *_NO_EFFECT, *self._target.refused_keys(definition))
        ]
        kept_definition = {key: value for key, value in definition.items() if key not in removed_keys}
        # Without its classic-only keys, the policy would begin to apply to the source's quorum queues and
        # streams. It must not apply to this cluster's own queues either.
        non_classic = [queue_name for queue_name, queue in self._queues.items() if queue["type"] != CLASSIC]
        candidates = [*self._own, *(non_classic if _VOIDING.intersection(removed_keys) else ())]
        is_for_queues = row.get("apply-to") != "exchanges"
        excluded = sorted(
            queue_name
            for queue_name in candidates
            if is_for_queues and pattern_matches(pattern, queue_name) is not False
        )
        if removed_keys and kept_definition:
            self._note(name, f"keeps {', '.join(kept_definition)}, and loses {', '.join(removed_keys)}")
        if excluded and kept_definition:
            self._note(name, f"leaves out {listed(tuple(excluded))}, to which it did not apply")
        matched_names = frozenset(
            queue_name for queue_name in self._queues.keys() - excluded if self._matches(row, queue_name)
        )
        policy = QueuePolicy(
            name,
            sparing(pattern, excluded),
            row.get("apply-to", "all"),
            row.get("priority", 0),
            kept_definition,
            matched_names,
        )
        if not excluded or fits(policy.pattern, self._target.version):
            yield policy
            return
        self._note(name, "cannot leave out so many queues, so it lists its own: later queues do not get it")
        if policy.apply_to == "all" and not self._is_operator:
            yield replace(policy, pattern=pattern, apply_to="exchanges", names=frozenset())
        scope = "queues" if policy.apply_to == "all" else policy.apply_to
        for exact_pattern, listed_names in exactly(matched_names):
            yield QueuePolicy(
                f"{name}.{digest(listed_names)}",
                exact_pattern,
                scope,
                policy.priority,
                kept_definition,
                frozenset(listed_names),
            )

    def _matches(self, row: Row, queue: str) -> bool:
        """Tell whether the policy's pattern matches this queue's name.

        If only Erlang can interpret the pattern, use the policy that the source reports for the queue.
        """
        matches = pattern_matches(row["pattern"], queue)
        reported_policy = self._queues[queue].get("operator_policy" if self._is_operator else "policy")
        return reported_policy == row["name"] if matches is None else matches

    def _needed(self, policies: Sequence[QueuePolicy]) -> Iterator[QueuePolicy]:
        """Yield the policies. One with no key left stays only if another has keys, and no higher priority."""
        for policy in policies:
            if policy.definition:
                yield policy
            elif any(other.definition and other.priority <= policy.priority for other in policies):
                self._note(policy.name, "has no key left; it stays, to keep policies of lower priority from applying")
                yield replace(policy, definition=_NO_EFFECT)
            else:
                self._note(policy.name, "has no key left, and is left out")

    def _note(self, name: str, change: str) -> None:
        self.changes.append(Concern(ConcernKind.POLICY, f"the {'operator ' * self._is_operator}policy {name} {change}"))
