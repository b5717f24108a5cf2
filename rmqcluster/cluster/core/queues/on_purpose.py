"""Reads the operator's mark on queues that are classic on purpose, and so need no second copy. Pure.

The mark is a global parameter that maps virtual hosts to queue names. So it needs no restart, covers queues that
applications declare in any virtual host, and leaves their arguments and policies alone:

    "global_parameters": [{"name": "rmqcluster_classic", "value": {"shop": ["cache.*"], "*": ["scratch"]}}]

`*` stands for any characters, in the virtual host and in the name. Every other character stands for itself.
"""

from collections.abc import Mapping

PARAMETER = "rmqcluster_classic"
FORM = '{"VHOST": ["QUEUE", "PREFIX*"]}'  # shows the expected value in messages


def is_classic_on_purpose(mark: object, vhost: str, name: str) -> bool:
    """Tell whether the mark covers this queue. `mark` is the parameter's value, or None if it is not set.

    A malformed part of it marks nothing, so that a mistake hides no queue from the warnings. Only the names are
    compared: the queue's type is not checked here.
    """
    return isinstance(mark, Mapping) and any(
        _matches(vhost, vhost_pattern)
        and isinstance(patterns, list)
        and any(_matches(name, pattern) for pattern in patterns)
        for vhost_pattern, patterns in mark.items()
    )


def is_well_formed(mark: object) -> bool:
    """Tell whether the parameter's value is a mapping to lists of strings."""
    return isinstance(mark, Mapping) and all(
        isinstance(names, list) and all(isinstance(name, str) for name in names) for names in mark.values()
    )


def _matches(text: str, pattern: object) -> bool:
    """Tell whether `text` matches a pattern in which `*` stands for any characters.

    This uses no regular expression, which could backtrack for minutes on a name that a client has chosen.
    """
    if not isinstance(pattern, str) or "*" not in pattern:
        return text == pattern
    first, *middle, last = pattern.split("*")
    if not text.startswith(first):
        return False
    rest = text.removeprefix(first)
    for part in filter(None, middle):
        _, matched, rest = rest.partition(part)
        if not matched:
            return False
    return rest.endswith(last)
