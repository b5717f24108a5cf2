"""Floats in headers, which pika refuses to write, and cuts to integers when it reads them."""

import math
import struct
from copy import copy
from typing import Any

from pika import BasicProperties, data

_LENGTH = struct.Struct(">I")
_FLOATS = {b"f": struct.Struct(">f"), b"d": struct.Struct(">d")}


class WithFloats:
    """Stands in for properties while pika writes their frame."""

    INDEX = BasicProperties.INDEX

    def __init__(self, properties: BasicProperties) -> None:
        self._properties = properties

    def encode(self) -> list[bytes]:
        emptied = copy(self._properties)
        emptied.headers = {}
        raw = b"".join(emptied.encode())
        at = _start_of_headers(raw)
        return [raw[:at], _encoded(dict(self._properties.headers))[1:], raw[at + _LENGTH.size :]]


def restore_floats(properties: BasicProperties, raw: bytes) -> None:
    """In the headers that pika has read from `raw`."""
    if _has_long(properties.headers):
        properties.headers = _decoded(b"F" + raw[_start_of_headers(raw) :], 0)[0]


def _has_long(value: Any) -> bool:
    """pika gives floats and 64-bit integers a subclass of int."""
    if isinstance(value, dict | list):
        return any(map(_has_long, value.values() if isinstance(value, dict) else value))
    return isinstance(value, data.long)


def _start_of_headers(raw: bytes) -> int:
    flags, at = int.from_bytes(raw[:2]), 2
    for flag in (BasicProperties.FLAG_CONTENT_TYPE, BasicProperties.FLAG_CONTENT_ENCODING):
        at += 1 + raw[at] if flags & flag else 0
    return at


def _encoded(value: Any) -> bytes:
    pieces: list[bytes] = []
    if isinstance(value, float):
        if not math.isfinite(value):  # pika's consumers could not read the message's properties
            raise ValueError(f"a header cannot hold {value}; give a finite number, or text")
        return b"d" + _FLOATS[b"d"].pack(value)
    if isinstance(value, dict):
        for name, item in value.items():
            data.encode_short_string(pieces, name)
            pieces.append(_encoded(item))
    elif isinstance(value, list):
        pieces.extend(map(_encoded, value))
    else:
        data.encode_value(pieces, value)
        return b"".join(pieces)
    content = b"".join(pieces)
    return (b"F" if isinstance(value, dict) else b"A") + _LENGTH.pack(len(content)) + content


def _decoded(raw: bytes, at: int) -> tuple[Any, int]:
    """A value, and where the next one begins."""
    tag = raw[at : at + 1]
    if form := _FLOATS.get(tag):
        return form.unpack_from(raw, at + 1)[0], at + 1 + form.size
    if tag not in (b"F", b"A"):
        return data.decode_value(raw, at)  # type: ignore[no-any-return]
    size, at, fields = _LENGTH.unpack_from(raw, at + 1)[0], at + 1 + _LENGTH.size, []
    end = at + size
    while at < end:
        name, at = data.decode_short_string(raw, at) if tag == b"F" else (None, at)
        item, at = _decoded(raw, at)
        fields.append((name, item))
    return dict(fields) if tag == b"F" else [item for _, item in fields], at
