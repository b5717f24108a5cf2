"""Lets arguments that were given by position survive a renaming of the function's parameters.

A payload stores every argument by name, with the positional ones first, and a task may wait while new code is deployed.
The task's id says how many were positional (see `task_ids`).
"""

import json
from collections.abc import Sequence
from inspect import Parameter, Signature
from typing import Any

from rmqcluster.base.strict_json import parse_json


def by_current_names(arguments: dict[str, Any], positional: int, signature: Signature) -> dict[str, Any]:
    """Return the arguments, with the first `positional` ones renamed to the parameters that now have their places.

    A name that still exists takes precedence over its position, so that parameters can also be reordered or inserted.
    If one of those names has moved to another position, nothing is renamed.
    """
    if not positional or arguments.keys() <= signature.parameters.keys():
        return arguments
    names = list(arguments)[:positional]
    if not _have_stayed(names, list(signature.parameters)):
        return arguments
    renamed = {
        name: parameter.name
        for name, parameter in zip(names, signature.parameters.values(), strict=False)
        if name not in signature.parameters
        and parameter.kind is Parameter.POSITIONAL_OR_KEYWORD
        and parameter.name not in arguments
    }
    return {renamed.get(name, name): value for name, value in arguments.items()}


def _have_stayed(names: Sequence[str], parameters: Sequence[str]) -> bool:
    """Tell whether each of the names that still exists is at its old position.

    Once a parameter has moved, a position no longer says which other one was renamed.
    """
    return all(parameters.index(name) == place for place, name in enumerate(names) if name in parameters)


def is_same_call(first: bytes, second: bytes, positional: int) -> bool:
    """Tell whether two payloads are equal, apart from the names of their first `positional` arguments."""
    return first == second or (positional > 0 and _unnamed(first, positional) == _unnamed(second, positional))


def _unnamed(payload: bytes, positional: int) -> tuple[bytes, str]:
    """Return a form of the payload for comparisons, in which the first `positional` arguments have no names."""
    prefix, brace, rest = payload.partition(b"{")
    try:
        pairs = list(parse_json(brace + rest).items())
    except ValueError:
        return payload, ""
    return prefix, json.dumps([[value for _, value in pairs[:positional]], pairs[positional:]])
