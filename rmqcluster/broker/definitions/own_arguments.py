"""The arguments that rmqcluster gives a queue whose declaration names no type, and that its clients do not know of.

`erlang/shared/rmqcluster_untyped.erl` and `erlang/shared/rmqcluster_priorities.erl` say what they do. Pure.
"""

from collections.abc import Mapping
from typing import Any

_PREFIX = "x-rmqcluster-"
_UNTYPED = f"{_PREFIX}untyped"
_MAX_PRIORITY = f"{_PREFIX}max-priority"
_ADDED = f"{_PREFIX}added"  # lists the arguments of RabbitMQ's that were added
PRIORITY_MAX = 27  # the highest `x-max-priority` that a quorum queue can follow, from RabbitMQ 4.3 on


def without_own(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return a queue's arguments without those that rmqcluster has given it."""
    added = arguments.get(_ADDED)
    keys = added if isinstance(added, list) else []
    return {key: value for key, value in arguments.items() if not key.startswith(_PREFIX) and key not in keys}


def of_untyped(declared: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments with which a quorum queue acts like a classic queue that has the `declared` ones."""
    return {_UNTYPED: True} | ({_MAX_PRIORITY: declared["x-max-priority"]} if "x-max-priority" in declared else {})


def has_fitting_priorities(declared: Mapping[str, Any]) -> bool:
    """Tell whether these arguments have an `x-max-priority` that a quorum queue can follow."""
    maximum = declared.get("x-max-priority")
    return isinstance(maximum, int) and 0 <= maximum <= PRIORITY_MAX


def max_priority(arguments: Mapping[str, Any]) -> int:
    """Return the `x-max-priority` with which a queue was declared, or 0."""
    maximum = arguments.get("x-max-priority", arguments.get(_MAX_PRIORITY))
    return maximum if isinstance(maximum, int) else 0
