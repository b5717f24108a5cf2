"""The export: JSON Lines, first what it is and then one message a line. Pure.

Text that is not UTF-8, and a number that JSON lacks, is `{"base64": …}`. A header is `[name, type, value]`.
"""

import base64
import codecs
import json
import math
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from typing import Any

from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.errors import OperationRefused
from rmqcluster.operate.transfer.content import (
    FIELD_TYPES,
    PROPERTIES,
    RawMessage,
    join_field,
    join_properties,
    split_fields,
    split_properties,
)

FORMAT, VERSION = "rmqcluster-messages", 1
MIB = 1024 * 1024
LINE_BYTES_MAX = 700 * MIB  # RabbitMQ's largest message, 512 MiB, in base64
PROPERTIES_BYTES_MAX = 128 * 1024 - 20  # what one frame carries
TEXT_BYTES_MAX = MIB  # a longer body is always base64, since escapes can make text six times as long
VALUES_MAX, DEPTH_MAX, SHORT_MAX = 500_000, 40, 255
EXPIRATION_MAX = 315_360_000_000  # ten years
_TAGS = {name: tag for tag, (name, _) in FIELD_TYPES.items()}
_NO_MEMORY = "there is not enough memory here to read it; a line takes about five times its length"
_KEYS = {"exchange", "routing_key", "properties", "body"}


def first_line(vhost: str, queue: str) -> bytes:
    return _line({"format": FORMAT, "version": VERSION, "vhost": vhost, "queue": queue})


def message_line(message: RawMessage) -> bytes:
    """Raises OperationRefused for a message that could not be imported again."""
    if len(message.properties) > PROPERTIES_BYTES_MAX:
        raise OperationRefused(f"a message has over {PROPERTIES_BYTES_MAX} bytes of properties, and cannot be exported")
    properties = {
        name: _fields(raw, 1) if name == "headers" else int.from_bytes(raw) if _is_number(name) else _text(raw)
        for name, raw in split_properties(message.properties).items()
    }
    body = _text(message.body) if len(message.body) <= TEXT_BYTES_MAX else _base64(message.body)
    route = {"exchange": _text(message.exchange), "routing_key": _text(message.routing_key)}
    return _line({**route, "properties": properties, "body": body})


def read_export(read_line: Callable[[int], bytes], name: str) -> Iterator[RawMessage]:
    """`read_line` is a file's `readline`. Raises OperationRefused at the first bad line, with its number."""
    has_begun = False
    for number in count(1):
        try:
            if not (line := _whole_line(read_line) if has_begun else read_line(MIB)):
                break
            if (document := _document(line)) is None:
                continue
            if "format" in document or not has_begun:  # exports may be joined
                has_begun = _check_format(document)
                continue
            message = _message(document)
        except (ValueError, MemoryError) as error:
            words = f"{printable(name)}, line {number}: {printable(str(error), 300) or _NO_MEMORY}"
            raise OperationRefused(words, code="bad_line") from None
        del line, document
        yield message
    if not has_begun:
        raise OperationRefused(f"{printable(name)} is empty; give a file that `messages export` wrote", code="bad_line")


def _whole_line(read_line: Callable[[int], bytes]) -> bytes:
    """In parts: one large read takes twice the line's memory. Its length is found even if it cannot be kept."""
    parts: list[bytes] = []
    size, is_kept, part = 0, True, b""
    while not part.endswith(b"\n"):
        try:
            part = read_line(MIB)
        except MemoryError:
            if not parts:
                raise
            parts, is_kept = [], False
            continue
        if not part:
            break
        if (size := size + len(part)) > LINE_BYTES_MAX:
            raise ValueError(f"it is longer than {LINE_BYTES_MAX // MIB} MiB")
        if is_kept:
            parts.append(part)
    if not is_kept:
        raise MemoryError
    return b"".join(parts)


def _line(document: object) -> bytes:
    return json.dumps(document, separators=(",", ":")).encode() + b"\n"


def _is_number(name: str) -> bool:
    return isinstance(PROPERTIES[name], int)


def _base64(raw: bytes | bytearray) -> dict[str, str]:
    return {"base64": base64.b64encode(raw).decode()}


def _text(raw: bytes | bytearray) -> str | dict[str, str]:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return _base64(raw)


def _fields(raw: bytes, depth: int, *, named: bool = True) -> list[list[object]]:
    if depth > DEPTH_MAX:
        raise OperationRefused(f"a message has headers nested over {DEPTH_MAX} deep, and cannot be exported")
    return [
        [*([_text(name)] if named else []), FIELD_TYPES[tag][0], _value(tag, value, depth)]
        for name, tag, value in split_fields(raw, named=named)
    ]


def _value(tag: bytes, raw: bytes, depth: int) -> object:
    kind, form = FIELD_TYPES[tag]
    if kind in ("table", "array"):
        return _fields(raw, depth + 1, named=kind == "table")
    if form is None:
        return _text(raw)
    numbers = struct.unpack(form, raw)
    if not all(map(math.isfinite, numbers)):
        return _base64(raw)
    return numbers[0] if len(numbers) == 1 else numbers or None


