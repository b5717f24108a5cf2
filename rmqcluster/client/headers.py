"""Decodes message headers so that none is lost or changed, and encodes those that pika cannot.

Before 1.5, pika truncates the floats that it reads, refuses to write any, and fails on a timestamp in milliseconds.
From 1.5 on, it turns such a timestamp into an integer, and rejects a message whose headers are deeply nested.

In AMQP, every header value begins with a one-byte type tag: `F` for a table, `A` for an array, `f` or `d` for a float,
and `T` for a timestamp. Values of all other types are left to pika.
"""

import logging
import math
import struct
from copy import copy
from typing import Any

from pika import BasicProperties, data
from pika.exceptions import InvalidFieldTypeException

log = logging.getLogger("rmqcluster.client")

# AMQP 0-9-1 limits properties to one frame, but publishers of other protocols can send megabytes of tiny values.
VALUES_MAX = 1_000_000
DEPTH_MAX = 32  # how deeply pika 1.5 lets tables and arrays nest
TIMESTAMP_MAX = 253_402_300_799  # the last second of the year 9999, with which `datetime` ends
UNREAD_HEADER = "x-rmqcluster-headers"  # the bytes of all headers, if they cannot be taken apart
_LENGTH = struct.Struct(">I")
_TIMESTAMP = struct.Struct(">Q")
_FLOATS = {b"f": struct.Struct(">f"), b"d": struct.Struct(">d")}


class RawValue(bytes):
    """A header value that cannot be decoded, beginning with its type tag. It is published again as it came."""

    __slots__ = ()


class WithOwnHeaders:
    """A wrapper that pika can encode in place of properties whose headers contain a float or a `RawValue`."""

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


def encodable(properties: BasicProperties) -> Any:
    """Return what to give to pika for publishing, so that it neither refuses nor changes a header."""
    return WithOwnHeaders(properties) if _needs_own_encoding(properties.headers) else properties


def _needs_own_encoding(value: Any) -> bool:
    """Tell whether a header value is or contains a float or a `RawValue`."""
    if isinstance(value, dict | list):
        return any(map(_needs_own_encoding, value.values() if isinstance(value, dict) else value))
    return isinstance(value, float | RawValue)


def decode_properties(raw: bytes) -> BasicProperties:
    """Decode a message's properties. Whatever cannot be decoded in its headers is kept as bytes."""
    properties = BasicProperties()
    if not int.from_bytes(raw[:2]) & BasicProperties.FLAG_HEADERS:
        properties.decode(raw)
        return properties
    start = _start_of_headers(raw)
    end = start + _LENGTH.size + _LENGTH.unpack_from(raw, start)[0]
    properties.decode(raw[:start] + _LENGTH.pack(0) + raw[end:])
    try:
        properties.headers = _Decoder(b"F" + raw[start:end]).value()
    except (ValueError, IndexError, struct.error, InvalidFieldTypeException) as error:
        log.warning("the headers of a message cannot be read, and are kept as bytes in %s: %r", UNREAD_HEADER, error)
        properties.headers = {UNREAD_HEADER: raw[start + _LENGTH.size : end]}
    return properties


class _Decoder:
    """Reads encoded header values, one after the other."""

    def __init__(self, raw: bytes) -> None:
        self._raw = raw
        self._offset = 0
        self._count = 0

    def value(self, depth: int = 0) -> Any:
        """Decode the next value, which is inside `depth` tables and arrays. Raises ValueError after `VALUES_MAX`."""
        self._count += 1
        if self._count > VALUES_MAX:
            raise ValueError(f"they have more than {VALUES_MAX} values")
        raw, start = self._raw, self._offset
        tag = raw[start : start + 1]
        if tag in (b"F", b"A"):
            return self._container(tag, depth)
        if float_format := _FLOATS.get(tag):
            number = float_format.unpack_from(raw, start + 1)[0]
            self._offset += 1 + float_format.size
            # A broker closes a connection that sends NaN or infinity, so a copy has to carry them as a byte array.
            return number if math.isfinite(number) else raw[start : self._offset]
        if tag == b"T" and _TIMESTAMP.unpack_from(raw, start + 1)[0] > TIMESTAMP_MAX:
            self._offset += 1 + _TIMESTAMP.size
            return RawValue(raw[start : self._offset])
        value, self._offset = data.decode_value(raw, start)
        return value

    def _container(self, tag: bytes, depth: int) -> Any:
        """Decode the next value, which is a table or an array."""
        start = self._offset
        self._offset += 1 + _LENGTH.size
        end = self._offset + _LENGTH.unpack_from(self._raw, start + 1)[0]
        if depth > DEPTH_MAX:
            self._offset = end
            return RawValue(self._raw[start:end])
        if tag == b"A":
            items = []
            while self._offset < end:
                items.append(self.value(depth + 1))
            return items
        table = {}
        while self._offset < end:
            name, self._offset = data.decode_short_string(self._raw, self._offset)
            table[name] = self.value(depth + 1)
        return table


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
    if isinstance(value, RawValue):
        return value
    if isinstance(value, float):
        if not math.isfinite(value):  # The broker would close the connection.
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
