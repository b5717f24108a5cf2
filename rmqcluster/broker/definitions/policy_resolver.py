"""Works out which policy RabbitMQ applies to a queue. Pure.

A queue gets at most one policy and one operator policy. In each case, that is the one with the highest priority among
those that match the queue's name and type, and that have no key which its type does not support. An unknown version of
RabbitMQ counts as the newest.
"""

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

from rmqcluster.broker.definitions.patterns import pattern_matches
from rmqcluster.broker.definitions.support import MIRRORING
from rmqcluster.cluster.core.versions import is_older

Row = Mapping[str, Any]

_OWN_SCOPE = {"classic": "classic_queues", "quorum": "quorum_queues", "stream": "streams"}  # as in "apply-to"
# The policy keys that only some queue types support, from their `capabilities/0` in RabbitMQ 3.13 to 4.3.
_OF_CLASSIC = (*MIRRORING, "max-priority", "queue-mode", "queue-master-locator")
_OF_QUORUM = (
    *("delivery-limit", "dead-letter-strategy", "target-group-size"),
    *("max-in-memory-length", "max-in-memory-bytes"),
)
_OF_STREAMS = ("max-age", "stream-max-segment-size-bytes", "initial-cluster-size")
_OF_CLASSIC_AND_QUORUM = (
    *("expires", "message-ttl", "max-length", "overflow"),
    *("dead-letter-exchange", "dead-letter-routing-key"),
)
_UNSUPPORTED = {
    "classic": frozenset({*_OF_QUORUM, *_OF_STREAMS}),
    "quorum": frozenset({*_OF_CLASSIC, *_OF_STREAMS}),
    "stream": frozenset({*_OF_CLASSIC, *_OF_QUORUM, *_OF_CLASSIC_AND_QUORUM}),
}


def unsupported_keys(kind: str, version: str) -> frozenset[str]:
    """Return the policy keys that queues of the type `kind` do not support. None are known for a plugin's type.

    For such a queue, RabbitMQ ignores the whole of a policy that has one of them.
    """
    keys = _UNSUPPORTED.get(kind, frozenset())
    return keys | {"queue-leader-locator"} if kind == "classic" and is_older(version, "4.0.0") else keys


@dataclass(frozen=True, slots=True)
class PolicyRule:
    """A policy or an operator policy. In its methods, `kind` is the type of a queue."""

    name: str
    pattern: str
    apply_to: str
    priority: int
    definition: Row

    def matches(self, queue_name: str) -> bool | None:
        """Tell whether the pattern matches this name. Return None if that cannot be decided here."""
        return pattern_matches(self.pattern, queue_name)

    def is_meant_for(self, kind: str) -> bool:
        """Tell whether its `apply-to` covers queues of this type."""
        return self.apply_to in ("all", "queues", _OWN_SCOPE.get(kind))

    def voiding_keys(self, kind: str, version: str) -> frozenset[str]:
        """Return the keys because of which RabbitMQ ignores this policy for queues of this type."""
        return unsupported_keys(kind, version).intersection(self.definition)

    def fits(self, kind: str, version: str) -> bool:
        """Tell whether the policy can apply to queues of this type, whatever their names."""
        return self.is_meant_for(kind) and not self.voiding_keys(kind, version)


AnyRule = TypeVar("AnyRule", bound=PolicyRule)


def policy_rule(row: Row) -> PolicyRule:
    """Build a rule from a policy's row in the management API or in a definitions file."""
    scope = row.get("apply-to", "all")
    priority = row.get("priority", 0)
    return PolicyRule(row.get("name", ""), row["pattern"], scope, priority, row["definition"] or {})


def possible_policies(policies: Iterable[AnyRule], queue_name: str, kind: str, version: str) -> list[AnyRule | None]:
    """Return the policies that may be in force for a queue. None in the list stands for no policy.

    `policies` are those of one vhost, or its operator policies. There are several answers if a pattern cannot be
    decided, or if priorities are equal, since RabbitMQ does not define which one then wins.
    """
    fitting = [(policy, policy.matches(queue_name)) for policy in policies if policy.fits(kind, version)]
    highest = max((policy.priority for policy, matches in fitting if matches), default=-math.inf)
    possible = [policy for policy, matches in fitting if matches is not False and policy.priority >= highest]
    return [*possible] if highest > -math.inf else [*possible, None]


def possible_definitions(queue: Row, rows: Iterable[Row], version: str) -> list[Row]:
    """Return the definitions of a queue's `possible_policies`, with an empty one for no policy.

    `queue` and the policies in `rows` are as the management API lists them. The latter may be of any vhost.
    """
    policies = (policy_rule(row) for row in rows if row["vhost"] == queue["vhost"])
    possible = possible_policies(policies, queue["name"], queue["type"], version)
    return [policy.definition if policy else {} for policy in possible]


def merged(policy: PolicyRule | None, operator_policy: PolicyRule | None) -> dict[str, Any]:
    """Return the effective definition.

    Where both have a key, the lower of two numbers wins. For any other values, the operator policy wins.
    """
    user_definition: Row = policy.definition if policy else {}
    operator_definition: Row = operator_policy.definition if operator_policy else {}
    numeric_keys = [
        key
        for key in user_definition.keys() & operator_definition.keys()
        if type(user_definition[key]) is type(operator_definition[key]) is int
    ]
    # Only a delivery limit can be negative, which means no limit.
    lower = {
        key: min(user_definition[key], operator_definition[key], key=lambda limit: math.inf if limit < 0 else limit)
        for key in numeric_keys
    }
    return {**user_definition, **operator_definition, **lower}
