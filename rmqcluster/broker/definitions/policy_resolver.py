"""Which policy RabbitMQ applies to a queue. Pure.

A queue gets one policy and one operator policy: each time that with the highest priority among those that match its
name and type, and have no key that its type does not support. An unknown version counts as the newest.
"""

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

from rmqcluster.broker.definitions.patterns import pattern_matches
from rmqcluster.broker.definitions.support import MIRRORING
from rmqcluster.cluster.core.versions import is_older

Row = Mapping[str, Any]

_OWN_SCOPE = {"classic": "classic_queues", "quorum": "quorum_queues", "stream": "streams"}
# From `capabilities/0` of the queue types in RabbitMQ 3.13 to 4.3.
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
    """RabbitMQ ignores a whole policy that has one of these. None are known for a plugin's type of queue."""
    keys = _UNSUPPORTED.get(kind, frozenset())
    return keys | {"queue-leader-locator"} if kind == "classic" and is_older(version, "4.0.0") else keys


@dataclass(frozen=True, slots=True)
class PolicyRule:
    """A policy or an operator policy. Wherever it is asked, `kind` is the type of a queue."""

    name: str
    pattern: str
    apply_to: str
    priority: int
    definition: Row

    def matches(self, queue_name: str) -> bool | None:
        """None if the pattern cannot be judged here."""
        return pattern_matches(self.pattern, queue_name)

    def is_meant_for(self, kind: str) -> bool:
        return self.apply_to in ("all", "queues", _OWN_SCOPE.get(kind))

    def voiding_keys(self, kind: str, version: str) -> frozenset[str]:
        return unsupported_keys(kind, version).intersection(self.definition)

    def fits(self, kind: str, version: str) -> bool:
        return self.is_meant_for(kind) and not self.voiding_keys(kind, version)


AnyRule = TypeVar("AnyRule", bound=PolicyRule)


def policy_rule(row: Row) -> PolicyRule:
    """Of a row of the management API or of a definitions file."""
    scope, priority = row.get("apply-to", "all"), row.get("priority", 0)
    return PolicyRule(row.get("name", ""), row["pattern"], scope, priority, row["definition"] or {})


def possible_policies(policies: Iterable[AnyRule], queue_name: str, kind: str, version: str) -> list[AnyRule | None]:
    """Those of one vhost's policies, or of its operator policies, that may be in force. None stands for no policy.

    There are several if a pattern cannot be judged, or if priorities are equal: RabbitMQ does not define which wins.
    """
    fitting = [(policy, policy.matches(queue_name)) for policy in policies if policy.fits(kind, version)]
    highest = max((policy.priority for policy, matches in fitting if matches), default=-math.inf)
    possible = [policy for policy, matches in fitting if matches is not False and policy.priority >= highest]
    return [*possible] if highest > -math.inf else [*possible, None]


def possible_definitions(queue: Row, rows: Iterable[Row], version: str) -> list[Row]:
    """As `possible_policies`, for a queue and the policies of any vhosts as the management API lists them."""
    policies = (policy_rule(row) for row in rows if row["vhost"] == queue["vhost"])
    possible = possible_policies(policies, queue["name"], queue["type"], version)
    return [policy.definition if policy else {} for policy in possible]


def merged(policy: PolicyRule | None, operator_policy: PolicyRule | None) -> dict[str, Any]:
    """The effective policy: of two numbers the lower one, else the operator's value."""
    own: Row = policy.definition if policy else {}
    imposed: Row = operator_policy.definition if operator_policy else {}
    both = [key for key in own.keys() & imposed.keys() if type(own[key]) is type(imposed[key]) is int]
    # Only a delivery limit can be negative, and then it means none.
    lower = {key: min(own[key], imposed[key], key=lambda limit: math.inf if limit < 0 else limit) for key in both}
    return {**own, **imposed, **lower}
