"""The limits at which a queue drops messages, from its arguments and the policies of its virtual host. Pure.

The broker's own account of a queue's policy is a statistic: missing for a new queue, and seconds late after a change.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import astuple, dataclass
from itertools import product
from typing import Any

from rmqcluster.broker.definitions.policy_resolver import possible_definitions
from rmqcluster.cluster.core.versions import is_older

Row = Mapping[str, Any]  # of the management API
DEFAULT_DELIVERY_LIMIT = 20  # from RabbitMQ 4.0 on


@dataclass(frozen=True, slots=True)
class DropLimits:
    """Infinite where there is none. A length at which publishers are refused drops nothing, so it is none."""

    deliveries: float
    messages: float
    bytes: float


def drop_limits(queue: Row, policies: Sequence[Sequence[Row]], version: str) -> DropLimits:
    """`policies` has the users' and the operator's."""
    readings = product(*(possible_definitions(queue, rows, version) for rows in policies))
    limits = [astuple(_limits(queue, definitions, version)) for definitions in readings]
    return DropLimits(*map(min, zip(*limits, strict=True)))


def possible_values(
    queue: Row, policies: Sequence[Sequence[Row]], version: str, keys: Sequence[str]
) -> list[list[Any]]:
    """For each policy key, what the queue's argument and the policies that may be in force give."""
    arguments = queue.get("arguments") or {}
    definitions = [definition for rows in policies for definition in possible_definitions(queue, rows, version)]
    given = ([arguments.get(f"x-{key}"), *(definition.get(key) for definition in definitions)] for key in keys)
    return [[value for value in values if value is not None] for values in given]


def _limits(queue: Row, definitions: Sequence[Row], version: str) -> DropLimits:
    arguments = queue.get("arguments") or {}

    def values(key: str) -> list[Any]:
        given = (arguments.get(f"x-{key}"), *(definition.get(key) for definition in definitions))
        return [value for value in given if value is not None]

    deliveries = math.inf
    if queue["type"] == "quorum":
        is_before_4 = is_older(version, "4.0.0")
        given = values("delivery-limit") or ([] if is_before_4 else [DEFAULT_DELIVERY_LIMIT])
        # A negative limit means none to RabbitMQ 4, and is exceeded at once in 3.x.
        deliveries = min((max(limit, 0) for limit in given if limit >= 0 or is_before_4), default=math.inf)
    # Queue types and versions differ in whether the argument or the policy wins, so all must agree.
    refusing = {"reject-publish", *(("reject-publish-dlx",) if queue["type"] == "classic" else ())}
    if queue["type"] == "stream" or (values("overflow") and refusing.issuperset(values("overflow"))):
        return DropLimits(deliveries, math.inf, math.inf)
    return DropLimits(deliveries, *(min(values(key), default=math.inf) for key in ("max-length", "max-length-bytes")))
