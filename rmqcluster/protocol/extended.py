"""Values as the JSON of the extended form, and back.

The JSON says where an enum, a dataclass or a pydantic model was, but never which: only an annotation names a class.
Everything else outside such an object arrives as plain JSON would, whatever its annotation.
"""

import dataclasses
import json
import sys
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from typing import Any

from rmqcluster.protocol import annotations
from rmqcluster.protocol.annotations import Hints, class_of
from rmqcluster.protocol.scalars import MARK, tagged, untagged
from rmqcluster.strict_json import parse_json

DATACLASS, MODEL, UNSET = f"{MARK}dataclass", f"{MARK}model", f"{MARK}unset"
ANNOTATE = "annotate it with its exact class, which must be imported at run time"
_PLAIN = (str, int, float, type(None))


class Packer:
    """Raises TypeError and ValueError."""

    has_objects = False  # has it packed something that needs an annotation?

    def pack(self, value: Any, inside: str = "") -> Any:
        """`inside`: the kind of object that holds the value, if any."""
        if isinstance(value, _PLAIN):
            return MARK + value if isinstance(value, str) and value.startswith(MARK) else value
        if isinstance(value, dict):
            return {self._key(key, inside): self.pack(item, inside) for key, item in value.items()}
        if isinstance(value, list | tuple):
            return [self.pack(item, inside) for item in value]
        if inside and isinstance(value, set | frozenset):  # sorted, as a key's payload must repeat exactly
            return sorted((self.pack(item, inside) for item in value), key=repr)
        if not isinstance(value, Enum) and (text := tagged(value)):
            return text
        if inside == MODEL:
            return self.pack(sys.modules["pydantic_core"].to_jsonable_python(value), inside)
        self.has_objects = True
        return self._object(value)

    def _object(self, value: Any) -> Any:
        if isinstance(value, Enum):
            return f"{MARK}enum:{json.dumps(self.pack(value.value), allow_nan=False)}"
        if _is_model(type(value)):
            unset = [sorted(type(model).model_fields.keys() - model.model_fields_set) for model in _models_in(value)]
            dumped = value.model_dump(round_trip=True, by_alias=False, warnings=False)
            return {MODEL: self.pack(dumped, MODEL)} | ({UNSET: unset} if any(unset) else {})
        if dataclasses.is_dataclass(type(value)):
            return {DATACLASS: self.pack(_fields(value), DATACLASS)}
        raise TypeError(f"a value of type {type(value).__name__} cannot be sent")

    def _key(self, key: object, inside: str) -> Any:
        packed = self.pack(key, inside)
        if not isinstance(packed, _PLAIN):
            raise TypeError(f"a {type(key).__name__} cannot be the key of a dict")
        return f"{MARK}key:{json.dumps(packed, allow_nan=False)}" if inside and not isinstance(packed, str) else packed


def unpack(packed: Any, hints: Hints | None, in_dataclass: bool = False) -> Any:
    """Without hints, an object is a dict and an enum its value. Raises ValueError and TypeError."""
    if isinstance(packed, list):
        items = [unpack(item, hints and annotations.of_item(hints, at), in_dataclass) for at, item in enumerate(packed)]
        return _collection(items, hints) if in_dataclass and hints else items
    if isinstance(packed, dict):
        if DATACLASS in packed or MODEL in packed:
            return _object(packed, hints)
        key_hints = hints and annotations.of_key(hints)
        return {
            unpack(key, key_hints, in_dataclass): unpack(item, hints and annotations.of_value(hints, key), in_dataclass)
            for key, item in packed.items()
        }
    if isinstance(packed, str) and packed.startswith(MARK):
        name, _, text = packed[1:].partition(":")
        if name == "enum":
            return unpack(parse_json(text), None) if hints is None else _member(parse_json(text), hints)
        if name != "key" and not name.startswith(MARK):
            return untagged(name, text)
        packed = parse_json(text) if name == "key" else packed[1:]
    if in_dataclass and hints and type(packed) not in hints and any(_is_enum(hint) for hint in hints):
        with suppress(ValueError):
            return _member(Packer().pack(packed), hints)
    return packed


