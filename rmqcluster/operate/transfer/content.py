"""A message with its properties as they are on the wire, and the means to look into them. Pure.

pika's own decoding forgets the width of a number and rounds floats, so it cannot write back what it has read.
"""

import struct
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.errors import OperationRefused

SHORT, LONG = struct.Struct(">B"), struct.Struct(">I")  # the lengths in front of values
# In the order of their flags: a size in bytes, or how the length is written.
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
# RabbitMQ's field types by their tags: our name, and the format if the size is fixed.
FIELD_TYPES: Mapping[bytes, tuple[str, str | None]] = {
    b"b": ("int8", ">b"),
    b"s": ("int16", ">h"),
    b"I": ("int32", ">i"),
    b"L": ("int64", ">q"),  # py-amqp writes it; RabbitMQ reads both as signed, and an import writes the next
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
Field = tuple[bytes, bytes, bytes]  # name, tag, value without its length


@dataclass(slots=True)
class RawMessage:
    exchange: bytes
    routing_key: bytes
    properties: bytes  # the flags and the values of the content header
    body: bytes | bytearray


def split_properties(raw: bytes) -> dict[str, bytes]:
    """Those that are set, each without its length."""
    flags, at, values = int.from_bytes(raw[:2]), 2, {}
    for index, (name, size) in enumerate(PROPERTIES.items()):
        if flags & 0x8000 >> index:
            values[name], at = _take(raw, at, size)
    return values


def join_properties(values: Mapping[str, bytes]) -> bytes:
    flags, parts = 0, []
    for index, (name, size) in enumerate(PROPERTIES.items()):
        if name in values:
            flags |= 0x8000 >> index
            parts.append(values[name] if isinstance(size, int) else sized(values[name], size))
    return flags.to_bytes(2) + b"".join(parts)


def split_fields(raw: bytes, *, named: bool = True) -> Iterator[Field]:
    """Of a table or, without names, of an array."""
    at = 0
    while at < len(raw):
        name, at = _take(raw, at, SHORT) if named else (b"", at)
        tag = raw[at : at + 1]
        if tag not in FIELD_TYPES:
            what = f"the header {printable(name.decode(errors='replace'))}" if named else "an array among the headers"
            words = f"{what} of a message has the type {repr(tag)[1:]}, which is unknown here; consume that message"
            raise OperationRefused(words, code="header_type")
        form = FIELD_TYPES[tag][1]
        value, at = _take(raw, at + 1, LONG if form is None else struct.calcsize(form))
        yield name, tag, value


def join_field(name: bytes | None, tag: bytes, value: bytes) -> bytes:
    return (b"" if name is None else sized(name)) + tag + (sized(value, LONG) if FIELD_TYPES[tag][1] is None else value)


def without_headers(raw: bytes, names: Collection[str]) -> bytes:
    """These properties, with every other byte as it was."""
    unwanted = {name.encode() for name in names}
    if not any(name in raw for name in unwanted):
        return raw
    values = split_properties(raw)
    headers = values.pop("headers", b"")
    kept = b"".join(join_field(*field) for field in split_fields(headers) if field[0] not in unwanted)
    return raw if kept == headers else join_properties(values | ({"headers": kept} if kept else {}))


def text_headers(raw: bytes) -> dict[str, Any]:
    """The strings among the headers, also in arrays and tables as deep as in `x-death`. Other values are None."""

    def plain(tag: bytes, value: bytes, depth: int) -> Any:
        if tag == b"F" and depth:
            return {plain(b"S", name, 0): plain(kind, raw, depth - 1) for name, kind, raw in split_fields(value)}
        if tag == b"A" and depth:
            return [plain(kind, raw, depth - 1) for _, kind, raw in split_fields(value, named=False)]
        return value.decode(errors="surrogateescape") if tag == b"S" else None

    return dict(plain(b"F", split_properties(raw).get("headers", b""), 4))


def sized(value: bytes, length: struct.Struct = SHORT) -> bytes:
    return length.pack(len(value)) + value


def _take(raw: bytes, at: int, size: int | struct.Struct) -> tuple[bytes, int]:
    if not isinstance(size, int):
        at, size = at + size.size, int(size.unpack_from(raw, at)[0])
    return raw[at : at + size], at + size
