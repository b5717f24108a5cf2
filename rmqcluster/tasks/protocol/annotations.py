"""Which classes an annotation allows, for a value and for what is inside it."""

import inspect
import sys
from collections.abc import Callable, Mapping
from functools import lru_cache
from types import SimpleNamespace, UnionType
from typing import Annotated, Any, Final, Literal, TypeVar, Union, get_args, get_origin, get_type_hints

Hints = tuple[Any, ...]  # the alternatives of a union; none where nothing is known


@lru_cache(maxsize=4096)
def of_parameter(function: Callable[..., Any], place: str | int) -> Hints:
    """By name or by position; "return" for the result."""
    signature = inspect.signature(function)
    parameters = list(signature.parameters.values())
    if place == "return":
        written = [signature.return_annotation]
    elif isinstance(place, int):
        written = [parameter.annotation for parameter in parameters[place : place + 1]]
    else:
        written = [p.annotation for p in parameters if p.name == place or p.kind is p.VAR_KEYWORD]
    names = getattr(inspect.unwrap(function), "__globals__", {})
    return _alternatives(_evaluated(written[0], names), {}) if written else ()


def of_field(hint: Any, name: str) -> Hints:
    """Of a dataclass, a TypedDict or a NamedTuple, which may be generic."""
    kind = class_of(hint)
    if hint is kind:
        return _of_plain_field(kind, name)
    variables = dict(zip(getattr(kind, "__parameters__", ()), get_args(hint), strict=False))
    return _alternatives(_field(kind, name), variables)


def of_item(hints: Hints, index: int) -> Hints:
    allowed: Hints = ()
    for hint in hints:
        kind, arguments = class_of(hint), get_args(hint)
        if names := getattr(kind, "_fields", ())[index : index + 1]:
            allowed += of_field(hint, names[0])
        elif arguments:
            is_fixed = kind is tuple and arguments[-1] is not ...
            allowed += _all(arguments[index : index + 1] if is_fixed else arguments[:1], {})
    return _distinct(allowed)


def of_key(hints: Hints) -> Hints:
    return _all([get_args(hint)[0] for hint in hints if _is_mapping(hint) and get_args(hint)], {})


def of_value(hints: Hints, key: object) -> Hints:
    allowed: Hints = ()
    for hint in filter(_is_mapping, hints):
        if hasattr(class_of(hint), "__required_keys__"):  # a TypedDict
            allowed += of_field(hint, str(key))
        else:
            allowed += _all(get_args(hint)[1:], {})
    return _distinct(allowed)


def class_of(hint: Any) -> Any:
    return hint if type(hint) is type else get_origin(hint) or hint


def _distinct(hints: Hints) -> Hints:
    """Or the alternatives of a recursive union would double at each level. Not every hint has a hash."""
    return hints if len(hints) < 2 else tuple(hint for at, hint in enumerate(hints) if hints.index(hint) == at)


def _is_mapping(hint: Any) -> bool:
    return issubclass(class_of(hint), Mapping)


@lru_cache(maxsize=4096)
def _of_plain_field(kind: type, name: str) -> Hints:
    return _alternatives(_field(kind, name), {})


@lru_cache(maxsize=4096)
def _field(kind: type, name: str) -> Any:
    for owner in kind.__mro__:
        if name in (written := inspect.get_annotations(owner)):
            module = getattr(sys.modules.get(owner.__module__), "__dict__", {})
            return _evaluated(written[name], {**vars(owner), owner.__name__: owner, **module})
    return None


def _evaluated(written: object, names: dict[str, Any]) -> Any:
    """One at a time: another annotation of the same function may name what only a type checker imports."""
    try:
        return get_type_hints(SimpleNamespace(__annotations__={"hint": written}), names)["hint"]
    except (NameError, AttributeError, SyntaxError, TypeError):
        return None


def _all(hints: Any, variables: Mapping[Any, Any]) -> Hints:
    return tuple(alternative for hint in hints for alternative in _alternatives(hint, variables))


def _alternatives(hint: Any, variables: Mapping[Any, Any]) -> Hints:
    origin, arguments = get_origin(hint), get_args(hint)
    if isinstance(hint, TypeVar):
        return _all([variables[hint]] if hint in variables else [hint.__bound__, *hint.__constraints__], {})
    if origin in (Union, UnionType):
        return _all(arguments, variables)
    if origin in (Annotated, Final):
        return _alternatives(arguments[0], variables)
    if origin is Literal:
        return tuple(map(type, arguments))
    if not isinstance(class_of(hint), type):  # a NewType, or an alias of the `type` statement
        meant = getattr(hint, "__supertype__", None) or getattr(hint, "__value__", None)
        return () if meant is None else _alternatives(meant, variables)
    if origin and variables and (open_variables := getattr(hint, "__parameters__", ())):
        return (hint[tuple(variables.get(variable, Any) for variable in open_variables)],)
    return (hint,)
