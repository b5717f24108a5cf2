"""Finds the AMQP types of a binding's arguments, which the management API's JSON leaves out. Pure.

They decide what a headers exchange matches, and whether a client's bind or unbind means this binding. The API gives
a `properties_key` too, which ends in a hash of the typed arguments. So readings of the JSON are tried until one has it.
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
_VOID, _NOT_UTF8 = "undefined", "Not UTF-8, base64 is: "  # as RabbitMQ shows those
# By RabbitMQ's names, the likeliest first.
_INTEGERS = {"long": b"l", "signedint": b"I", "byte": b"b", "short": b"s", "timestamp": b"T"}
_INTEGERS |= {"unsignedint": b"i", "unsignedshort": b"u", "unsignedbyte": b"B"}
_TAGS = _INTEGERS | {"double": b"d", "float": b"f", "decimal": b"D", "bool": b"t", "void": b"V"}
_TAGS |= {"longstr": b"S", "binary": b"x", "array": b"A", "table": b"F"}
_HABITS = ((), ("signedint",), ("byte", "short", "signedint"))  # of client libraries: the first type that fits
# The search for one binding, and for all, ends after hashing this much JSON: about 2 s and 30 s.
_BINDING_CHARACTERS, _TOTAL_CHARACTERS = 1_000_000, 15_000_000
_ORDERS_MAX = 720  # of the fields of a nested table

Typed = tuple[str, Any]  # as RabbitMQ holds a value
Choose = Callable[[Sequence[Typed]], Typed]


class BindingTypes:
    """Searches for equal arguments once."""

    def __init__(self) -> None:
        self._tables: dict[tuple[str, str], list[Any] | None] = {}
        self._characters_left = _TOTAL_CHARACTERS

    def typed(self, binding: Row, *, is_ordered: bool = False) -> Row | None:
        """With a `TABLE` if an import would change its types, or its order. None if the types cannot be found."""
        if not (arguments := binding.get("arguments")):
            return {**binding, TABLE: ""} if is_ordered else binding
        text, wanted = json.dumps(arguments, sort_keys=True), arguments_hash(binding)
        if (text, wanted) not in self._tables:
            self._tables[text, wanted] = self._search(arguments, wanted, len(text)) if wanted else None
        if (table := self._tables[text, wanted]) is None:
            return None
        is_plain = all(kind == "longstr" and arguments[name.decode()].encode() == value for name, kind, value in table)
        return binding if is_plain and not is_ordered else {**binding, TABLE: _encoded("table", table).hex()}

    def _search(self, arguments: Row, wanted: str, size: int) -> list[Any] | None:
        guesses = max(len(_HABITS), min(_BINDING_CHARACTERS, self._characters_left) // size)
        for table in islice(_readings(arguments), guesses):
            self._characters_left -= size
            if base64.urlsafe_b64encode(phash2(table).to_bytes(4)).rstrip(b"=").decode() == wanted:
                return table
        return None


def arguments_hash(binding: Row) -> str:
    """Empty if it is unknown, or there are no arguments."""
    return str(binding.get(KEY, "")).rpartition("~")[2] if binding.get("arguments") else ""


def with_keys(exported: Sequence[Row], listing: Callable[[], Iterable[Row]]) -> list[Row]:
    """An export's bindings, each with its `KEY` if it has arguments. Two may differ in nothing else."""
    wanted = {rows.key("bindings", row): row for row in exported if row.get("arguments")}
    keyed = [row for row in listing() if row.get("arguments") and rows.key("bindings", row) in wanted] if wanted else []
    listed = {rows.key("bindings", row) for row in keyed}
    return [*(row for row in exported if not row.get("arguments") or rows.key("bindings", row) not in listed), *keyed]


def has_lossy_value(value: object) -> bool:
    """May this JSON stand for another value, and not only for another width of the same?"""
    if isinstance(value, Mapping | list):
        return any(map(has_lossy_value, value.values() if isinstance(value, Mapping) else value))
    return value is None or value == _VOID or (isinstance(value, str) and value.startswith(_NOT_UTF8))


def _readings(arguments: Row) -> Iterator[list[Any]]:
    """First as client libraries write them, then with one value of another type, then with two, and so on."""
    slots: list[Sequence[Typed]] = []

    def note(options: Sequence[Typed]) -> Typed:
        slots.append(options)
        return options[0]

    _fields(arguments, note)
    usual = dict.fromkeys(tuple(_preferred(options, habit) for options in slots) for habit in _HABITS)
    open_slots = [at for at, options in enumerate(slots) if len(options) > 1]
    for count in range(len(open_slots) + 1):
        for start, changed in ((start, changed) for changed in combinations(open_slots, count) for start in usual):
            for others in product(*([n for n in range(len(slots[at])) if n != start[at]] for at in changed)):
                choices = dict(enumerate(start)) | dict(zip(changed, others, strict=True))
                yield _fields(arguments, _choosing(choices.values()))


def _preferred(options: Sequence[Typed], habit: Sequence[str]) -> int:
    kinds = [kind for kind, _ in options]
    return next((kinds.index(kind) for kind in habit if kind in kinds), 0)


def _choosing(choices: Iterable[int]) -> Choose:
    rest = iter(choices)
    return lambda options: options[next(rest)]


def _fields(table: Row, choose: Choose) -> list[Any]:
    """Sorted, as RabbitMQ keeps the outermost table."""
    return [(name.encode(), *choose(_options(table[name], choose))) for name in sorted(table, key=str.encode)]


def _options(value: Any, choose: Choose) -> list[Typed]:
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
    """RabbitMQ writes a decimal's scale before the point, and its digits behind it, where final zeros get lost."""
    if not (parts := re.fullmatch(r"(\d+)\.(\d+)", repr(shown))):
        return []
    pairs = dict.fromkeys((int(parts[1]), int(parts[2]) * 10**zeros) for zeros in range(10))
    return [("decimal", pair) for pair in pairs if _holds("decimal", *pair)]


def _holds(kind: str, *values: float) -> bool:
    form = FIELD_TYPES[_TAGS[kind]][1] or ""
    try:
        return struct.unpack(form, struct.pack(form, *values)) == values
    except (OverflowError, struct.error):
        return False


def _encoded(kind: str, value: Any) -> bytes:
    """Without its length."""
    if kind == "table":
        return b"".join(join_field(name, _TAGS[inner], _encoded(inner, item)) for name, inner, item in value)
    if kind == "array":
        return b"".join(join_field(None, _TAGS[inner], _encoded(inner, item)) for inner, item in value)
    if (form := FIELD_TYPES[_TAGS[kind]][1]) is None:
        return bytes(value)
    return struct.pack(form, *{"void": (), "bool": (value == "true",), "decimal": value}.get(kind, (value,)))