def _document(line: bytes) -> dict[str, Any] | None:
    """None for a blank line."""
    try:
        text = line.removeprefix(codecs.BOM_UTF8).decode()
    except UnicodeDecodeError:
        raise ValueError("it is not UTF-8; unpack the file, or save it as UTF-8") from None
    if text.isspace():
        return None
    try:
        document = parse_json(text, unique_keys=True, values_max=VALUES_MAX)
    except json.JSONDecodeError as error:
        is_cut = not text.endswith("\n") and error.msg != "Extra data"
        advice = "if the file broke off, delete this line" if is_cut else "each line must be one JSON object"
        raise ValueError(f"it is not JSON ({error.msg}: column {error.pos + 1}); {advice}") from None
    if not isinstance(document, dict):
        raise ValueError("it is not a JSON object")
    return document


def _check_format(document: dict[str, Any]) -> bool:
    if document.get("format") != FORMAT:
        raise ValueError(f'an export begins with {{"format":"{FORMAT}","version":{VERSION}}}')
    if type(version := document.get("version")) is not int or version != VERSION:
        raise ValueError(f"its version is {json.dumps(version)}, and this rmqcluster reads version {VERSION}")
    return True


def _message(document: dict[str, Any]) -> RawMessage:
    given = document.get("properties", {})
    if not isinstance(given, dict):
        raise ValueError("properties must be an object")
    if unknown := (document.keys() - _KEYS) | (given.keys() - PROPERTIES.keys()):
        raise ValueError(f"the key {json.dumps(min(unknown))} is unknown")
    if "body" not in document:
        raise ValueError("it has no body")
    values = {name: _property(name, value) for name, value in given.items()}
    expiration = values.get("expiration", b"0").removeprefix(b"+")
    if not expiration.isdigit() or int(expiration) > EXPIRATION_MAX:
        raise ValueError("expiration must be milliseconds, of at most ten years")
    if any(name in (b"CC", b"BCC") and tag != b"A" for name, tag, _ in split_fields(values.get("headers", b""))):
        raise ValueError("the headers CC and BCC must be arrays")
    if len(properties := join_properties(values)) > PROPERTIES_BYTES_MAX:
        raise ValueError(f"its properties take more than {PROPERTIES_BYTES_MAX} bytes")
    exchange, key = (_short(document.get(name, ""), name) for name in ("exchange", "routing_key"))
    return RawMessage(exchange, key, properties, _bytes(document["body"], "body"))


def _property(name: str, value: object) -> bytes:
    if name == "headers":
        return _joined(value, "headers", 1)
    if not isinstance(size := PROPERTIES[name], int):
        return _short(value, name)
    if type(value) is not int or not 0 <= value < 256**size:
        raise ValueError(f"{name} must be a whole number from 0 to {256**size - 1}")
    return value.to_bytes(size)


def _bytes(value: object, what: str) -> bytes:
    with suppress(ValueError, TypeError):
        if isinstance(value, str):
            return value.encode()
        if isinstance(value, dict) and value.keys() == {"base64"}:
            return base64.b64decode(value["base64"], validate=True)
    raise ValueError(f'{what} must be text, or {{"base64": "…"}} with valid base64')


def _short(value: object, what: str) -> bytes:
    if len(raw := _bytes(value, what)) > SHORT_MAX:
        raise ValueError(f"{what} is longer than {SHORT_MAX} bytes")
    return raw


def _joined(rows: object, what: str, depth: int, *, named: bool = True) -> bytes:
    if depth > DEPTH_MAX:
        raise ValueError(f"its headers are nested over {DEPTH_MAX} deep")
    if not isinstance(rows, list) or not all(isinstance(row, list) and len(row) == 2 + named for row in rows):
        raise ValueError(f"{what} must be a list of {'[name, type, value]' if named else '[type, value]'}")
    parts = []
    for *name, kind, value in rows:
        label = f"the header {json.dumps(name[0])[:80]}" if named else what
        if not isinstance(kind, str) or kind not in _TAGS:
            raise ValueError(f"the type of {label} must be one of {', '.join(_TAGS)}")
        raw = _packed(kind, value, label, depth)
        parts.append(join_field(_short(name[0], "a header's name") if named else None, _TAGS[kind], raw))
    return b"".join(parts)


def _packed(kind: str, value: Any, what: str, depth: int) -> bytes:
    if kind in ("table", "array"):
        return _joined(value, what, depth + 1, named=kind == "table")
    if (form := FIELD_TYPES[_TAGS[kind]][1]) is None:
        return _bytes(value, what)
    if isinstance(value, dict) and len(raw := _bytes(value, what)) == struct.calcsize(form):
        return raw
    numbers = value if kind == "decimal" and isinstance(value, list) else [] if value is None else [value]
    with suppress(struct.error, OverflowError, TypeError):
        if all(isinstance(number, bool) == (kind == "bool") and math.isfinite(number) for number in numbers):
            return struct.pack(form, *numbers)
    raise ValueError(f"the value of {what} does not fit the type {kind}")
