"""Converts Python values that plain JSON cannot carry to the JSON of the *extended form*, and back.

`values` uses this for the arguments and results of task functions. To *pack* a value is to turn it into data that JSON
can carry. Single values that JSON has no type for become tagged strings like `~uuid:…` (see `scalars`), and objects
become dicts like `{"~dataclass": {…}}`.

The JSON says where an enum, a dataclass or a pydantic model was, but never which class it had. Only the function's
annotation names a class, and *hints* are the alternatives that it allows (see `annotations`). Outside such an object,
annotations convert nothing.

The form has two versions. In the first, a tuple is a list, the key of a dict is text, and an enum that is also a `str`
or a number is its value, unless the annotation of a dataclass's field restores them. The *exact* version tags all of
these, like `{"~tuple": […]}` and `~key:7`, so no annotation changes what was sent.
"""

import dataclasses
import json
import re
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from rmqcluster.base.strict_json import parse_json
from rmqcluster.tasks.protocol import annotations
from rmqcluster.tasks.protocol.annotations import Hints, class_of
from rmqcluster.tasks.protocol.effort import (
    COLLISIONS,
    DIGITS,
    FEW_KEYS,
    UNIONS,
    Effort,
    TooMuchEffort,
    collision_steps,
    decimal_steps,
    digit_steps,
)
from rmqcluster.tasks.protocol.messages import PAYLOAD_BYTES_MAX
from rmqcluster.tasks.protocol.pydantic_effort import risks_of, spend_on_model
from rmqcluster.tasks.protocol.scalars import MARK, survives_tagging, tagged, untagged

# The keys that mark a packed object. `UNSET` lists the fields that were not set, for each model inside a model.
DATACLASS = f"{MARK}dataclass"
MODEL = f"{MARK}model"
UNSET = f"{MARK}unset"
# The keys that mark a collection in the exact version.
NAMED_TUPLE = f"{MARK}namedtuple"
COLLECTION_TAGS = {f"{MARK}{kind.__name__}": kind for kind in (tuple, set, frozenset)} | {NAMED_TUPLE: tuple}
ANNOTATE = "annotate it with its exact class, which must be imported at run time"
_PLAIN = (str, int, float, type(None))
_EXACTLY_PLAIN = frozenset({str, int, float, bool, type(None)})
_SURROGATE_PAIR = re.compile(r"[\ud800-\udbff][\udc00-\udfff]")  # JSON would join these two characters into one
_COLLECTIONS = (list, tuple, set, frozenset, deque)
_TEXTS = (str, bytes, bytearray)
_UNSIZED = frozenset({int, float, bool, type(None), UUID, Decimal, date, datetime})  # counted as a few bytes each
_SMALL = 4096  # a value is small with up to this many parts, each shorter than this many characters
_ERRORS_MAX = 1000  # more validation errors than this are only counted, because pydantic is slow to describe them


