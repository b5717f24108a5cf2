"""Recovers the AMQP types of a binding's arguments, which the management API's JSON leaves out.

The types decide what a headers exchange matches, and whether a client's bind or unbind refers to this binding. A
migration therefore has to copy them.

The API also gives each binding a `properties_key`, which ends in a hash of the typed arguments. So this module tries
possible *readings* of the JSON, each of which assigns a type to every value, until one has that hash.
"""

import base64
import json
import re
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import combinations, islice, permutations, product
from typing import Any

from rmqcluster.broker.definitions import rows
from rmqcluster.broker.definitions.conversion import Row
from rmqcluster.operate.migration.erlang_hash import phash2
from rmqcluster.operate.transfer.binding import TABLE
from rmqcluster.operate.transfer.content import FIELD_TYPES, join_field

KEY = "properties_key"
_VOID = "undefined"  # how the API shows a void
_NOT_UTF8 = "Not UTF-8, base64 is: "  # how it begins bytes that are not text
# The tag of each type on the wire, by RabbitMQ's name for it. The integer types are in order of likelihood.
_INTEGERS = {"long": b"l", "signedint": b"I", "byte": b"b", "short": b"s", "timestamp": b"T"}
_INTEGERS |= {"unsignedint": b"i", "unsignedshort": b"u", "unsignedbyte": b"B"}
_TAGS = _INTEGERS | {"double": b"d", "float": b"f", "decimal": b"D", "bool": b"t", "void": b"V"}
_TAGS |= {"longstr": b"S", "binary": b"x", "array": b"A", "table": b"F"}
# How client libraries choose an integer's type: each takes the first of its list that can hold the value, and
# otherwise `long`.
_HABITS = ((), ("signedint",), ("byte", "short", "signedint"))
# The search gives up after hashing this much JSON, for one binding and for all together. That takes about 2 s and
# 30 s.
_BINDING_CHARACTERS = 1_000_000
_TOTAL_CHARACTERS = 15_000_000
_ORDERS_MAX = 720  # the most orders that are tried for the fields of a nested table

Typed = tuple[str, Any]  # a type's name and a value, as RabbitMQ holds them
Choose = Callable[[Sequence[Typed]], Typed]  # picks one of a value's possible readings


