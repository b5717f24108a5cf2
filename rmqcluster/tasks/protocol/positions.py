"""Arguments that were given by position, after their parameters were renamed. They come first in a payload."""

import json
from collections.abc import Sequence
from inspect import Parameter, Signature
from typing import Any

from rmqcluster.base.strict_json import parse_json


def by_current_names(arguments: dict[str, Any], positional: int, signature: Signature) -> dict[str, Any]:
    """A name that still exists wins over its position, so that parameters can be reordered or inserted, too."""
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
    """Once a parameter has moved, a position no longer says which other one was renamed."""
    return all(parameters.index(name) == place for place, name in enumerate(names) if name in parameters)


def is_same_call(first: bytes, second: bytes, positional: int) -> bool:
    """Do two payloads differ in the names of their first arguments at most?"""
    return first == second or (positional > 0 and _unnamed(first, positional) == _unnamed(second, positional))


def _unnamed(payload: bytes, positional: int) -> tuple[bytes, str]:
    prefix, brace, rest = payload.partition(b"{")
    try:
        pairs = list(parse_json(brace + rest).items())
    except ValueError:
        return payload, ""
    return prefix, json.dumps([[value for _, value in pairs[:positional]], pairs[positional:]])
