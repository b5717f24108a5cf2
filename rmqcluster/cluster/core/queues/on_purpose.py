"""Which queues are classic on purpose. Pure.

The mark is a global parameter, so it needs no restart, reaches queues that applications declare in any virtual host,
and leaves their arguments and policies alone:

    "global_parameters": [{"name": "rmqcluster_classic", "value": {"shop": ["cache.*"], "*": ["scratch"]}}]

`*` stands for any characters, in the virtual host and in the name. Every other character stands for itself.
"""

from collections.abc import Mapping

PARAMETER = "rmqcluster_classic"
FORM = '{"VHOST": ["QUEUE", "PREFIX*"]}'


def is_classic_on_purpose(mark: object, vhost: str, name: str) -> bool:
    """`mark` is the parameter's value, or None. A malformed part of it marks nothing, and so hides no queue."""
    return isinstance(mark, Mapping) and any(
        _matches(vhost, vhosts) and isinstance(names, list) and any(_matches(name, pattern) for pattern in names)
        for vhosts, names in mark.items()
    )


def is_well_formed(mark: object) -> bool:
    return isinstance(mark, Mapping) and all(
        isinstance(names, list) and all(isinstance(name, str) for name in names) for names in mark.values()
    )


def _matches(text: str, pattern: object) -> bool:
    """Without a regular expression, which could backtrack for minutes on a name that a client chose."""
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
