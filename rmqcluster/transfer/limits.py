"""The limits at which a queue drops messages, from its arguments and the policies of its virtual host. Pure.

The broker's own account of a queue's policy is a statistic: missing for a new queue, and seconds late after a change.
"""

import math
import re
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from typing import Any

Row = Mapping[str, Any]  # of the management API
DEFAULT_DELIVERY_LIMIT = 20  # from RabbitMQ 4.0 on


@dataclass(frozen=True, slots=True)
class DropLimits:
    """Infinite where there is none. A length at which publishers are refused drops nothing, so it is none."""

    deliveries: float
    messages: float
    bytes: float


def drop_limits(queue: Row, policies: Sequence[Sequence[Row]], major: int, unsupported: Set[str]) -> DropLimits:
    """`policies` has the users' and the operator's. A policy with an `unsupported` key does not apply to this queue."""
    arguments = queue.get("arguments") or {}
    definitions = [definition for rows in policies for definition in _in_force(queue, rows, unsupported)]

    def values(key: str) -> list[Any]:
        given = (arguments.get(f"x-{key}"), *(definition.get(key) for definition in definitions))
        return [value for value in given if value is not None]

    deliveries = math.inf
    if queue["type"] == "quorum":
        given = values("delivery-limit") or ([DEFAULT_DELIVERY_LIMIT] if major >= 4 else [])
        # A negative limit means none to RabbitMQ 4, and is exceeded at once in 3.x.
        deliveries = min((max(limit, 0) for limit in given if limit >= 0 or major < 4), default=math.inf)
    # Queue types and versions differ in whether the argument or the policy wins, so all must agree.
    refusing = {"reject-publish", *(("reject-publish-dlx",) if queue["type"] == "classic" else ())}
    if queue["type"] == "stream" or (values("overflow") and refusing.issuperset(values("overflow"))):
        return DropLimits(deliveries, math.inf, math.inf)
    return DropLimits(deliveries, *(min(values(key), default=math.inf) for key in ("max-length", "max-length-bytes")))


def _in_force(queue: Row, policies: Sequence[Row], unsupported: Set[str]) -> Iterator[Row]:
    """The definition of the highest priority; all of them if that is shared, because RabbitMQ takes any."""
    kinds = ("all", "queues", f"{queue['type']}_queues", f"{queue['type']}s")
    matching = [
        policy
        for policy in policies
        if policy["vhost"] == queue["vhost"]
        and policy.get("apply-to", "all") in kinds
        and unsupported.isdisjoint(policy["definition"])
        and _matches(policy["pattern"], queue["name"])
    ]
    highest = max((policy["priority"] for policy in matching), default=0)
    return (policy["definition"] for policy in matching if policy["priority"] == highest)


def _matches(pattern: str, name: str) -> bool:
    try:
        return re.search(pattern, name) is not None
    except re.error:  # only Erlang can read it
        return True
