"""Adds support for floats in message headers. Before 1.5, pika refuses to write them, and truncates those it reads.

`pika_connection.py` calls this. In AMQP, every header value begins with a one-byte type tag: `F` for a table, `A` for
an array, and `f` or `d` for a float. Values of all other types are left to pika.
"""

import math
import struct
from collections.abc import Iterator
from copy import copy
from typing import Any

from pika import BasicProperties, data

_LENGTH = struct.Struct(">I")
_FLOATS = {b"f": struct.Struct(">f"), b"d": struct.Struct(">d")}
_MAYBE_TRUNCATED = getattr(data, "long", ())  # the type that pika gives floats and 64-bit integers before 1.5


class WithFloats:
    """A wrapper that pika can encode in place of properties whose headers contain floats."""

    INDEX = BasicProperties.INDEX

    def __init__(self, properties: BasicProperties) -> None:
        self._properties = properties

    def encode(self) -> list[bytes]:
        """Let pika encode the properties with an empty header table, and put the real table in its place."""
        without_headers = copy(self._properties)
        without_headers.headers = {}
        raw = b"".join(without_headers.encode())
        offset = _start_of_headers(raw)
        # At this place the table has no type tag, so the first byte of its encoding is dropped.
        return [raw[:offset], _encode_value(dict(self._properties.headers))[1:], raw[offset + _LENGTH.size :]]


def decode_properties(raw: bytes) -> BasicProperties:
    """Decode a message's properties, with the floats in its headers intact.

    Raises ValueError for NaN and infinity, because a message with such a header could not be published again.
    """
    properties = BasicProperties()
    properties.decode(raw)
    values = list(_plain_values(properties.headers)) if properties.headers else []
    if any(isinstance(value, _MAYBE_TRUNCATED) for value in values):
        properties.headers = _decode_value(b"F" + raw[_start_of_headers(raw) :], 0)[0]
    elif any(isinstance(value, float) and not math.isfinite(value) for value in values):
        raise ValueError("a header holds NaN or infinity")
    return properties


def _plain_values(value: Any) -> Iterator[Any]:
    """Yield all that a header value holds, apart from its tables and arrays themselves."""
    if isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _plain_values(item)
    else:
        yield value


def _start_of_headers(raw: bytes) -> int:
    """Return the offset of the header table in encoded properties.

    It follows two bytes of flags and, if they are present, the content type and the content encoding.
    """
    flags = int.from_bytes(raw[:2])
    offset = 2
    for flag in (BasicProperties.FLAG_CONTENT_TYPE, BasicProperties.FLAG_CONTENT_ENCODING):
        if flags & flag:
            offset += 1 + raw[offset]  # a byte for the length, and the text
    return offset


def _encode_value(value: Any) -> bytes:
    """Encode a header value, beginning with its type tag. Raises ValueError for NaN and infinity."""
    pieces: list[bytes] = []
    if isinstance(value, float):
        if not math.isfinite(value):  # Consumers that use pika could not read such a message's properties.
            raise ValueError(f"a header cannot hold {value}; give a finite number, or text")
        return b"d" + _FLOATS[b"d"].pack(value)
    if isinstance(value, dict):
        for name, item in value.items():
            data.encode_short_string(pieces, name)
            pieces.append(_encode_value(item))
    elif isinstance(value, list):
        pieces.extend(map(_encode_value, value))
    else:
        data.encode_value(pieces, value)
        return b"".join(pieces)
    content = b"".join(pieces)
    return (b"F" if isinstance(value, dict) else b"A") + _LENGTH.pack(len(content)) + content


def _decode_value(raw: bytes, offset: int) -> tuple[Any, int]:
    """Decode the header value that begins at `offset`. Return it, and the offset of the next value."""
    tag = raw[offset : offset + 1]
    if float_format := _FLOATS.get(tag):
        return float_format.unpack_from(raw, offset + 1)[0], offset + 1 + float_format.size
    if tag not in (b"F", b"A"):
        return data.decode_value(raw, offset)  # type: ignore[no-any-return]
    size = _LENGTH.unpack_from(raw, offset + 1)[0]
    offset = offset + 1 + _LENGTH.size
    fields = []
    end = offset + size
    while offset < end:
        name, offset = data.decode_short_string(raw, offset) if tag == b"F" else (None, offset)
        item, offset = _decode_value(raw, offset)
        fields.append((name, item))
    return dict(fields) if tag == b"F" else [item for _, item in fields], offset