class Packer:
    """Packs values into data that JSON can carry. Raises TypeError, ValueError and TooMuchEffort for what cannot be
    sent.
    """

    def __init__(self, *, is_exact: bool = False) -> None:
        self._is_exact = is_exact
        # Set once it has packed something that needs an annotation, may arrive changed, or may be slow to decode.
        # The sender must then decode the value as a check.
        self.needs_check = False

    def pack(self, value: Any, inside: str = "") -> Any:
        """Return the packed form of the value. `inside` is `DATACLASS` or `MODEL` if such an object holds it."""
        if self._is_exact and inside != MODEL and isinstance(value, Enum):
            self.needs_check = True
            return self._object(value)
        if isinstance(value, _PLAIN):
            self.needs_check = self.needs_check or not _is_plain_scalar(value)
            return MARK + value if isinstance(value, str) and value.startswith(MARK) else value
        if isinstance(value, dict):
            packed = {self._key(key, inside): self.pack(item, inside) for key, item in value.items()}
            is_slow = len(value) > FEW_KEYS and _key_steps(value, value)
            if is_slow or type(value) is not dict or len(packed) < len(value):
                self.needs_check = True
            return packed
        if isinstance(value, list | tuple) or (inside and isinstance(value, set | frozenset)):
            return self._collection(value, inside)
        if not isinstance(value, Enum) and (text := tagged(value)):
            self.needs_check = self.needs_check or not survives_tagging(value)
            is_bytearray = self._is_exact and isinstance(value, bytearray)
            return text.replace("bytes", "bytearray", 1) if is_bytearray else text
        if inside == MODEL:
            return self.pack(sys.modules["pydantic_core"].to_jsonable_python(value), inside)
        self.needs_check = True
        return self._object(value)

    def _collection(self, value: Any, inside: str) -> Any:
        """Pack a list, a tuple or a set."""
        self.needs_check = self.needs_check or type(value) is not list
        items = [self.pack(item, inside) for item in value]
        # A set is sorted, because a submission that is repeated under the same key must have exactly the same
        # payload.
        if isinstance(value, set | frozenset):
            items.sort(key=repr)
        if not self._is_exact or isinstance(value, list):
            return items
        if _is_named_tuple(type(value)) and inside != MODEL:
            return {NAMED_TUPLE: items}
        return {next(tag for tag, kind in COLLECTION_TAGS.items() if isinstance(value, kind)): items}

    def _object(self, value: Any) -> Any:
        """Pack an enum, a pydantic model or a dataclass. Raises TypeError for anything else."""
        if isinstance(value, Enum):
            return f"{MARK}enum:{json.dumps(self.pack(value.value), allow_nan=False)}"
        if _is_model(type(value)):
            if risks_of(value.__class__).nests_unions:  # pydantic tries the alternatives of unions when it dumps, too
                effort = Effort()
                effort.allow(PAYLOAD_BYTES_MAX)
                spend_on_model(effort, type(value), value)
            unset = [sorted(model.__pydantic_fields__.keys() - model.model_fields_set) for model in _models_in(value)]
            dumped = value.model_dump(round_trip=True, by_alias=False, warnings=False)
            return {MODEL: self.pack(dumped, MODEL)} | ({UNSET: unset} if any(unset) else {})
        if dataclasses.is_dataclass(type(value)):
            return {DATACLASS: self.pack(_fields(value), DATACLASS)}
        raise TypeError(f"a value of type {type(value).__name__} cannot be sent")

    def _key(self, key: object, inside: str) -> Any:
        """Pack the key of a dict. One that is not text is tagged inside an object, and in the exact version."""
        packed = self.pack(key, inside)
        if not isinstance(packed, _PLAIN):
            raise TypeError(f"a {type(key).__name__} cannot be the key of a dict")
        if isinstance(packed, str):
            return packed
        if inside or self._is_exact:
            return f"{MARK}key:{json.dumps(packed, allow_nan=False)}"
        self.needs_check = True
        return packed


