"""Works out from type annotations which classes a value, and each part inside it, is allowed to have.

A payload never names a class, so `extended` uses this to rebuild enums, dataclasses and models. The functions named
`of_…` return *hints*: the alternatives that an annotation allows, with unions, aliases and type variables resolved.
"""

import inspect
import sys
from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from types import SimpleNamespace, UnionType
from typing import Annotated, Any, Final, Literal, TypeVar, Union, get_args, get_origin, get_type_hints

Hints = tuple[Any, ...]  # the alternatives that an annotation allows; empty if nothing is known

# Since 3.14, an annotation without quotes may name what only a type checker imports. By default, reading it raises.
if sys.version_info >= (3, 14):
    from annotationlib import Format

    signature_of = partial(inspect.signature, annotation_format=Format.FORWARDREF)
    _annotations_of = partial(inspect.get_annotations, format=Format.FORWARDREF)
else:
    signature_of = inspect.signature
    _annotations_of = inspect.get_annotations


@lru_cache(maxsize=4096)
def of_parameter(function: Callable[..., Any], place: str | int) -> Hints:
    """Return the hints for a function's parameter, given by name or by position, or for its result with "return"."""
    signature = signature_of(function)
    parameters = list(signature.parameters.values())
    if place == "return":
        annotations = [signature.return_annotation]
    elif isinstance(place, int):
        annotations = [parameter.annotation for parameter in parameters[place : place + 1]]
    else:
        annotations = [
            parameter.annotation
            for parameter in parameters
            if parameter.name == place or parameter.kind is parameter.VAR_KEYWORD
        ]
    namespace = getattr(inspect.unwrap(function), "__globals__", {})
    return _alternatives(_evaluated(annotations[0], namespace), {}) if annotations else ()


def of_field(hint: Any, name: str) -> Hints:
    """Return the hints for a field of a dataclass, a TypedDict or a NamedTuple, which may be generic."""
    kind = class_of(hint)
    if hint is kind:
        return _of_plain_field(kind, name)
    variables = dict(zip(getattr(kind, "__parameters__", ()), get_args(hint), strict=False))
    return _alternatives(_field(kind, name), variables)


def of_item(hints: Hints, index: int) -> Hints:
    """Return the hints for the item at this index of a list, set or tuple that has these hints."""
    allowed: Hints = ()
    for hint in hints:
        kind = class_of(hint)
        arguments = get_args(hint)
        if names := getattr(kind, "_fields", ())[index : index + 1]:
            allowed += of_field(hint, names[0])
        elif arguments:
            is_fixed = kind is tuple and arguments[-1] is not ...
            allowed += _all_alternatives(arguments[index : index + 1] if is_fixed else arguments[:1], {})
    return _distinct(allowed)


def of_key(hints: Hints) -> Hints:
    """Return the hints for the keys of a mapping that has these hints."""
    return _all_alternatives([get_args(hint)[0] for hint in hints if _is_mapping(hint) and get_args(hint)], {})


def of_value(hints: Hints, key: object) -> Hints:
    """Return the hints for the value under this key of a mapping that has these hints."""
    allowed: Hints = ()
    for hint in filter(_is_mapping, hints):
        if hasattr(class_of(hint), "__required_keys__"):  # a TypedDict
            allowed += of_field(hint, str(key))
        else:
            allowed += _all_alternatives(get_args(hint)[1:], {})
    return _distinct(allowed)


def class_of(hint: Any) -> Any:
    """Return the class of a hint without its type arguments, such as `list` for `list[int]`."""
    return hint if type(hint) is type else get_origin(hint) or hint


def _distinct(hints: Hints) -> Hints:
    """Remove duplicate hints, which for a recursive union would double at each level.

    A set cannot be used, because not every hint is hashable.
    """
    return hints if len(hints) < 2 else tuple(hint for i, hint in enumerate(hints) if hints.index(hint) == i)


def _is_mapping(hint: Any) -> bool:
    return issubclass(class_of(hint), Mapping)


@lru_cache(maxsize=4096)
def _of_plain_field(kind: type, name: str) -> Hints:
    """Return the hints for a field of a class that is used without type arguments."""
    return _alternatives(_field(kind, name), {})


@lru_cache(maxsize=4096)
def _field(kind: type, name: str) -> Any:
    """Return the evaluated annotation of a field of the class or of one of its bases, or None."""
    for owner in kind.__mro__:
        if name in (annotations := _annotations_of(owner)):
            module_globals = getattr(sys.modules.get(owner.__module__), "__dict__", {})
            return _evaluated(annotations[name], {**vars(owner), owner.__name__: owner, **module_globals})
    return None


def _evaluated(annotation: object, namespace: dict[str, Any]) -> Any:
    """Evaluate one annotation, which may be a string, in the namespace. Return None if that fails.

    Annotations are evaluated one at a time, because another one of the same function may name something that only a
    type checker imports.
    """
    try:
        return get_type_hints(SimpleNamespace(__annotations__={"hint": annotation}), namespace)["hint"]
    except (NameError, AttributeError, SyntaxError, TypeError):
        return None


def _all_alternatives(hints: Any, variables: Mapping[Any, Any]) -> Hints:
    return tuple(alternative for hint in hints for alternative in _alternatives(hint, variables))


def _alternatives(hint: Any, variables: Mapping[Any, Any]) -> Hints:
    """Flatten an annotation into the alternatives that it allows. `variables` has the values of type variables."""
    origin = get_origin(hint)
    arguments = get_args(hint)
    if isinstance(hint, TypeVar):
        return _all_alternatives(
            [variables[hint]] if hint in variables else [hint.__bound__, *hint.__constraints__], {}
        )
    if origin in (Union, UnionType):
        return _all_alternatives(arguments, variables)
    if origin in (Annotated, Final):
        return _alternatives(arguments[0], variables)
    if origin is Literal:
        return tuple(map(type, arguments))
    if not isinstance(class_of(hint), type):  # a NewType, or an alias of the `type` statement
        underlying = getattr(hint, "__supertype__", None) or getattr(hint, "__value__", None)
        return () if underlying is None else _alternatives(underlying, variables)
    if origin and variables and (open_variables := getattr(hint, "__parameters__", ())):
        return (hint[tuple(variables.get(variable, Any) for variable in open_variables)],)
    return (hint,)
