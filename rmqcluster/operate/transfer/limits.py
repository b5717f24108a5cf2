"""Works out the limits at which a queue drops messages, from its arguments and its virtual host's policies. Pure.

The effective policy that the management API shows for a queue is not used, because it is a statistic: it is missing for
a new queue, and seconds late after a change.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import astuple, dataclass
from itertools import product
from typing import Any

from rmqcluster.broker.definitions.policy_resolver import possible_definitions
from rmqcluster.cluster.core.versions import is_older

Row = Mapping[str, Any]  # a queue or a policy, as the management API returns it
DEFAULT_DELIVERY_LIMIT = 20  # from RabbitMQ 4.0 on


@dataclass(frozen=True, slots=True)
class DropLimits:
    """The delivery limit and the length limits beyond which a queue drops messages. Infinite where there is none.

    A length limit at which publishers are refused drops nothing, so it counts as none.
    """

    deliveries: float
    messages: float
    bytes: float


def drop_limits(queue: Row, policies: Sequence[Sequence[Row]], version: str) -> DropLimits:
    """Return the queue's limits on this RabbitMQ `version`: the lowest ones, if several policies may be in force.

    `policies` has two lists: the users' policies and the operator policies.
    """
    combinations = product(*(possible_definitions(queue, rows, version) for rows in policies))
    limits = [astuple(_limits(queue, definitions, version)) for definitions in combinations]
    return DropLimits(*map(min, zip(*limits, strict=True)))


def possible_values(
    queue: Row, policies: Sequence[Sequence[Row]], version: str, keys: Sequence[str]
) -> list[list[Any]]:
    """Return, for each policy key, the values of the queue's argument and of the policies that may be in force."""
    arguments = queue.get("arguments") or {}
    definitions = [definition for rows in policies for definition in possible_definitions(queue, rows, version)]
    values_by_key = ([arguments.get(f"x-{key}"), *(definition.get(key) for definition in definitions)] for key in keys)
    return [[value for value in values if value is not None] for values in values_by_key]


def _limits(queue: Row, definitions: Sequence[Row], version: str) -> DropLimits:
    """Return the queue's limits if exactly these policy definitions are in force."""
    arguments = queue.get("arguments") or {}

    def values(key: str) -> list[Any]:
        candidates = (arguments.get(f"x-{key}"), *(definition.get(key) for definition in definitions))
        return [value for value in candidates if value is not None]

    deliveries = math.inf
    if queue["type"] == "quorum":
        is_before_4 = is_older(version, "4.0.0")
        delivery_limits = values("delivery-limit") or ([] if is_before_4 else [DEFAULT_DELIVERY_LIMIT])
        # A negative limit means none to RabbitMQ 4, and is exceeded at once in 3.x.
        deliveries = min((max(limit, 0) for limit in delivery_limits if limit >= 0 or is_before_4), default=math.inf)
    # Queue types and versions differ in whether the argument or the policy wins. So the queue counts as rejecting
    # publishers only if every `overflow` value, in its arguments and policies, says so.
    rejecting_modes = {"reject-publish", *(("reject-publish-dlx",) if queue["type"] == "classic" else ())}
    if queue["type"] == "stream" or (values("overflow") and rejecting_modes.issuperset(values("overflow"))):
        return DropLimits(deliveries, math.inf, math.inf)
    return DropLimits(deliveries, *(min(values(key), default=math.inf) for key in ("max-length", "max-length-bytes")))
