"""A source's policies as this cluster needs them to have the same effect. Pure.

Each keeps its name and its other keys. `PolicyTranslation` adds policies only for the queues that this does not help.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, Concern, ConcernKind, Row
from rmqcluster.broker.definitions.name_patterns import exactly, fits, sparing
from rmqcluster.broker.definitions.patterns import pattern_matches
from rmqcluster.broker.definitions.rows import digest
from rmqcluster.broker.definitions.support import MIRRORING, Target
from rmqcluster.broker.definitions.translation_policies import PolicyTranslation, QueuePolicy
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.cluster.core.versions import is_older

_VOIDING = frozenset({*MIRRORING, "queue-mode", "queue-master-locator"})  # with one, only classic queues get a policy
_NO_EFFECT = {"queue-version": 2}  # a policy cannot be empty


class SourcePolicies:
    """Those of one vhost, or its operator policies. `own`: this cluster's other queues in that vhost."""

    def __init__(
        self,
        given: Sequence[Row],
        queues: Mapping[str, Row],
        own: Collection[str],
        target: Target,
        *,
        is_operator: bool,
    ) -> None:
        self._queues, self._own, self._target, self._is_operator = queues, own, target, is_operator
        self.changes: list[Concern] = []
        stripped = [policy for row in given for policy in self._stripped(row)]
        self.translation = PolicyTranslation(list(self._needed(stripped)), target.version, is_operator)

    def completed(self, converted: Sequence[Row], source_version: str) -> tuple[list[QueuePolicy], list[Concern]]:
        """All policies, for the rows of the classic queues that become quorum queues; and what to know about them."""
        translation, quorum = self.translation, [row for row in self._queues.values() if row["type"] == QUORUM]
        # RabbitMQ 4 has a default delivery limit, which the source's quorum queues and their successors did not have.
        lifts = self._is_operator and is_older(source_version, "4.0") and not is_older(self._target.version, "4.0")
        spared = [
            row["name"]
            for row in quorum
            if not lifts or translation.applied(row, QUORUM) != translation.applied(row, CLASSIC)
        ]
        added, concerns = translation.additions(converted, {*spared, *self._own}, lifts)
        for policy in added:
            why = "gives quorum queues no delivery limit" if self._is_operator else "keeps the effect for quorum queues"
            self._note(policy.name, f"is added: it {why}")
        return [*translation.given, *added], concerns

    def _stripped(self, row: Row) -> Iterator[QueuePolicy]:
        name, pattern, definition = row["name"], row["pattern"], row["definition"] or {}
        removed = [key for key in definition if key in (*_VOIDING, *_NO_EFFECT, *self._target.refused_keys(definition))]
        kept = {key: value for key, value in definition.items() if key not in removed}
        # Without those keys it would begin to apply to the source's quorum queues and streams.
        others = [other for other, queue in self._queues.items() if queue["type"] != CLASSIC]
        candidates = [*self._own, *(others if _VOIDING.intersection(removed) else ())]
        is_for_queues = row.get("apply-to") != "exchanges"
        spared = sorted(other for other in candidates if is_for_queues and pattern_matches(pattern, other) is not False)
        if removed and kept:
            self._note(name, f"keeps {', '.join(kept)}, and loses {', '.join(removed)}")
        if spared and kept:
            self._note(name, f"leaves out {listed(tuple(spared))}, to which it did not apply")
        names = frozenset(other for other in self._queues.keys() - spared if self._matches(row, other))
        policy = QueuePolicy(
            name, sparing(pattern, spared), row.get("apply-to", "all"), row.get("priority", 0), kept, names
        )
        if not spared or fits(policy.pattern, self._target.version):
            yield policy
            return
        self._note(name, "cannot leave out so many queues, so it lists its own: later queues do not get it")
        if policy.apply_to == "all" and not self._is_operator:
            yield replace(policy, pattern=pattern, apply_to="exchanges", names=frozenset())
        scope = "queues" if policy.apply_to == "all" else policy.apply_to
        for exact, share in exactly(names):
            yield QueuePolicy(f"{name}.{digest(share)}", exact, scope, policy.priority, kept, frozenset(share))

    def _matches(self, row: Row, queue: str) -> bool:
        """If only Erlang can read the pattern, the source's statistics say whether the queue has this policy."""
        matches = pattern_matches(row["pattern"], queue)
        named = self._queues[queue].get("operator_policy" if self._is_operator else "policy")
        return named == row["name"] if matches is None else matches

    def _needed(self, policies: Sequence[QueuePolicy]) -> Iterator[QueuePolicy]:
        for policy in policies:
            if policy.definition:
                yield policy
            elif any(other.definition and other.priority <= policy.priority for other in policies):
                self._note(policy.name, "has no key left; it stays, to keep policies of lower priority from applying")
                yield replace(policy, definition=_NO_EFFECT)
            else:
                self._note(policy.name, "has no key left, and is left out")

    def _note(self, name: str, words: str) -> None:
        self.changes.append(Concern(ConcernKind.POLICY, f"the {'operator ' * self._is_operator}policy {name} {words}"))