def check_same(sent: Any, arrived: Any, where: str = "it") -> None:
    """Raises ValueError for what would arrive changed: as another class, or through a validator or a serializer."""
    if isinstance(sent, _PLAIN):
        is_same = sent == arrived
    elif isinstance(sent, dict | list | tuple):
        is_same = isinstance(arrived, dict if isinstance(sent, dict) else list | tuple) and len(sent) == len(arrived)
        for item, arrived_item in zip(_parts(sent), _parts(arrived), strict=True) if is_same else ():
            check_same(item, arrived_item, where)
    elif text := tagged(sent):
        is_same = text == tagged(arrived)
    elif type(sent) is not type(arrived):
        raise ValueError(f"{where} would arrive as {type(arrived).__name__}, not {type(sent).__name__}; {ANNOTATE}")
    elif _is_model(type(sent)) or dataclasses.is_dataclass(sent):
        is_same, fields = True, _fields(arrived)
        for name, item in _fields(sent).items():
            check_same(item, fields.get(name), f"{type(sent).__name__}.{name}")
    else:
        is_same = sent == arrived
    if not is_same:
        raise ValueError(f"{where} would arrive with another value; is it hidden, or changed when its object is made?")


def _parts(container: Any) -> Any:
    """Of a dict, also the keys that are plain enums; JSON may have turned the others into text."""
    if not isinstance(container, dict):
        return container
    return [[key for key in container if isinstance(key, Enum) and not isinstance(key, _PLAIN)], *container.values()]


def _collection(items: list[Any], hints: Hints) -> Any:
    kinds = [class_of(hint) for hint in hints]
    for kind in () if list in kinds else kinds:
        if kind in (tuple, set, frozenset):
            return kind(items)
        if issubclass(kind, tuple) and hasattr(kind, "_fields"):
            return kind(*items)
    return items


def _member(packed: Any, hints: Hints) -> Enum:
    kinds = list(filter(_is_enum, hints))
    for kind in kinds:
        with suppress(ValueError):
            return kind(unpack(packed, None))  # type: ignore[no-any-return]
        for member in kind:  # a tuple has become a list
            if isinstance(member.value, tuple) and Packer().pack(member.value) == packed:
                return member  # type: ignore[no-any-return]
    if not kinds:
        raise ValueError(f"it has an enum where its annotation has none; {ANNOTATE}")
    raise ValueError(f"{packed!r:.80} is no value of {' or '.join(kind.__name__ for kind in kinds)}")


def _object(packed: dict[str, Any], hints: Hints | None) -> Any:
    is_model = MODEL in packed
    content = packed[MODEL if is_model else DATACLASS]
    if hints is None:
        return unpack(content, None)
    is_kind = _is_model if is_model else _is_dataclass
    candidates = [hint for hint in hints if is_kind(class_of(hint))]
    if len(candidates) > 1 and isinstance(content, dict):  # of a union, first those whose fields are most like these
        candidates.sort(key=lambda hint: len(content.keys() ^ _field_names(class_of(hint))))
    reasons = []
    for hint in candidates:
        try:
            return _model(hint, content, packed.get(UNSET, ())) if is_model else _dataclass(hint, content)
        except RecursionError:
            raise
        except Exception as error:  # the class's own code may raise anything
            reasons.append(f"it is no {class_of(hint).__name__} ({error!s:.500})")
    kind = "pydantic model" if is_model else "dataclass"
    raise ValueError(reasons[0] if reasons else f"it has a {kind} where its annotation has none; {ANNOTATE}")


def _dataclass(hint: Any, content: dict[str, Any]) -> Any:
    kind = class_of(hint)
    given = {name: unpack(item, annotations.of_field(hint, name), True) for name, item in content.items()}
    later = {f.name: given.pop(f.name) for f in dataclasses.fields(kind) if not f.init and f.name in given}
    value = kind(**given)
    for name, item in later.items():
        object.__setattr__(value, name, item)
    return value


def _model(kind: Any, content: Any, unset: Any) -> Any:
    value = kind.model_validate(unpack(content, None), strict=False, by_alias=False, by_name=True)
    for model, names in zip(_models_in(value), unset, strict=False):  # for the receiver's `exclude_unset`
        model.model_fields_set.difference_update(names)
    return value


def _models_in(value: Any) -> Iterator[Any]:
    if _is_model(type(value)):
        yield value
        value = _fields(value)
    if isinstance(value, dict | list | tuple):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _models_in(item)


def _fields(value: Any) -> dict[str, Any]:
    declared = {name: getattr(value, name) for name in _field_names(type(value)) if hasattr(value, name)}
    return declared | (value.model_extra or {}) if _is_model(type(value)) else declared


def _field_names(kind: Any) -> list[str]:
    return list(kind.model_fields) if _is_model(kind) else [field.name for field in dataclasses.fields(kind)]


def _is_enum(hint: Any) -> bool:
    return issubclass(class_of(hint), Enum)


def _is_dataclass(kind: type) -> bool:
    return dataclasses.is_dataclass(kind)


def _is_model(kind: type) -> bool:
    """Imports nothing: a process that has a model has imported pydantic."""
    return issubclass(kind, getattr(sys.modules.get("pydantic.main"), "BaseModel", ())) and hasattr(kind, "model_dump")