class BindingTypes:
    """Searches for the types of bindings' arguments, within one budget. Equal arguments are searched only once."""

    def __init__(self) -> None:
        self._tables: dict[tuple[str, str], list[Any] | None] = {}
        self._characters_left = _TOTAL_CHARACTERS

    def typed(self, binding: Row, *, is_ordered: bool = False) -> Row | None:
        """Return the binding in a form that keeps its types, or None if the types cannot be found.

        The binding gets a `TABLE` field, with its arguments as on the wire, if a plain import would change their types
        or if `is_ordered` says that its place among the bindings matters. Such a binding is created over AMQP instead
        of being imported.
        """
        if not (arguments := binding.get("arguments")):
            return {**binding, TABLE: ""} if is_ordered else binding
        arguments_json = json.dumps(arguments, sort_keys=True)
        wanted_hash = arguments_hash(binding)
        if (arguments_json, wanted_hash) not in self._tables:
            self._tables[arguments_json, wanted_hash] = (
                self._search(arguments, wanted_hash, len(arguments_json)) if wanted_hash else None
            )
        if (table := self._tables[arguments_json, wanted_hash]) is None:
            return None
        is_plain = all(kind == "longstr" and arguments[name.decode()].encode() == value for name, kind, value in table)
        return binding if is_plain and not is_ordered else {**binding, TABLE: _encoded("table", table).hex()}

    def _search(self, arguments: Row, wanted_hash: str, size: int) -> list[Any] | None:
        """Return the reading of the arguments that has this hash, or None. Each guess costs `size` of the budget."""
        guesses_max = max(len(_HABITS), min(_BINDING_CHARACTERS, self._characters_left) // size)
        for table in islice(_readings(arguments), guesses_max):
            self._characters_left -= size
            if base64.urlsafe_b64encode(phash2(table).to_bytes(4)).rstrip(b"=").decode() == wanted_hash:
                return table
        return None


def arguments_hash(binding: Row) -> str:
    """Return the hash of the binding's typed arguments, or "" if it has no arguments or the hash is unknown."""
    return str(binding.get(KEY, "")).rpartition("~")[2] if binding.get("arguments") else ""


def with_keys(exported: Sequence[Row], listing: Callable[[], Iterable[Row]]) -> list[Row]:
    """Return an export's bindings, with those that have arguments replaced by their rows from `listing`.

    Unlike the export, the API's listing has each binding's `KEY`, and two bindings may differ in nothing else.
    `listing` is called only if some binding has arguments.
    """
    with_arguments = {rows.key("bindings", row): row for row in exported if row.get("arguments")}
    keyed_rows = (
        [row for row in listing() if row.get("arguments") and rows.key("bindings", row) in with_arguments]
        if with_arguments
        else []
    )
    listed_keys = {rows.key("bindings", row) for row in keyed_rows}
    return [
        *(row for row in exported if not row.get("arguments") or rows.key("bindings", row) not in listed_keys),
        *keyed_rows,
    ]


def has_lossy_value(value: object) -> bool:
    """Tell whether this JSON value, or one inside it, may stand for a void or for bytes.

    An import would then change the value itself, and not only the width of a number.
    """
    if isinstance(value, Mapping | list):
        return any(map(has_lossy_value, value.values() if isinstance(value, Mapping) else value))
    return value is None or value == _VOID or (isinstance(value, str) and value.startswith(_NOT_UTF8))


def _readings(arguments: Row) -> Iterator[list[Any]]:
    """Yield the possible typed tables for these arguments, the likeliest first.

    The first are typed as client libraries would do it. Then come those that differ from these in one value, then in
    two, and so on. A *slot* is the list of possible readings of one value.
    """
    slots: list[Sequence[Typed]] = []

    def record_slot(options: Sequence[Typed]) -> Typed:
        slots.append(options)
        return options[0]

    _fields(arguments, record_slot)
    usual_choices = dict.fromkeys(tuple(_preferred(options, habit) for options in slots) for habit in _HABITS)
    ambiguous_slots = [slot for slot, options in enumerate(slots) if len(options) > 1]
    for count in range(len(ambiguous_slots) + 1):
        for base, changed in (
            (base, changed) for changed in combinations(ambiguous_slots, count) for base in usual_choices
        ):
            for replacements in product(
                *([option for option in range(len(slots[slot])) if option != base[slot]] for slot in changed)
            ):
                choices = dict(enumerate(base)) | dict(zip(changed, replacements, strict=True))
                yield _fields(arguments, _choosing(choices.values()))


def _preferred(options: Sequence[Typed], habit: Sequence[str]) -> int:
    """Return the index of the option that a client library with this habit would choose."""
    kinds = [kind for kind, _ in options]
    return next((kinds.index(kind) for kind in habit if kind in kinds), 0)


def _choosing(choices: Iterable[int]) -> Choose:
    """Return a `Choose` function that picks the options with these indexes, one for each call."""
    remaining = iter(choices)
    return lambda options: options[next(remaining)]


def _fields(table: Row, choose: Choose) -> list[Any]:
    """Return the table as (name, type, value) triples, sorted by name as RabbitMQ keeps the outermost table."""
    return [(name.encode(), *choose(_options(table[name], choose))) for name in sorted(table, key=str.encode)]


def _options(value: Any, choose: Choose) -> list[Typed]:
    """Return the possible readings of one JSON value. `choose` picks those of the values nested in it."""
    if isinstance(value, Mapping):
        return [("table", list(order)) for order in islice(permutations(_fields(value, choose)), _ORDERS_MAX)]
    if isinstance(value, list):
        return [("array", [choose(_options(item, choose)) for item in value]), *[("table", [])] * (not value)]
    if isinstance(value, bool):
        return [("bool", str(value).lower())]
    if isinstance(value, int):
        return [(kind, value) for kind in _INTEGERS if _holds(kind, value)] or [("long", 0)]
    if isinstance(value, float):
        return [(kind, value) for kind in ("double", "float") if _holds(kind, value)] + _decimals(value)
    texts = [] if value is None else [value.encode()]
    if value and value.startswith(_NOT_UTF8):
        with suppress(ValueError):
            texts.insert(0, base64.b64decode(value.removeprefix(_NOT_UTF8)))
    void: list[Typed] = [("void", _VOID)] if value in (None, _VOID) else []
    return void + [(kind, text) for text in texts for kind in ("longstr", "binary")]


def _decimals(shown: float) -> list[Typed]:
    """Return the AMQP decimals that RabbitMQ would show as this float.

    It writes a decimal's scale before the point and its digits after it, so trailing zeros are lost.
    """
    if not (parts := re.fullmatch(r"(\d+)\.(\d+)", repr(shown))):
        return []
    pairs = dict.fromkeys((int(parts[1]), int(parts[2]) * 10**zeros) for zeros in range(10))
    return [("decimal", pair) for pair in pairs if _holds("decimal", *pair)]


def _holds(kind: str, *values: float) -> bool:
    """Tell whether this AMQP type can represent the values exactly."""
    struct_format = FIELD_TYPES[_TAGS[kind]][1] or ""
    try:
        return struct.unpack(struct_format, struct.pack(struct_format, *values)) == values
    except (OverflowError, struct.error):
        return False


def _encoded(kind: str, value: Any) -> bytes:
    """Return a typed value as it is on the wire, without its tag and its length."""
    if kind == "table":
        return b"".join(
            join_field(name, _TAGS[item_kind], _encoded(item_kind, item)) for name, item_kind, item in value
        )
    if kind == "array":
        return b"".join(join_field(None, _TAGS[item_kind], _encoded(item_kind, item)) for item_kind, item in value)
    if (struct_format := FIELD_TYPES[_TAGS[kind]][1]) is None:
        return bytes(value)
    return struct.pack(struct_format, *{"void": (), "bool": (value == "true",), "decimal": value}.get(kind, (value,)))
