"""Stores a value in several global parameters if it is too large for one. RabbitMQ 4.4.1 limits each to 128 KiB.

A value that fits is stored as it is. Otherwise its bulky fields are compressed, and cut into *parts*: parameters with
names like `NAME_part_a0`. The parameter `NAME` keeps the other fields, and lists the parts. It is written last, and
successive writes alternate between the parts `a` and `b`, so an interrupted write leaves the previous value readable.
Names are reused, because RabbitMQ turns each into an atom, which it never frees.
"""

import base64
import json
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.strict_json import count_values, parse_json
from rmqcluster.errors import TooLarge

BYTES_MAX = 120 * 1024
UNPACKED_BYTES_MAX = 32 * 1024 * 1024
_PARTS = "parts"
_PART_OVERHEAD_BYTES = 64
_TERM_BYTES = 4  # how much more room a value may take in Erlang's external format than in JSON
Parameters = Mapping[str, Any]  # the values of all global parameters, by name


@dataclass(frozen=True, slots=True)
class ParameterUpdate:
    """The parameters to set, in this order, and those to delete afterwards."""

    values: Parameters
    obsolete: Sequence[str]


def by_name(rows: Iterable[Mapping[str, Any]]) -> Parameters:
    """Index the values in a listing of global parameters."""
    return {str(row.get("name")): row.get("value") for row in rows}


def stored_bytes(value: object) -> int:
    """Estimate a value's size, allowing for both JSON and Erlang's external format."""
    text = json.dumps(value).encode()
    return len(text) + _TERM_BYTES * count_values(text)


def fits(value: object) -> bool:
    return stored_bytes(value) <= BYTES_MAX


def is_part(name: str, *, of: str) -> bool:
    return name.startswith(f"{of}_part_")


def is_split(present: Parameters, name: str) -> bool:
    value = present.get(name)
    return isinstance(value, dict) and isinstance(value.get(_PARTS), list)


def joined(present: Parameters, name: str) -> Any:
    """Return a parameter's whole value, or None if there is none.

    If a part is missing or damaged, the value lacks all the fields that were stored in parts.
    """
    if not is_split(present, name):
        return present.get(name)
    head = dict(present[name])
    part_names = head.pop(_PARTS)
    decompressor = zlib.decompressobj()
    try:
        packed = base64.b64decode("".join(present[part]["text"] for part in dict.fromkeys(part_names)))
        text = decompressor.decompress(packed, UNPACKED_BYTES_MAX)
        # zlib verifies its checksum only at the end.
        return {**head, **parse_json(text)} if decompressor.eof else head
    except (KeyError, TypeError, ValueError, zlib.error):
        return head


def update(present: Parameters, name: str, value: Mapping[str, Any], bulky_fields: Sequence[str]) -> ParameterUpdate:
    """Plan how to store `value`. If it does not fit, its `bulky_fields` go into parts.

    Without any such fields, it is stored whole, whatever its size. Raises TooLarge.
    """
    values = _split(present, name, value, bulky_fields) if bulky_fields and not fits(value) else {name: value}
    return ParameterUpdate(values, [other for other in present if is_part(other, of=name) and other not in values])


def _split(present: Parameters, name: str, value: Mapping[str, Any], bulky_fields: Sequence[str]) -> Parameters:
    """Return the parts, followed by the parameter that lists them."""
    head = dict(value)
    text = json.dumps({field: head.pop(field) for field in bulky_fields if field in head}).encode()
    _check_size(name, len(text), UNPACKED_BYTES_MAX)
    packed = base64.b64encode(zlib.compress(text)).decode()
    letter = "b" if is_split(present, name) and f"{name}_part_a0" in present[name][_PARTS] else "a"
    length = BYTES_MAX - _PART_OVERHEAD_BYTES
    parts = {
        f"{name}_part_{letter}{number}": {"text": packed[start : start + length]}
        for number, start in enumerate(range(0, len(packed), length))
    }
    head[_PARTS] = list(parts)
    _check_size(name, stored_bytes(head), BYTES_MAX)
    return {**parts, name: head}


def _check_size(name: str, size: int, limit: int) -> None:
    if size > limit:
        raise TooLarge(
            f"the global parameter {name} would have {size:,} bytes, and the limit is {limit:,}. "
            "Try it with fewer vhosts or queues"
        )