class Unpacker(Effort):
    """Unpacks the values of one payload or result, within one budget of steps.

    Raises ValueError and TypeError for what does not fit its annotation, and TooMuchEffort if the budget runs out.
    """

    # What the values have contained so far. Without either, most models are quick to validate and need no
    # estimate.
    _has_long_decimal = _has_many_items = False

    def __init__(self, size_bytes: int = 0, *, is_exact: bool = False) -> None:
        self.allow(size_bytes)
        self.is_exact = is_exact
        # By the id of a packed object: the hints that it did not fit, each with the reason, so that no other
        # alternative of an outer union tries them again. Successes are not cached, because a constructor may have
        # changed them. Each entry also holds the packed object, so that no other object can get its id.
        self._misfits: dict[int, list[tuple[Any, str, object]]] = {}

    def unpack(self, packed: Any, hints: Hints | None, in_dataclass: bool = False) -> Any:
        """Rebuild a value from its packed form, using the classes that `hints` allows.

        If `hints` is None, an object becomes a dict and an enum its value. With `in_dataclass`, the hints also restore
        tuples, sets, and enums that were sent as plain values.
        """
        if isinstance(packed, list):
            return self._list(packed, hints, in_dataclass)
        if isinstance(packed, dict):
            if self.is_exact and len(packed) == 1 and (tag := next(iter(packed))) in COLLECTION_TAGS:
                return self._collection(tag, packed[tag], hints)
            is_object = DATACLASS in packed or MODEL in packed
            return self._object(packed, hints) if is_object else self._dict(packed, hints, in_dataclass)
        if isinstance(packed, str) and packed.startswith(MARK):
            name, _, text = packed[1:].partition(":")
            if len(text) > 100:
                self.spend(len(text) // 100, UNIONS)
                self.spend(digit_steps(len(text)) if name == "timedelta" else 0, DIGITS)
            if name == "enum":
                return self.unpack(parse_json(text), None) if hints is None else self._member(parse_json(text), hints)
            if name == "bytearray":
                return bytearray(untagged("bytes", text))
            if name != "key" and not name.startswith(MARK):
                value = untagged(name, text)
                if name == "decimal" and decimal_steps(value):
                    self._has_long_decimal = True
                return value
            packed = parse_json(text) if name == "key" else packed[1:]
            # The items inside a key's JSON have not been counted, so assume that there are many.
            self._has_many_items |= isinstance(packed, (list, dict))
        if in_dataclass and hints and type(packed) not in hints and any(_is_enum(hint) for hint in hints):
            with suppress(ValueError):
                return self._member(Packer().pack(packed), hints)
        return packed

    def _list(self, packed: list[Any], hints: Hints | None, in_dataclass: bool) -> Any:
        """Unpack a list. Inside a dataclass it becomes a tuple or a set, if the hints allow that and no list."""
        self.spend(len(packed), UNIONS)
        self._has_many_items |= len(packed) > FEW_KEYS
        items = [
            self.unpack(item, hints and annotations.of_item(hints, i), in_dataclass) for i, item in enumerate(packed)
        ]
        kinds = [class_of(hint) for hint in hints] if in_dataclass and hints else []
        if list in kinds:
            return items
        for kind in kinds:
            if kind in (set, frozenset) and len(items) > FEW_KEYS:
                self.spend(_key_steps(items, packed), COLLISIONS)
            if kind in (tuple, set, frozenset):
                return kind(items)
            if _is_named_tuple(kind):
                return kind(*items)
        return items

    def _collection(self, tag: str, packed: object, hints: Hints | None) -> Any:
        """Unpack a tuple or a set of the exact version. A named tuple becomes the first hinted class of its length."""
        if not isinstance(packed, list):
            raise ValueError(f"{tag} takes an array")
        items = self._list(packed, hints, False)
        if tag == NAMED_TUPLE and hints is not None:
            for kind in map(class_of, hints):
                if _is_named_tuple(kind) and len(kind._fields) == len(items):
                    return kind._make(items)
            raise ValueError(f"it has a named tuple where its annotation has none; {ANNOTATE}")
        if COLLECTION_TAGS[tag] is tuple:
            return tuple(items)
        if hints is None and not all(map(_is_hashable, items)):  # its objects have become dicts
            return items
        if len(items) > FEW_KEYS:
            self.spend(_key_steps(items, packed), COLLISIONS)
        return COLLECTION_TAGS[tag](items)

    def _dict(self, packed: dict[str, Any], hints: Hints | None, in_dataclass: bool) -> dict[Any, Any]:
        """Unpack the keys and values of a dict, and charge the budget for keys with equal hashes."""
        self.spend(len(packed), UNIONS)
        key_hints = hints and annotations.of_key(hints)
        keys = [self.unpack(key, key_hints, in_dataclass) if key_hints or MARK in key else key for key in packed]
        if len(keys) > FEW_KEYS:
            self._has_many_items = True
            self.spend(_key_steps(keys, packed), COLLISIONS)
        return {
            keys[i]: self.unpack(item, hints and annotations.of_value(hints, name), in_dataclass)
            for i, (name, item) in enumerate(packed.items())
        }

    def _member(self, packed: Any, hints: Hints) -> Enum:
        """Return the member with this packed value, of the first enum among the hints that has one."""
        kinds = list(filter(_is_enum, hints))
        for kind in kinds:
            with suppress(ValueError):
                return kind(self.unpack(packed, None))  # type: ignore[no-any-return]
            for member in kind:  # a member whose value is a tuple was sent as a list
                if isinstance(member.value, tuple) and Packer().pack(member.value) == packed:
                    return member  # type: ignore[no-any-return]
        if not kinds:
            raise ValueError(f"it has an enum where its annotation has none; {ANNOTATE}")
        raise ValueError(f"{packed!r:.80} is no value of {' or '.join(kind.__name__ for kind in kinds)}")

    def _object(self, packed: dict[str, Any], hints: Hints | None) -> Any:
        """Rebuild a dataclass or a model as the first of the hinted classes that accepts its fields."""
        is_model = MODEL in packed
        content = packed[MODEL if is_model else DATACLASS]
        if hints is None:
            return self.unpack(content, None)
        is_kind = _is_model if is_model else _is_dataclass
        candidates = [hint for hint in hints if is_kind(class_of(hint))]
        # In a union, first try the classes whose fields are most like those that were sent.
        if len(candidates) > 1 and isinstance(content, dict):
            candidates.sort(key=lambda hint: len(content.keys() ^ _field_names(class_of(hint))))
        misfits = self._misfits.get(id(packed), ())
        reasons: list[str] = []
        for hint in candidates:
            if misfits and (earlier_reasons := [reason for tried_hint, reason, _ in misfits if tried_hint == hint]):
                reasons += earlier_reasons
                continue
            try:
                return self._model(hint, content, packed.get(UNSET, ())) if is_model else self._dataclass(hint, content)
            except (RecursionError, TooMuchEffort):
                raise
            except Exception as error:  # the class's own code may raise anything
                reasons.append(f"it is no {class_of(hint).__name__} ({_in_words(error)})")
                self._misfits.setdefault(id(packed), []).append((hint, reasons[-1], packed))
        kind = "pydantic model" if is_model else "dataclass"
        raise ValueError(reasons[0] if reasons else f"it has a {kind} where its annotation has none; {ANNOTATE}")

    def _dataclass(self, hint: Any, content: dict[str, Any]) -> Any:
        """Build a dataclass from its packed fields. Those that its constructor does not take are set afterwards."""
        self.spend(len(content) + 1, UNIONS)
        kind = class_of(hint)
        converts = not self.is_exact
        arguments = {
            name: self.unpack(item, annotations.of_field(hint, name), converts) for name, item in content.items()
        }
        non_init_values = {
            field.name: arguments.pop(field.name)
            for field in dataclasses.fields(kind)
            if not field.init and field.name in arguments
        }
        if hasattr(kind, "__pydantic_core_schema__"):
            self._spend_on_validation(kind, arguments)
        value = kind(**arguments)
        for name, item in non_init_values.items():
            object.__setattr__(value, name, item)
        return value

    def _model(self, kind: Any, content: Any, unset: Any) -> Any:
        """Validate a pydantic model from its packed fields, and restore which of them the sender had not set."""
        data = self.unpack(content, None)
        self._spend_on_validation(kind, data)
        value = kind.model_validate(data, strict=False, by_alias=False, by_name=True)
        for names, model in zip(unset, _models_in(value), strict=False):  # the receiver may use `exclude_unset`
            model.model_fields_set.difference_update(names)
        return value

    def _spend_on_validation(self, kind: Any, data: object) -> None:
        """Charge the budget with an estimate of pydantic's work, unless class and data have nothing that is slow."""
        risks = risks_of(kind)
        may_collide = risks.hashes_numbers and self._has_many_items
        if risks.nests_unions or risks.parses_text or may_collide or self._has_long_decimal:
            spend_on_model(self, kind, data)


def is_plain(value: object) -> bool:
    """Tell whether plain JSON would carry the value unchanged, if at all. The value must not contain itself."""
    parts: list[Any] = [value]
    for part in parts:  # the list grows during the loop
        if type(part) is dict:
            if not all(type(key) is str for key in part):
                return False
            parts += part
            parts += part.values()
        elif type(part) is list:
            parts += part
        elif not _is_plain_scalar(part):
            return False
    return True


def as_base_types(value: Any) -> Any:
    """Replace each instance of a subclass of a JSON type, like `Counter` or a `StrEnum`, with one of its base type.

    Dataclasses and models stay as they are. The value must not contain itself.
    """
    if type(value) in _EXACTLY_PLAIN or _is_model(type(value)) or dataclasses.is_dataclass(value):
        return value
    if isinstance(value, dict):
        return {as_base_types(key): as_base_types(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        items = [as_base_types(item) for item in value]
        return items if isinstance(value, list) else tuple(items)
    # `str(value)` would give an enum's name, so the base type's own method is called.
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return int.__int__(value)
    return float.__float__(value) if isinstance(value, float) else value


def _is_plain_scalar(value: Any) -> bool:
    if type(value) is str:
        return value.isascii() or not _SURROGATE_PAIR.search(value)
    return type(value) in _EXACTLY_PLAIN


def repeats_too_much(value: object) -> bool:
    """Tell whether the parts that the value holds more than once would fill a payload by themselves.

    Forty lists that each hold the next one twice are small in memory, and terabytes as JSON. Raises RecursionError
    for a value that contains itself or is nested too deeply.
    """
    parts: list[Any] = [value]
    # Most values are small even with every repeat written out, and that is quicker to check. The list grows
    # during the loop; a `break` means that the value is not small.
    for part in parts:
        if (kind := type(part)) in _UNSIZED or (kind is str and len(part) < _SMALL):
            continue
        if kind is dict:
            parts += part
            parts += part.values()
        elif kind is list:
            parts += part
        elif isinstance(part, _TEXTS) and len(part) >= _SMALL:
            break
        else:
            parts += _contents(part)
        if len(parts) > _SMALL:
            break
    else:
        return False
    repeats: list[int] = []
    _least_bytes(value, {}, repeats)
    return sum(repeats) > PAYLOAD_BYTES_MAX


def _least_bytes(value: Any, sizes: dict[int, tuple[int, object]], repeats: list[int]) -> int:
    """Return a lower bound for the value's size as JSON, and append the size of each repeated part to `repeats`.

    `sizes` has the size of each part visited so far by its id, or 0 while that part is still being measured. It also
    holds the part itself, so that no other object can get its id.
    """
    if entry := sizes.get(id(value)):
        known_size = entry[0]
        if not known_size:
            raise RecursionError("it contains itself")
        repeats.append(known_size)
        return known_size
    sizes[id(value)] = 0, value
    size = 1 + len(value) if isinstance(value, _TEXTS) else 1
    for part in _contents(value):
        if type(part) is str and len(part) < 100:
            size += len(part) + 2
        else:
            size += 2 if type(part) in _UNSIZED else _least_bytes(part, sizes, repeats)
    sizes[id(value)] = size, value
    return size


def _contents(value: Any) -> Iterable[Any]:
    """Return the parts directly inside a container, model or dataclass that would be sent; none for a scalar."""
    if isinstance(value, dict):
        return [*value, *value.values()]
    if isinstance(value, _COLLECTIONS):
        return value
    if _is_model(type(value)):
        field_values = [vars(value).get(name) for name, field in value.__pydantic_fields__.items() if not field.exclude]
        return [*field_values, *(value.model_extra or {}).values()]
    return [DATACLASS, *_fields(value).values()] if dataclasses.is_dataclass(type(value)) else ()


def check_same(sent: Any, arrived: Any, where: str = "it", convertible: tuple[type, ...] = ()) -> None:
    """Check that a value is unchanged after packing and unpacking. `where` names it in the error.

    Raises ValueError if it has arrived as another class, or if a validator or a serializer has changed it. Values of
    the `convertible` types, and the keys of dicts if those are among them, may change their class.
    """
    kind = type(sent)
    is_object = kind not in _EXACTLY_PLAIN and (_is_model(kind) or dataclasses.is_dataclass(kind))
    if kind is not type(arrived) and (is_object or not isinstance(sent, convertible)):
        is_annotated = is_object or isinstance(sent, Enum) or _is_named_tuple(kind)
        advice = ANNOTATE if is_annotated else f"convert it to {type(arrived).__name__}"
        raise ValueError(f"{where} would arrive as {type(arrived).__name__}, not {kind.__name__}; {advice}")
    if is_object:
        is_same = getattr(sent, "__pydantic_private__", None) == getattr(arrived, "__pydantic_private__", None)
        # pydantic converts a default, like 0 for a float, only once it has been sent.
        convertible += _PLAIN if hasattr(kind, "__pydantic_core_schema__") and not convertible else ()
        fields = _fields(arrived)
        for name, item in _fields(sent).items():
            check_same(item, fields.get(name), f"{kind.__name__}.{name}", convertible)
    elif isinstance(sent, dict | list | tuple):
        is_same = isinstance(arrived, dict if isinstance(sent, dict) else list | tuple) and len(sent) == len(arrived)
        if is_same:
            parts: Any = dict.values if isinstance(sent, dict) and isinstance(sent, convertible) else _contents
            for item, arrived_item in zip(parts(sent), parts(arrived), strict=True):
                check_same(item, arrived_item, where, convertible)
    elif isinstance(sent, set | frozenset):
        if is_same := sent == arrived:
            equal_items = {item: item for item in arrived}
            for item in sent:
                check_same(item, equal_items[item], where, convertible)
    elif not isinstance(sent, _PLAIN) and (text := tagged(sent)):
        is_same = text == tagged(arrived) and (not isinstance(sent, datetime | time) or sent == arrived)
    else:
        is_same = sent == arrived
    if not is_same:
        raise ValueError(f"{where} would arrive with another value; is it hidden, or changed when its object is made?")


def _key_steps(keys: Any, sources: Any) -> int:
    """Return the steps that hash collisions among these keys cost. Text has salted hashes, so it costs none."""
    return 0 if set(map(type, keys)) == {str} else collision_steps(keys, sources)


def _in_words(error: Any) -> str:
    """Describe an exception briefly, for an error message."""
    is_of_pydantic = isinstance(error, getattr(sys.modules.get("pydantic_core"), "ValidationError", ()))
    if is_of_pydantic and error.error_count() > _ERRORS_MAX:
        return f"{error.error_count()} validation errors"
    return f"{error!s:.500}"


def _models_in(value: Any) -> Iterator[Any]:
    """Yield the value if it is a pydantic model, and then every model inside it, depth first."""
    if _is_model(type(value)):
        yield value
        value = _fields(value)
    if isinstance(value, dict | list | tuple):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _models_in(item)


def _fields(value: Any) -> dict[str, Any]:
    """Return the fields of a dataclass or a model by name, including a model's extra fields."""
    declared = {name: getattr(value, name) for name in _field_names(type(value)) if hasattr(value, name)}
    return declared | (value.model_extra or {}) if _is_model(type(value)) else declared


def _field_names(kind: Any) -> list[str]:
    return list(kind.__pydantic_fields__) if _is_model(kind) else [field.name for field in dataclasses.fields(kind)]


def _is_hashable(value: object) -> bool:
    try:
        hash(value)
    except TypeError:
        return False
    return True


def _is_named_tuple(kind: type) -> bool:
    return issubclass(kind, tuple) and hasattr(kind, "_fields")


def _is_enum(hint: Any) -> bool:
    return issubclass(class_of(hint), Enum)


def _is_dataclass(kind: type) -> bool:
    return dataclasses.is_dataclass(kind)


def _is_model(kind: type) -> bool:
    """Tell whether the class is a model of pydantic 2.

    This imports nothing, because a process that has a model has already imported pydantic.
    """
    return getattr(sys.modules.get("pydantic.main"), "BaseModel", None) in kind.__mro__ and hasattr(kind, "model_dump")
