"""A message whose properties stay in AMQP's wire format, with functions to take them apart and join them. Pure.

pika's own decoding forgets the width of a number and rounds floats, so it cannot write back what it has read.
"""

import struct
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.errors import OperationRefused

SHORT, LONG = struct.Struct(">B"), struct.Struct(">I")  # the length prefixes of short and long values
# The properties in the order of their flags, each with its fixed size in bytes or the format of its length
# prefix.
PROPERTIES: Mapping[str, int | struct.Struct] = {
    "content_type": SHORT,
    "content_encoding": SHORT,
    "headers": LONG,
    "delivery_mode": 1,
    "priority": 1,
    "correlation_id": SHORT,
    "reply_to": SHORT,
    "expiration": SHORT,
    "message_id": SHORT,
    "timestamp": 8,
    "type": SHORT,
    "user_id": SHORT,
    "app_id": SHORT,
    "cluster_id": SHORT,
}
# RabbitMQ's field types by their tags: our name for the type, and its `struct` format if its size is fixed.
FIELD_TYPES: Mapping[bytes, tuple[str, str | None]] = {
    b"b": ("int8", ">b"),
    b"s": ("int16", ">h"),
    b"I": ("int32", ">i"),
    # py-amqp writes "L". RabbitMQ reads both tags as signed. An import writes "l", because that comes last here.
    b"L": ("int64", ">q"),
    b"l": ("int64", ">q"),
    b"B": ("uint8", ">B"),
    b"u": ("uint16", ">H"),
    b"i": ("uint32", ">I"),
    b"T": ("timestamp", ">Q"),
    b"f": ("float", ">f"),
    b"d": ("double", ">d"),
    b"D": ("decimal", ">BI"),
    b"t": ("bool", ">?"),
    b"V": ("void", ""),
    b"S": ("string", None),
    b"x": ("bytes", None),
    b"A": ("array", None),
    b"F": ("table", None),
}
# an entry of a table or array: its name, its type tag, and its value without the prefix
Field = tuple[bytes, bytes, bytes]


@dataclass(slots=True)
class RawMessage:
    """A message as the bytes that the broker has sent."""

    exchange: bytes
    routing_key: bytes
    properties: bytes  # the flags and the values of the content header
    body: bytes | bytearray


def split_properties(raw: bytes) -> dict[str, bytes]:
    """Return the properties that are set, by name. Each value is raw, without its length prefix."""
    flags = int.from_bytes(raw[:2])
    offset = 2
    values = {}
    for index, (name, size) in enumerate(PROPERTIES.items()):
        if flags & 0x8000 >> index:
            values[name], offset = _take(raw, offset, size)
    return values


def join_properties(values: Mapping[str, bytes]) -> bytes:
    """Encode properties for a content header. This is the inverse of `split_properties`."""
    flags = 0
    parts = []
    for index, (name, size) in enumerate(PROPERTIES.items()):
        if name in values:
            flags |= 0x8000 >> index
            parts.append(values[name] if isinstance(size, int) else sized(values[name], size))
    return flags.to_bytes(2) + b"".join(parts)


def split_fields(raw: bytes, *, named: bool = True) -> Iterator[Field]:
    """Yield the fields of a raw table, or of a raw array with `named=False`, whose names are then empty.

    Raises OperationRefused for a field of an unknown type.
    """
    offset = 0
    while offset < len(raw):
        name, offset = _take(raw, offset, SHORT) if named else (b"", offset)
        tag = raw[offset : offset + 1]
        if tag not in FIELD_TYPES:
            subject = (
                f"the header {printable(name.decode(errors='replace'))}" if named else "an array among the headers"
            )
            message = (
                f"{subject} of a message has the type {repr(tag)[1:]}, which is unknown here; consume that message"
            )
            raise OperationRefused(message, code="header_type")
        struct_format = FIELD_TYPES[tag][1]
        value, offset = _take(raw, offset + 1, LONG if struct_format is None else struct.calcsize(struct_format))
        yield name, tag, value


def join_field(name: bytes | None, tag: bytes, value: bytes) -> bytes:
    """Encode one field of a table or, if `name` is None, of an array."""
    return (b"" if name is None else sized(name)) + tag + (sized(value, LONG) if FIELD_TYPES[tag][1] is None else value)


def without_headers(raw: bytes, names: Collection[str]) -> bytes:
    """Return the raw properties without the named headers. Every other byte stays as it was."""
    unwanted = {name.encode() for name in names}
    if not any(name in raw for name in unwanted):
        return raw
    values = split_properties(raw)
    headers = values.pop("headers", b"")
    kept_headers = b"".join(join_field(*field) for field in split_fields(headers) if field[0] not in unwanted)
    if kept_headers == headers:
        return raw
    return join_properties(values | ({"headers": kept_headers} if kept_headers else {}))


def text_headers(raw: bytes) -> dict[str, Any]:
    """Decode the strings among the headers of these raw properties. Any other value becomes None.

    Arrays and tables are followed only as deep as `x-death` needs.
    """

    def decode_field(tag: bytes, value: bytes, depth: int) -> Any:
        if tag == b"F" and depth:
            return {
                decode_field(b"S", name, 0): decode_field(kind, raw, depth - 1)
                for name, kind, raw in split_fields(value)
            }
        if tag == b"A" and depth:
            return [decode_field(kind, raw, depth - 1) for _, kind, raw in split_fields(value, named=False)]
        return value.decode(errors="surrogateescape") if tag == b"S" else None

    return dict(decode_field(b"F", split_properties(raw).get("headers", b""), 4))


def sized(value: bytes, length: struct.Struct = SHORT) -> bytes:
    """Return the value with its length in front of it."""
    return length.pack(len(value)) + value


def _take(raw: bytes, offset: int, size: int | struct.Struct) -> tuple[bytes, int]:
    """Return the value at `offset`, and the offset after it. `size` is a fixed size, or a length prefix's format."""
    if not isinstance(size, int):
        prefix = size
        size = int(prefix.unpack_from(raw, offset)[0])
        offset += prefix.size
    return raw[offset : offset + size], offset + size
